/* The queue of waiting lock requests, and deadlock detection.
 *
 * Each waiting request is attached to one blocker: an earlier conflicting request if there is one, and otherwise a held
 * lock. Only a change to that blocker wakes the request, which is then granted or attached to another blocker.
 * Releasing a lock therefore touches no unrelated requests, and wakes only the head of a queue for a single lock.
 *
 * A blocker's requests form a skew heap ordered by arrival (Sleator and Tarjan, 1986). Two heaps merge in logarithmic
 * time, so a whole heap can be woken, or passed to the next holder of an exclusive lock, in one step.
 */
#include "kvcore/locks/locks_internal.h"

#include "kvcore/base/container_of.h"

#include <errno.h>

static struct lock_family *family_in(const struct lock_wait *wait)
{
    return &wait->file->families[family_of(&wait->spec)];
}

static struct lock_wait *wait_of_range(struct interval *range) { return container_of(range, struct lock_wait, range); }

static struct lock_wait *wait_of_locker(struct interval *entry)
{
    return container_of(entry, struct lock_wait, of_locker);
}

/* --- heaps --- */

/* Merges two heaps into *heap. */
static void heap_merge(struct lock_wait **heap, struct lock_wait *a, struct lock_wait *b)
{
    while (a && b) {
        struct lock_wait *first = a->range.rank < b->range.rank ? a : b;
        b = first == a ? b : a;
        a = first->right;
        *heap = first;
        first->parent_link = heap;
        first->right = first->left;
        if (first->right)
            first->right->parent_link = &first->right;
        heap = &first->left;
    }
    *heap = a ? a : b;
    if (*heap)
        (*heap)->parent_link = heap;
}

static void heap_move(struct lock_wait **to, struct lock_wait **from)
{
    heap_merge(to, *to, *from);
    *from = NULL;
}

/* Removes the request from its blocker's heap, or from the heap of woken requests. */
static void detach(struct lock_wait *wait)
{
    if (wait->parent_link)
        heap_merge(wait->parent_link, wait->left, wait->right);
    wait->parent_link = NULL;
    wait->left = wait->right = NULL;
    if (wait->is_queued)
        LIST_REMOVE(wait, queued);
    wait->is_queued = false;
}

/* --- blockers --- */

struct lock *lock_queue_find_blocker(struct locks *locks, const struct lock_file *file, const struct lock_spec *spec)
{
    struct interval_query query = {.prefers_high = true}; /* the newest lock is likely to be released last */
    struct lock *lock = locks_find_conflict(file, spec, &query);
    locks->steps += query.steps;
    return lock;
}

static bool is_of_other_owner(struct interval_query *query, struct interval *range)
{
    const struct lock_spec *spec = query->user, *other = &wait_of_range(range)->spec;
    return spec->owner != other->owner || spec->locker != other->locker;
}

struct lock_wait *lock_queue_find_earlier(struct locks *locks, const struct lock_file *file,
                                          const struct lock_spec *spec, uint64_t rank)
{
    const struct lock_family *family = &file->families[family_of(spec)];
    if (locks_process_has_any(spec))
        return NULL;
    struct lock_spec own = *spec;
    struct interval_query query = {.start = spec->start,
                                   .last = spec->last,
                                   .rank_below = rank,
                                   .prefers_high = true,
                                   .accept = is_of_other_owner,
                                   .user = &own};
    struct interval *writer = interval_find(family->waiting[false], &query);
    struct interval *reader = spec->shared ? NULL : interval_find(family->waiting[true], &query);
    struct interval *latest = !writer || (reader && reader->rank > writer->rank) ? reader : writer;
    locks->steps += query.steps;
    return latest ? wait_of_range(latest) : NULL;
}

bool lock_queue_block(struct locks *locks, struct lock_wait *wait)
{
    struct lock_wait *earlier = lock_queue_find_earlier(locks, wait->file, &wait->spec, wait->range.rank);
    if (earlier) {
        heap_merge(&earlier->blocked, earlier->blocked, wait);
        LIST_INSERT_HEAD(&wait->spec.locker->queued, wait, queued);
        wait->is_queued = true;
        return true;
    }
    struct lock *lock = lock_queue_find_blocker(locks, wait->file, &wait->spec);
    if (lock)
        heap_merge(&lock->blocked, lock->blocked, wait);
    return lock;
}

/* --- waking --- */

/* Wakes a heap of requests, each of which overlaps the range of `spec`. */
static void wake(struct locks *locks, struct lock_file *file, const struct lock_spec *spec, struct lock_wait **heap)
{
    struct lock_family *family = &file->families[family_of(spec)];
    locks_mark_changed(locks, file);
    if (!*heap)
        return;
    if (!family->woken || spec->start < family->woken_start)
        family->woken_start = spec->start;
    if (!family->woken || spec->last > family->woken_last)
        family->woken_last = spec->last;
    heap_move(&family->woken, heap);
}

void lock_queue_wake_blocked(struct locks *locks, struct lock *lock)
{
    wake(locks, lock->owner->file, &lock->spec, &lock->blocked);
}

void lock_queue_wake_process(struct locks *locks, struct locker *locker, uint32_t pid)
{
    for (struct lock_wait *wait = LIST_FIRST(&locker->queued), *next; wait; wait = next) {
        next = LIST_NEXT(wait, queued);
        if (pid && wait->spec.pid != pid)
            continue;
        detach(wait);
        wake(locks, wait->file, &wait->spec, &wait);
    }
}

/* --- the queue --- */

void lock_queue_add(struct locks *locks, struct lock_file *file, const struct lock_spec *spec, struct lock_wait *wait)
{
    uint64_t rank = ++locks->arrivals;
    *wait = (struct lock_wait){.spec = *spec,
                               .file = file,
                               .on_granted = wait->on_granted,
                               .range = {.start = spec->start, .last = spec->last, .rank = rank},
                               .of_locker = {.start = spec->owner, .last = spec->owner, .rank = rank}};
    if (spec->turn == LOCK_TURN_WAIT) {
        TAILQ_INSERT_TAIL(&file->turn_waits, wait, of_file);
    } else {
        TAILQ_INSERT_TAIL(&family_in(wait)->waits, wait, of_file);
        interval_insert(&family_in(wait)->waiting[spec->shared], &wait->range);
    }
    interval_insert(&spec->locker->waits, &wait->of_locker);
    locks->waiting++;
}

void lock_queue_remove(struct locks *locks, struct lock_wait *wait)
{
    detach(wait);
    wake(locks, wait->file, &wait->spec, &wait->blocked);
    if (wait->spec.turn == LOCK_TURN_WAIT) {
        TAILQ_REMOVE(&wait->file->turn_waits, wait, of_file);
    } else {
        TAILQ_REMOVE(&family_in(wait)->waits, wait, of_file);
        interval_remove(&family_in(wait)->waiting[wait->spec.shared], &wait->range);
    }
    interval_remove(&wait->spec.locker->waits, &wait->of_locker);
    wait->file = NULL;
    locks->waiting--;
}

static bool blocks_all_woken(const struct lock_family *family, const struct lock_spec *lock)
{
    struct interval_query own_waits = {.start = lock->owner, .last = lock->owner};
    return !lock->shared && lock->start <= family->woken_start && lock->last >= family->woken_last &&
           !interval_find(lock->locker->waits, &own_waits);
}

void lock_queue_serve(struct locks *locks, struct lock_family *family)
{
    for (struct lock_wait *wait; (wait = family->woken); locks->steps++) {
        struct lock_file *file = wait->file;
        struct lock *lock = nullptr;
        detach(wait);
        if (lock_queue_block(locks, wait))
            continue;
        lock_queue_remove(locks, wait);

        /* The file may have become mapped, or a shared index, during the wait. */
        int rc;
        if (lock_turn_is_blocked(locks, file, &wait->spec))
            rc = -EBUSY;
        else if (lock_turn_needs_reset(locks, file, &wait->spec))
            rc = -EAGAIN;
        else
            rc = locks_add(locks, file, &wait->spec, &lock);

        if (rc == 0 && blocks_all_woken(family, &lock->spec))
            heap_move(&lock->blocked, &family->woken);
        wait->on_granted(wait, rc);
    }
}

/* --- deadlocks --- */

/* A search of the wait-for graph, whose edges lead from a request to the owners that block it, and from an owner to its
 * requests. Visits each lock and request at most once. */
struct deadlock_search {
    struct locks *locks;
    const struct lock_spec *spec;
    struct lock_wait *unvisited; /* a stack */
};

static bool push_wait(struct interval_query *query, struct interval *entry)
{
    struct deadlock_search *search = query->user;
    struct lock_wait *wait = wait_of_locker(entry);
    if (wait->spec.kind == LOCK_POSIX) {
        wait->next_unvisited = search->unvisited;
        search->unvisited = wait;
    }
    return false;
}

/* Returns whether the lock closes a cycle. */
static bool visit_blocker(struct interval_query *query, struct interval *range)
{
    struct deadlock_search *search = query->user;
    struct lock_owner *owner = ((struct lock *)range)->owner;
    if (is_owner_of(owner, search->spec))
        return true;
    if (owner->search == search->locks->searches || !owner->set->locker)
        return false;
    owner->search = search->locks->searches;
    struct interval_query waits = {
        .start = owner->number, .last = owner->number, .pass = owner->search, .accept = push_wait, .user = search};
    interval_find(owner->set->locker->waits, &waits);
    query->steps += waits.steps;
    return false;
}

/* Returns whether a lock that blocks `spec` closes a cycle. A wait for the turn needs every owner of the holding
 * session to finish. If that is the request's own session, the mount soon ends the wait by itself. */
static bool visit_blockers(const struct lock_file *file, const struct lock_spec *spec, struct interval_query *query)
{
    if (spec->turn != LOCK_TURN_WAIT)
        return locks_find_conflict(file, spec, query);
    const struct lock_owner *holder = lock_turn_find_holder(file), *owner;
    if (!holder || holder->set->locker == spec->locker)
        return false;
    TAILQ_FOREACH(owner, &file->families[FAMILY_RECORD].owners, of_file)
        if (owner->set == holder->set && visit_blocker(query, &RB_ROOT(&owner->locks)->range))
            return true;
    return false;
}

bool lock_queue_would_deadlock(struct locks *locks, const struct lock_file *file, const struct lock_spec *spec)
{
    if (spec->kind != LOCK_POSIX || !spec->locker->count || !locks->waiting)
        return false;
    struct deadlock_search search = {.locks = locks, .spec = spec};
    struct interval_query query = {.pass = ++locks->searches, .accept = visit_blocker, .user = &search};
    bool has_cycle = visit_blockers(file, spec, &query);
    while (!has_cycle && search.unvisited) {
        const struct lock_wait *wait = search.unvisited;
        search.unvisited = wait->next_unvisited;
        has_cycle = visit_blockers(wait->file, &wait->spec, &query);
    }
    locks->steps += query.steps;
    return has_cycle;
}

/* --- the requests of a session --- */

void locks_cancel_all(struct locks *locks, struct locker *locker)
{
    while (locker->waits)
        lock_queue_remove(locks, wait_of_locker(locker->waits));
    locks_finish_change(locks);
}

void locks_cancel(struct locks *locks, struct lock_wait *wait)
{
    if (wait->file)
        lock_queue_remove(locks, wait);
    locks_finish_change(locks);
}
