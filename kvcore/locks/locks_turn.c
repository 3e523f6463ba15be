/* Gives the record locks of a mapped file to one session at a time. locks.h states the rule.
 *
 * The turn has no state of its own: it follows from the locks that are held. So it survives whatever the locks survive,
 * such as a failover or a slot migration.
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

/* Several sessions can have locks from before the file was marked. One with an exclusive lock goes first, because the
 * others may be unable to continue until it has released that lock. */
struct lock_owner *lock_turn_find_holder(const struct lock_file *file)
{
    const struct lock_family *records = &file->families[FAMILY_RECORD];
    struct interval_query query = {.last = UINT64_MAX, .accept = locks_record_earlier_owner};
    interval_find(records->held[false], &query);
    return query.user ? query.user : TAILQ_FIRST(&records->owners);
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
    struct lock_spec whole = {.locker = spec->locker, .owner = spec->owner, .last = UINT64_MAX, .kind = spec->kind};
    if (locks_has_own(locks, file->inode, &whole))
        return false; /* the waiting sessions need this owner to finish */
    return has_earlier_session(file, spec->locker, NULL);
}

/* Some versions of LMDB upgrade their lock at close, and destroy the mutexes in the mapping if that succeeds
 * (mdb_env_close0). On one host, the waiting program would have its shared lock already. */
bool lock_turn_prevents_upgrade(const struct locks *locks, const struct lock_file *file, const struct lock_spec *spec)
{
    const struct lock_wait *wait;
    if (spec->shared || spec->turn == LOCK_TURN_NONE || spec->kind == LOCK_FLOCK)
        return false;
    TAILQ_FOREACH(wait, &file->turn_waits, of_file)
        if (wait->spec.shared && wait->spec.start <= spec->last && spec->start <= wait->spec.last)
            return locks_has_own(locks, file->inode, spec);
    return false;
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
    bool is_new_turn = !holder;
    for (; wait; wait = next) {
        next = TAILQ_NEXT(wait, of_file);
        if (holder && holder->set->locker != wait->spec.locker)
            continue;
        if (!is_new_turn && lock_turn_is_blocked(locks, file, &wait->spec) &&
            has_earlier_session(file, wait->spec.locker, wait))
            continue;
        admit(locks, wait);
        holder = lock_turn_find_holder(file);
    }
}
