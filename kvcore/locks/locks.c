/* Manages the held locks. See locks_internal.h for the data structures, and locks_queue.c for the waiting requests. */
#include "kvcore/locks/locks.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/liveness.h"
#include "kvcore/locks/locks_internal.h"

#include <search.h>
#include <stdlib.h>

static int order(uint64_t a, uint64_t b) { return (a > b) - (a < b); }

static int compare_last(const struct lock *a, const struct lock *b) { return order(a->spec.last, b->spec.last); }

static int compare_pids(const struct lock_process *a, const struct lock_process *b) { return order(a->pid, b->pid); }

static int compare_owners(const struct lock_owner *a, const struct lock_owner *b)
{
    if (a->inode != b->inode)
        return order(a->inode, b->inode);
    return a->family != b->family ? order(a->family, b->family) : order(a->number, b->number);
}

RB_GENERATE_STATIC(lock_tree, lock, of_owner, compare_last)
RB_GENERATE_STATIC(owner_tree, lock_owner, of_set, compare_owners)
RB_GENERATE_STATIC(process_tree, lock_process, of_set, compare_pids)

/* RB_NEXT takes two or three arguments, depending on libuv's version. */
struct lock *locks_next_of_owner(struct lock *lock) { return lock_tree_RB_NEXT(lock); }
static struct lock_owner *next_of_set(struct lock_owner *owner) { return owner_tree_RB_NEXT(owner); }

/* --- files --- */

void locks_init(struct locks *locks) { *locks = (struct locks){0}; }

void locks_close(struct locks *locks) { CHECK(!locks->held && !locks->waiting && !locks->tree); }

static int compare(const void *a, const void *b) { return order(*(const uint64_t *)a, *(const uint64_t *)b); }

static struct lock_file *file_find(const struct locks *locks, uint64_t inode)
{
    struct lock_file **found = tfind(&inode, &locks->tree, compare);
    return found ? *found : NULL;
}

bool locks_has(const struct locks *locks, uint64_t inode) { return locks->tree && file_find(locks, inode); }

static struct lock_file *file_get(struct locks *locks, uint64_t inode)
{
    struct lock_file *file = file_find(locks, inode);
    if (file)
        return file;
    file = calloc(1, sizeof *file);
    if (!file)
        return NULL;
    file->inode = inode;
    if (!tsearch(file, &locks->tree, compare)) {
        free(file);
        return NULL;
    }
    LIST_INSERT_HEAD(&locks->files, file, list);
    TAILQ_INIT(&file->turn_waits);
    for (int i = 0; i < FAMILIES; i++) {
        TAILQ_INIT(&file->families[i].owners);
        TAILQ_INIT(&file->families[i].waits);
    }
    return file;
}

static void file_free_if_idle(struct locks *locks, struct lock_file *file)
{
    if (!TAILQ_EMPTY(&file->turn_waits))
        return;
    for (int i = 0; i < FAMILIES; i++)
        if (!TAILQ_EMPTY(&file->families[i].owners) || !TAILQ_EMPTY(&file->families[i].waits))
            return;

    CHECK(!file->turn); /* a turn ends with its session's last record lock */
    tdelete(file, &locks->tree, compare);
    LIST_REMOVE(file, list);
    free(file);
}

void locks_mark_changed(struct locks *locks, struct lock_file *file)
{
    if (!file->is_changed)
        SLIST_INSERT_HEAD(&locks->changed, file, changed);
    file->is_changed = true;
}

void locks_finish_change(struct locks *locks)
{
    struct lock_file *file;
    while ((file = SLIST_FIRST(&locks->changed))) {
        SLIST_REMOVE_HEAD(&locks->changed, changed);
        do {
            for (int i = 0; i < FAMILIES; i++)
                lock_queue_serve(locks, &file->families[i]);
            lock_turn_serve(locks, file);
        } while (file->families[FAMILY_FLOCK].woken || file->families[FAMILY_RECORD].woken);
        file->is_changed = false;
        file_free_if_idle(locks, file);
    }
}

/* --- owners and processes --- */

static struct lock_owner *owner_find(uint64_t inode, const struct lock_spec *spec)
{
    struct lock_owner key = {.inode = inode, .family = family_of(spec), .number = spec->owner};
    return spec->locker && spec->locker->set ? RB_FIND(owner_tree, &spec->locker->set->owners, &key) : NULL;
}

/* Returns the session's first owner on an inode, or NULL. */
static struct lock_owner *first_on_inode(const struct locker *locker, uint64_t inode)
{
    struct lock_owner key = {.inode = inode};
    struct lock_owner *owner = locker->set ? RB_NFIND(owner_tree, &locker->set->owners, &key) : NULL;
    return owner && owner->inode == inode ? owner : NULL;
}

struct lock_owner *locks_find_record_owner(struct lock_set *set, const struct lock_file *file)
{
    struct lock_owner key = {.inode = file->inode, .family = FAMILY_RECORD};
    struct lock_owner *owner = set ? RB_NFIND(owner_tree, &set->owners, &key) : NULL;
    return owner && owner->file == file ? owner : NULL;
}

static struct lock_owner *owner_get(struct locks *locks, struct lock_file *file, const struct lock_spec *spec)
{
    struct locker *locker = spec->locker;
    struct lock_owner *owner = owner_find(file->inode, spec);
    if (owner || !(owner = malloc(sizeof *owner)))
        return owner;
    if (!locker->set && !(locker->set = calloc(1, sizeof *locker->set))) {
        free(owner);
        return NULL;
    }
    locker->set->locker = locker;
    *owner = (struct lock_owner){.inode = file->inode,
                                 .number = spec->owner,
                                 .family = family_of(spec),
                                 .rank = ++locks->arrivals,
                                 .set = locker->set,
                                 .file = file};
    TAILQ_INSERT_TAIL(&file->families[owner->family].owners, owner, of_file);
    RB_INSERT(owner_tree, &locker->set->owners, owner);
    return owner;
}

/* Frees an owner that has no locks, and frees its lock set if it was the last owner. */
static void owner_free_if_idle(struct lock_owner *owner)
{
    struct lock_set *set = owner->set;
    if (!RB_EMPTY(&owner->locks))
        return;
    TAILQ_REMOVE(&owner->file->families[owner->family].owners, owner, of_file);
    RB_REMOVE(owner_tree, &set->owners, owner);
    if (owner->file->turn == set && !locks_find_record_owner(set, owner->file)) {
        owner->file->turn = NULL;
        owner->file->is_turn_aborted = false;
    }
    free(owner);
    if (!RB_EMPTY(&set->owners))
        return;

    /* A set without owners has no locks, so nothing may still count one. */
    CHECK(RB_EMPTY(&set->processes));
    CHECK(!set->locker || set->locker->count == 0);
    if (set->locker)
        set->locker->set = NULL;
    else
        LIST_REMOVE(set, abandoned);
    free(set);
}

static struct lock_process *process_find(struct lock_set *set, uint32_t pid)
{
    struct lock_process key = {.pid = pid};
    return RB_FIND(process_tree, &set->processes, &key);
}

bool locks_process_has_any(const struct lock_spec *spec)
{
    struct lock_set *set = spec->locker->set;
    return set && (process_find(set, 0) || process_find(set, spec->pid));
}

struct lock *locks_first_from(struct lock_owner *owner, uint64_t byte)
{
    struct lock at = {.spec.last = byte};
    return RB_NFIND(lock_tree, &owner->locks, &at);
}

struct lock *locks_find_conflict(const struct lock_file *file, const struct lock_spec *spec,
                                 struct interval_query *query)
{
    const struct lock_family *family = &file->families[family_of(spec)];
    const struct lock_owner *own = owner_find(file->inode, spec);
    query->start = spec->start;
    query->last = spec->last;
    query->skipped_rank = own && own->file == file ? own->rank : 0; /* the session's locks may be in another table */
    struct interval *found = interval_find(family->held[false], query);
    return (struct lock *)(found || spec->shared ? found : interval_find(family->held[true], query));
}

/* --- acquiring and releasing --- */

/* Preallocated memory for one update of an owner's locks. */
struct lock_spares {
    struct lock *lock, *rest;
    struct lock_process *process;
};

static struct interval **tree_of(const struct lock *lock)
{
    return &lock->owner->file->families[lock->owner->family].held[lock->spec.shared];
}

static void index_lock(struct lock *lock)
{
    lock->range = (struct interval){.start = lock->spec.start, .last = lock->spec.last, .rank = lock->owner->rank};
    interval_insert(tree_of(lock), &lock->range);
    liveness_report(LIVENESS_ITEM_BYTES);
}

static void unindex_lock(struct locks *locks, struct lock *lock)
{
    lock_queue_wake_blocked(locks, lock);
    interval_remove(tree_of(lock), &lock->range);
    locks->steps++;
    liveness_report(LIVENESS_ITEM_BYTES);
}

static void lock_free(struct locks *locks, struct lock *lock)
{
    struct lock_set *set = lock->owner->set;
    unindex_lock(locks, lock);
    RB_REMOVE(lock_tree, &lock->owner->locks, lock);
    if (--lock->process->count == 0) {
        RB_REMOVE(process_tree, &set->processes, lock->process);
        free(lock->process);
    }
    if (set->locker)
        set->locker->count--;
    locks->held--;
    free(lock);
}

static void lock_insert(struct locks *locks, struct lock_owner *owner, struct lock_process *process, struct lock *lock,
                        const struct lock_spec *spec)
{
    *lock = (struct lock){.spec = *spec, .owner = owner, .process = process};
    lock->spec.turn = LOCK_TURN_NONE; /* a copy may be acquired again, as a reclaim */
    RB_INSERT(lock_tree, &owner->locks, lock);
    index_lock(lock);
    process->count++;
    spec->locker->count++;
    locks->held++;
}

/* Returns whether removing the range of `spec` would split the lock in two. */
static bool is_split_by(const struct lock *lock, const struct lock_spec *spec)
{
    return lock->spec.start < spec->start && lock->spec.last > spec->last;
}

/* Removes the range of `spec` from a lock of the same owner. */
static void subtract_range(struct locks *locks, struct lock *lock, const struct lock_spec *spec,
                           struct lock_spares *spares)
{
    struct lock_spec rest = lock->spec;
    bool is_split = is_split_by(lock, spec);
    if (rest.start >= spec->start && rest.last <= spec->last) {
        lock_free(locks, lock);
        return;
    }
    if (rest.last < spec->start || rest.start > spec->last) /* the ranges are only adjacent */
        return;
    unindex_lock(locks, lock);
    if (rest.start < spec->start)
        lock->spec.last = spec->start - 1;
    else
        lock->spec.start = spec->last + 1;
    index_lock(lock);
    if (is_split) {
        rest.start = spec->last + 1;
        lock_insert(locks, lock->owner, lock->process, spares->rest, &rest);
        spares->rest = NULL;
    }
}

/* Returns whether the ranges overlap or are adjacent. */
static bool can_merge(const struct lock_spec *a, const struct lock_spec *b)
{
    return (a->start <= b->last || a->start - 1 == b->last) && (b->start <= a->last || b->start - 1 == a->last);
}

/* Adds `spec` to the owner's locks and returns the new lock. If is_unlock is set, removes the range instead. */
static struct lock *update_ranges(struct locks *locks, struct lock_owner *owner, const struct lock_spec *spec,
                                  bool is_unlock, struct lock_spares *spares)
{
    struct lock_spec wanted = *spec;
    uint32_t pid = spec->pid;

    /* The search starts one byte early, because fcntl(2) also merges adjacent locks. */
    struct lock *lock = locks_first_from(owner, wanted.start ? wanted.start - 1 : 0), *next;
    for (; lock && can_merge(&lock->spec, &wanted); lock = next) {
        next = locks_next_of_owner(lock);
        if (is_unlock || lock->spec.shared != wanted.shared) {
            subtract_range(locks, lock, &wanted, spares);
            continue;
        }

        /* A lock of the same mode is merged into the new one. If another process has taken it, the result counts for
         * every process (pid 0), so that neither stops bypassing the queue. */
        wanted.start = lock->spec.start < wanted.start ? lock->spec.start : wanted.start;
        wanted.last = lock->spec.last > wanted.last ? lock->spec.last : wanted.last;
        pid = lock->process->pid == pid ? pid : 0;
        lock_free(locks, lock);
    }
    if (is_unlock)
        return NULL;

    /* With its first lock, a process starts to bypass the queue (locks.h), so its queued requests are checked again. */
    struct lock_process *process = process_find(owner->set, pid);
    if (!process) {
        process = spares->process;
        spares->process = NULL;
        *process = (struct lock_process){.pid = pid};
        RB_INSERT(process_tree, &owner->set->processes, process);
        lock_queue_wake_process(locks, spec->locker, pid);
    }

    lock = spares->lock;
    spares->lock = NULL;
    lock_insert(locks, owner, process, lock, &wanted);
    return lock;
}

/* Acquires a lock that has no conflicts, or releases the range if ret_lock is NULL. Checks LOCKS_MAX and allocates
 * first, so that the update itself cannot fail. */
static int apply(struct locks *locks, struct lock_owner *owner, const struct lock_spec *spec, struct lock **ret_lock)
{
    const struct lock *first = locks_first_from(owner, spec->start);
    size_t more = (first && is_split_by(first, spec)) + (ret_lock != NULL);
    struct lock_spares spares = {malloc(sizeof(struct lock)), malloc(sizeof(struct lock)),
                                 malloc(sizeof *spares.process)};
    int rc = spares.lock && spares.rest && spares.process ? 0 : -ENOMEM;
    if (more && locks->held + more > LOCKS_MAX)
        rc = -ENOLCK;
    struct lock *lock = rc == 0 ? update_ranges(locks, owner, spec, !ret_lock, &spares) : NULL;
    if (lock)
        *ret_lock = lock;
    owner_free_if_idle(owner);
    free(spares.lock);
    free(spares.rest);
    free(spares.process);
    return rc;
}

int locks_add(struct locks *locks, struct lock_file *file, const struct lock_spec *spec, struct lock **ret_lock)
{
    struct lock_owner *owner = owner_get(locks, file, spec);
    int rc = owner ? apply(locks, owner, spec, ret_lock) : -ENOMEM;
    if (rc == 0)
        lock_turn_record_grant(locks, owner, spec);
    return rc;
}

/* Releases up to `max` of the owner's locks, and returns their number. */
static size_t drop_owner_locks(struct locks *locks, struct lock_owner *owner, size_t max)
{
    size_t dropped = 0;
    for (; dropped < max && !RB_EMPTY(&owner->locks); dropped++)
        lock_free(locks, RB_MIN(lock_tree, &owner->locks));
    owner_free_if_idle(owner);
    return dropped;
}

/* Returns true if the owner already holds the requested flock lock. If it holds the lock in the other mode, releases
 * that lock. */
static bool prepare_flock(struct locks *locks, uint64_t inode, const struct lock_spec *spec)
{
    struct lock_owner *owner = spec->kind == LOCK_FLOCK ? owner_find(inode, spec) : NULL;
    if (!owner)
        return false;
    if (RB_ROOT(&owner->locks)->spec.shared == spec->shared)
        return true;
    drop_owner_locks(locks, owner, 1);
    return false;
}

/* Queues the request and returns 1. If releasing the owner's flock lock has cleared the queue, grants the lock directly
 * and returns that result, because on_granted must not be called before the caller has seen the 1. */
static int enqueue(struct locks *locks, struct lock_file *file, const struct lock_spec *spec, struct lock_wait *wait)
{
    struct lock *lock;
    lock_queue_add(locks, file, spec, wait);
    locks_finish_change(locks);
    if (lock_queue_block(locks, wait))
        return 1;
    lock_queue_remove(locks, wait);
    return locks_add(locks, file, spec, &lock);
}

static int await_turn(struct locks *locks, struct lock_file *file, const struct lock_spec *spec, struct lock_wait *wait)
{
    /* The wait at an empty database ends by itself, and threads that open several databases only seem to deadlock. */
    if (locks->is_mapped(locks, file->inode) && lock_queue_would_deadlock(locks, file, spec))
        return -EDEADLK;
    lock_queue_add(locks, file, spec, wait);
    return 1;
}

int locks_acquire(struct locks *locks, uint64_t inode, const struct lock_spec *spec, struct lock_wait *wait)
{
    struct lock_file *file = file_get(locks, inode);
    struct lock *lock;
    int rc;
    if (!file)
        return -ENOMEM;

    /* The turn comes before the conflicts, because shared locks of other sessions will have ended by then. */
    if (spec->turn == LOCK_TURN_WAIT || spec->turn == LOCK_TURN_JOIN)
        lock_turn_record_wait(locks, file, spec);
    bool lacks_turn = lock_turn_is_blocked(locks, file, spec);
    if (lacks_turn && wait && spec->turn == LOCK_TURN_WAIT)
        return await_turn(locks, file, spec, wait);

    /* A session without the turn still sees the exclusive locks of others (locks.h). Those conflict as usual, below. */
    if (lacks_turn && !lock_turn_has_foreign_writer(file, spec))
        return -EBUSY;

    /* A client that does not follow the rules of a shared index may change it only after a reset. */
    if (lock_turn_needs_reset(locks, file, spec)) {
        locks_mark_changed(locks, file); /* it may be idle */
        locks_finish_change(locks);
        return -EAGAIN;
    }

    if (spec->turn == LOCK_TURN_WAIT)
        wait = NULL; /* such a request waits for the turn, but not for a conflicting lock */

    /* A process that holds a lock bypasses the queue. This test precedes prepare_flock, so that the old lock of a
     * conversion still counts. */
    bool must_queue = wait && lock_queue_find_earlier(locks, file, spec, 0);
    if (prepare_flock(locks, inode, spec))
        return 0;

    locks_mark_changed(locks, file);
    bool blocked = lock_queue_find_blocker(locks, file, spec);
    if (blocked && !wait)
        rc = -EAGAIN;
    else if (blocked && lock_queue_would_deadlock(locks, file, spec))
        rc = -EDEADLK;
    else if (blocked || must_queue)
        rc = enqueue(locks, file, spec, wait);
    else
        rc = locks_add(locks, file, spec, &lock);
    locks_finish_change(locks);
    return rc;
}

int locks_release(struct locks *locks, uint64_t inode, const struct lock_spec *spec)
{
    struct lock_owner *owner = owner_find(inode, spec);
    int rc = owner ? apply(locks, owner, spec, NULL) : 0;
    locks_finish_change(locks);
    return rc;
}

int locks_release_some(struct locks *locks, uint64_t inode, const struct lock_spec *spec, size_t max)
{
    struct lock_owner *owner = owner_find(inode, spec);
    struct lock *lock = owner ? locks_first_from(owner, spec->start) : NULL;
    struct lock_spec part = *spec;
    for (; lock && lock->spec.start <= spec->last && max > 0; max--)
        lock = locks_next_of_owner(lock);
    bool has_more = lock && lock->spec.start <= spec->last;
    if (has_more)
        part.last = lock->spec.start - 1;
    int rc = locks_release(locks, inode, &part);
    return rc < 0 ? rc : has_more;
}

/* --- releasing in bulk --- */

void locks_drop_all(struct locks *locks, struct locker *locker) { locks_abandon(locks, locker, SIZE_MAX); }

void locks_abandon(struct locks *locks, struct locker *locker, size_t max)
{
    CHECK(!locker->waits);
    while (locker->set && max > 0)
        max -= drop_owner_locks(locks, RB_MIN(owner_tree, &locker->set->owners), max);
    if (locker->set) {
        locker->set->locker = NULL;
        LIST_INSERT_HEAD(&locks->abandoned, locker->set, abandoned);
        *locker = (struct locker){0};
    }
    locks_finish_change(locks);
}

void locks_purge(struct locks *locks, size_t max)
{
    while (locks_has_abandoned(locks) && max > 0)
        max -= drop_owner_locks(locks, RB_MIN(owner_tree, &LIST_FIRST(&locks->abandoned)->owners), max);
    locks_finish_change(locks);
}

static void drop_file_locks(struct locks *locks, struct lock_file *file, bool only_abandoned)
{
    for (int i = 0; file && i < FAMILIES; i++)
        for (struct lock_owner *owner = TAILQ_FIRST(&file->families[i].owners), *next; owner; owner = next) {
            next = TAILQ_NEXT(owner, of_file);
            if (!only_abandoned || !owner->set->locker)
                drop_owner_locks(locks, owner, SIZE_MAX);
        }
}

size_t locks_drop_some_on_inode(struct locks *locks, uint64_t inode, const struct locker *locker, size_t max)
{
    size_t dropped = 0;
    for (struct lock_owner *owner; dropped < max && (owner = first_on_inode(locker, inode));)
        dropped += drop_owner_locks(locks, owner, max - dropped);
    locks_finish_change(locks);
    return dropped;
}

void locks_drop_on_inode(struct locks *locks, uint64_t inode, const struct locker *locker)
{
    if (locker) {
        locks_drop_some_on_inode(locks, inode, locker, SIZE_MAX);
        return;
    }
    drop_file_locks(locks, file_find(locks, inode), true);
    locks_finish_change(locks);
}

void locks_clear_inode(struct locks *locks, uint64_t inode)
{
    struct lock_file *file = file_find(locks, inode);
    for (int i = 0; file && i < FAMILIES; i++)
        CHECK(TAILQ_EMPTY(&file->families[i].waits));
    CHECK(!file || TAILQ_EMPTY(&file->turn_waits));
    drop_file_locks(locks, file, false);
    locks_finish_change(locks);
}

static void abort_turn(struct locks *locks, struct lock_file *file, const struct locker *locker,
                       void (*on_revoked)(struct locks *locks, struct locker *locker))
{
    if (!lock_turn_fail_waits(locks, file, locker))
        return;
    for (int i = 0; i < FAMILIES; i++) /* flock first, while the record locks still identify the sessions */
        for (struct lock_owner *owner = TAILQ_FIRST(&file->families[i].owners), *next; owner; owner = next) {
            struct locker *other = owner->set->locker;
            next = TAILQ_NEXT(owner, of_file);
            if (!other || other == locker || !locks_find_record_owner(owner->set, file))
                continue;
            drop_owner_locks(locks, owner, SIZE_MAX);
            on_revoked(locks, other);
        }
}

void locks_abort_turns(struct locks *locks, struct locker *locker, uint64_t only,
                       void (*on_revoked)(struct locks *locks, struct locker *locker))
{
    struct lock_owner *owner = locker->set && !only ? RB_MIN(owner_tree, &locker->set->owners) : NULL;
    struct lock_file *file = only ? file_find(locks, only) : NULL;
    if (file && locks_has_valid_turn(locks, only, locker)) {
        file->turn = locker->set;
        file->is_turn_aborted = true;
    }
    if (file)
        abort_turn(locks, file, locker, on_revoked);
    for (; owner; owner = next_of_set(owner)) {
        if (owner->file != file)
            abort_turn(locks, owner->file, locker, on_revoked);
        file = owner->file;
    }
    locks_finish_change(locks);
}

void locks_end_turns(struct locks *locks, uint64_t inode)
{
    struct lock_file *file = file_find(locks, inode);
    if (file)
        locks_mark_changed(locks, file);
    locks_finish_change(locks);
}

size_t locks_move(struct locks *locks, uint64_t inode, const struct locker *from, struct locks *target,
                  struct locker *to, size_t max)
{
    int rc = 0;
    size_t left = max;
    struct lock_owner *owner = first_on_inode(from, inode);
    for (; rc == 0 && left && owner && owner->inode == inode; owner = next_of_set(owner))
        for (struct lock *lock = locks_first_from(owner, 0); rc == 0 && left && lock;
             lock = locks_next_of_owner(lock), left--) {
            struct lock_spec copy = lock->spec;
            copy.locker = to;
            rc = locks_acquire(target, inode, &copy, NULL);
        }
    if (rc < 0)
        locks_drop_on_inode(target, inode, to);
    return locks_drop_some_on_inode(locks, inode, from, max);
}

/* --- queries --- */

uint64_t locker_any_inode(const struct locker *locker)
{
    return locker->set ? RB_MIN(owner_tree, &locker->set->owners)->inode : 0;
}

bool locks_is_held_by(const struct locks *locks, uint64_t inode, const struct locker *locker)
{
    return locks->held && first_on_inode(locker, inode);
}

struct inode_visitor {
    void (*on_inode)(void *user, uint64_t inode);
    void *user;
};

static bool visit_wait(struct interval_query *query, struct interval *entry)
{
    const struct inode_visitor *visitor = query->user;
    const struct lock_wait *wait = container_of(entry, struct lock_wait, of_locker);
    visitor->on_inode(visitor->user, wait->file->inode);
    return false;
}

void locker_each_inode(const struct locker *locker, void (*on_inode)(void *user, uint64_t inode), void *user)
{
    struct inode_visitor visitor = {on_inode, user};
    struct lock_owner *owner = locker->set ? RB_MIN(owner_tree, &locker->set->owners) : NULL;
    for (; owner; owner = next_of_set(owner))
        on_inode(user, owner->inode);
    interval_find(locker->waits, &(struct interval_query){.last = UINT64_MAX, .accept = visit_wait, .user = &visitor});
}

bool locks_has_own(const struct locks *locks, uint64_t inode, const struct lock_spec *spec)
{
    struct lock_owner *owner = locks->held ? owner_find(inode, spec) : NULL;
    const struct lock *lock = owner ? locks_first_from(owner, spec->start) : NULL;
    return lock && lock->spec.start <= spec->last;
}

bool locks_record_earlier_owner(struct interval_query *query, struct interval *range)
{
    query->rank_below = range->rank;
    query->user = ((struct lock *)range)->owner;
    return false;
}

/* As on Linux, the first conflicting lock is the lowest one of the owner that arrived first. */
const struct lock_spec *locks_test(const struct locks *locks, uint64_t inode, const struct lock_spec *spec)
{
    const struct lock_file *file = file_find(locks, inode);
    struct interval_query query = {.accept = locks_record_earlier_owner};
    if (file)
        locks_find_conflict(file, spec, &query);
    struct lock_owner *owner = query.user;
    if (!owner)
        return NULL;
    struct lock *lock = locks_first_from(owner, spec->start);
    while (lock->spec.shared && spec->shared)
        lock = locks_next_of_owner(lock);
    lock->spec.locker = owner->set->locker;
    return &lock->spec;
}

struct locker *locks_turn_holder(const struct locks *locks, uint64_t inode)
{
    const struct lock_file *file = file_find(locks, inode);
    const struct lock_owner *holder = file ? lock_turn_find_holder(file) : NULL;
    return holder ? holder->set->locker : NULL;
}

bool locks_has_valid_turn(const struct locks *locks, uint64_t inode, const struct locker *locker)
{
    return locks_turn_holder(locks, inode) == locker && !file_find(locks, inode)->is_turn_aborted;
}

bool locks_is_turn_of_other(const struct locks *locks, uint64_t inode, const struct lock_spec *spec)
{
    const struct lock_file *file = spec->turn != LOCK_TURN_NONE ? file_find(locks, inode) : NULL;
    const struct lock_owner *holder =
        file && locks_takes_turns(locks, inode, spec) ? lock_turn_find_holder(file) : NULL;
    return holder && holder->set->locker != spec->locker;
}

static bool each_of_file(const struct lock_file *file, enum family family,
                         bool (*on_lock)(void *user, uint64_t inode, const struct lock_spec *spec, bool waits),
                         void *user)
{
    struct lock_owner *owner = TAILQ_FIRST(&file->families[family].owners);
    const struct lock_wait *wait = TAILQ_FIRST(&file->families[family].waits);
    for (; owner; owner = TAILQ_NEXT(owner, of_file))
        for (struct lock *lock = locks_first_from(owner, 0); lock && owner->set->locker;
             lock = locks_next_of_owner(lock))
            if (!on_lock(user, file->inode, &lock->spec, false))
                return false;
    for (; wait; wait = TAILQ_NEXT(wait, of_file))
        if (!on_lock(user, file->inode, &wait->spec, true))
            return false;
    for (wait = family == FAMILY_RECORD ? TAILQ_FIRST(&file->turn_waits) : NULL; wait; wait = TAILQ_NEXT(wait, of_file))
        if (!on_lock(user, file->inode, &wait->spec, true))
            return false;
    return true;
}

void locks_each(const struct locks *locks, uint64_t only,
                bool (*on_lock)(void *user, uint64_t inode, const struct lock_spec *spec, bool waits), void *user)
{
    const struct lock_file *file = only ? file_find(locks, only) : LIST_FIRST(&locks->files);
    while (file && each_of_file(file, FAMILY_FLOCK, on_lock, user) && each_of_file(file, FAMILY_RECORD, on_lock, user))
        file = only ? NULL : LIST_NEXT(file, list);
}
