/* Gives the record locks of a mapped file to one session at a time. locks.h states the rule.
 *
 * Several sessions can have locks from before the file got its attribute, so the file records which of them has the
 * turn. A failover or a slot migration loses that record. The waiting requests restore it when they are sent again.
 *
 * Rejected: letting only exclusive locks exclude other hosts, so that hosts alternate within open connections. A host
 * that dies between two pages of one write-back then leaves memory that the others take for valid.
 */
#include "kvcore/locks/locks_internal.h"

#include <errno.h>

static bool is_mapped(const struct locks *locks, const struct lock_file *file, const struct lock_spec *spec)
{
    return spec->turn != LOCK_TURN_NONE && spec->kind != LOCK_FLOCK && locks->is_mapped(locks, file->inode);
}

static bool has_own_lock(const struct locks *locks, const struct lock_file *file, const struct lock_spec *spec)
{
    struct lock_spec whole = {.locker = spec->locker, .owner = spec->owner, .last = UINT64_MAX, .kind = spec->kind};
    return locks_has_own(locks, file->inode, &whole);
}

static bool has_wait_of(const struct lock_file *file, const struct locker *locker)
{
    const struct lock_wait *wait = TAILQ_FIRST(&file->turn_waits);
    while (wait && wait->spec.locker != locker)
        wait = TAILQ_NEXT(wait, of_file);
    return wait;
}

/* A session with an exclusive lock goes first, because the others may be unable to continue until it is released. */
struct lock_owner *lock_turn_find_holder(const struct lock_file *file)
{
    const struct lock_family *records = &file->families[FAMILY_RECORD];
    struct interval_query query = {.last = UINT64_MAX, .accept = locks_record_earlier_owner};
    interval_find(records->held[false], &query);
    if (query.user)
        return query.user;
    return file->turn ? locks_find_record_owner(file->turn, file) : TAILQ_FIRST(&records->owners);
}

void lock_turn_record_grant(const struct locks *locks, const struct lock_owner *owner, const struct lock_spec *spec)
{
    if (owner->file->turn != owner->set && is_mapped(locks, owner->file, spec))
        owner->file->turn = owner->set;
}

/* An owner that has a lock waits only if another session has the turn, whatever the order of their reclaims. */
void lock_turn_record_wait(struct locks *locks, struct lock_file *file, const struct lock_spec *spec)
{
    const struct lock_owner *owner;
    if (file->turn || !is_mapped(locks, file, spec) || !has_own_lock(locks, file, spec))
        return;
    TAILQ_FOREACH(owner, &file->families[FAMILY_RECORD].owners, of_file)
        if (owner->set->locker != spec->locker && !has_wait_of(file, owner->set->locker)) {
            file->turn = owner->set;
            return;
        }
}

/* Returns whether a request of another session waits before `own`, or at all if `own` is NULL. */
static bool has_earlier_session(const struct lock_file *file, const struct locker *locker, const struct lock_wait *own)
{
    const struct lock_wait *wait = TAILQ_FIRST(&file->turn_waits);
    while (wait != own && wait && wait->spec.locker == locker)
        wait = TAILQ_NEXT(wait, of_file);
    return wait && wait != own;
}

bool lock_turn_is_blocked(const struct locks *locks, const struct lock_file *file, const struct lock_spec *spec)
{
    if (!is_mapped(locks, file, spec))
        return false;
    const struct lock_owner *holder = lock_turn_find_holder(file);
    if (holder && holder->set->locker != spec->locker)
        return true;
    if (holder && spec->turn == LOCK_TURN_JOIN)
        return false;
    if (has_own_lock(locks, file, spec))
        return false; /* the waiting sessions need this owner to finish */
    return has_earlier_session(file, spec->locker, NULL);
}

static bool is_of_other_session(struct interval_query *query, struct interval *range)
{
    return ((struct lock *)range)->owner->set->locker != query->user;
}

bool lock_turn_has_foreign_writer(const struct lock_file *file, const struct lock_spec *spec)
{
    struct interval_query query = {
        .start = spec->start, .last = spec->last, .accept = is_of_other_session, .user = spec->locker};
    return interval_find(file->families[FAMILY_RECORD].held[false], &query);
}

static void fail_dependent_waits(struct locks *locks, struct lock_wait *wait, const struct locker *lost)
{
    for (struct lock_wait *next; wait; wait = next) {
        const struct lock_spec *spec = &wait->spec;
        next = TAILQ_NEXT(wait, of_file);
        bool loses_locks = spec->locker != lost && locks_find_record_owner(spec->locker->set, wait->file);
        bool may_trust_memory = spec->shared && spec->turn != LOCK_TURN_NONE; /* see locks_abort_turns */
        if (!loses_locks && !may_trust_memory)
            continue;
        lock_queue_remove(locks, wait);
        wait->on_granted(wait, -EOWNERDEAD);
    }
}

bool lock_turn_fail_waits(struct locks *locks, struct lock_file *file, const struct locker *locker)
{
    const struct lock_family *records = &file->families[FAMILY_RECORD];
    const struct lock_owner *first = TAILQ_FIRST(&records->owners);
    bool has_waits = !TAILQ_EMPTY(&file->turn_waits) || !TAILQ_EMPTY(&records->waits);
    if (!first || (!has_waits && !TAILQ_NEXT(first, of_file)))
        return false; /* spares a session with many files the lookup of their attributes */
    if (!locks->is_mapped(locks, file->inode) || lock_turn_find_holder(file)->set->locker != locker)
        return false;
    fail_dependent_waits(locks, TAILQ_FIRST(&file->turn_waits), locker);
    fail_dependent_waits(locks, TAILQ_FIRST(&records->waits), locker);
    return true;
}

static void admit(struct locks *locks, struct lock_wait *wait)
{
    struct lock_file *file = wait->file;
    struct lock *lock;
    lock_queue_remove(locks, wait);
    bool has_conflict = lock_queue_find_blocker(locks, file, &wait->spec);
    wait->on_granted(wait, has_conflict ? -EAGAIN : locks_add(locks, file, &wait->spec, &lock));
}

/* A session that gets the turn has all its requests served, because its processes can share the memory. */
void lock_turn_serve(struct locks *locks, struct lock_file *file)
{
    struct lock_wait *wait = TAILQ_FIRST(&file->turn_waits), *next;
    const struct lock_owner *holder = wait ? lock_turn_find_holder(file) : NULL;
    bool is_new_turn = !holder, takes_turns = wait && locks->is_mapped(locks, file->inode);
    for (; wait; wait = next) {
        next = TAILQ_NEXT(wait, of_file);
        if (takes_turns && holder && holder->set->locker != wait->spec.locker)
            continue;
        if (!is_new_turn && lock_turn_is_blocked(locks, file, &wait->spec) &&
            has_earlier_session(file, wait->spec.locker, wait))
            continue;
        admit(locks, wait);
        holder = lock_turn_find_holder(file);
    }
}
