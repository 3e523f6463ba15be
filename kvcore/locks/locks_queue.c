/* Requests that wait for locks, and the search for deadlocks.
 *
 * Each waiting request is attached to one thing that blocks it: an earlier request that it queues behind, or else a
 * lock. Only a change of that blocker wakes the request, which is then granted or attached to another. So releasing a
 * lock does not look at unrelated requests, and in a queue for one lock it wakes only the first.
 *
 * The requests of a blocker form a skew heap by arrival (Sleator and Tarjan, 1986), which merges with another in
 * logarithmic time. So all of them are woken at once, and pass at once to the next holder of an exclusive lock.
 */
#include "kvcore/locks/locks_internal.h"

#include "kvcore/base/container_of.h"

static struct lock_family *family_in(const struct lock_wait *wait)
{
    return &wait->file->families[family_of(&wait->claim)];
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

/* Removes the request from its blocker, or from the woken requests. */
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

struct lock *lock_queue_find_blocker(struct locks *locks, const struct lock_file *file, const struct lock_claim *claim)
{
    struct interval_query query = {.prefers_high = true}; /* the newest lock is likely to be released last */
    struct lock *lock = locks_find_conflict(file, claim, &query);
    locks->steps += query.steps;
    return lock;
}

static bool is_of_other_owner(struct interval_query *query, struct interval *range)
{
    const struct lock_claim *claim = query->user, *other = &wait_of_range(range)->claim;
    return claim->owner != other->owner || claim->locker != other->locker;
}

struct lock_wait *lock_queue_find_earlier(struct locks *locks, const struct lock_file *file,
                                          const struct lock_claim *claim, uint64_t rank)
{
    const struct lock_family *family = &file->families[family_of(claim)];
    if (locks_process_has_any(claim))
        return NULL;
    struct lock_claim own = *claim;
    struct interval_query query = {.start = claim->start,
                                   .last = claim->last,
                                   .rank_below = rank,
                                   .prefers_high = true,
                                   .accept = is_of_other_owner,
                                   .user = &own};
    struct interval *writer = interval_find(family->waiting[false], &query);
    struct interval *reader = claim->shared ? NULL : interval_find(family->waiting[true], &query);
    struct interval *latest = !writer || (reader && reader->rank > writer->rank) ? reader : writer;
    locks->steps += query.steps;
    return latest ? wait_of_range(latest) : NULL;
}

bool lock_queue_block(struct locks *locks, struct lock_wait *wait)
{
    struct lock_wait *earlier = lock_queue_find_earlier(locks, wait->file, &wait->claim, wait->range.rank);
    if (earlier) {
        heap_merge(&earlier->blocked, earlier->blocked, wait);
        LIST_INSERT_HEAD(&wait->claim.locker->queued, wait, queued);
        wait->is_queued = true;
        return true;
    }
    struct lock *lock = lock_queue_find_blocker(locks, wait->file, &wait->claim);
    if (lock)
        heap_merge(&lock->blocked, lock->blocked, wait);
    return lock;
}

/* --- waking --- */

/* Wakes a heap of requests, each of which overlaps the claim. */
static void wake(struct locks *locks, struct lock_file *file, const struct lock_claim *claim, struct lock_wait **heap)
{
    struct lock_family *family = &file->families[family_of(claim)];
    locks_mark_changed(locks, file);
    if (!*heap)
        return;
    if (!family->woken || claim->start < family->woken_start)
        family->woken_start = claim->start;
    if (!family->woken || claim->last > family->woken_last)
        family->woken_last = claim->last;
    heap_move(&family->woken, heap);
}

void lock_queue_wake_blocked(struct locks *locks, struct lock *lock)
{
    wake(locks, lock->owner->file, &lock->claim, &lock->blocked);
}

void lock_queue_wake_process(struct locks *locks, struct locker *locker, uint32_t pid)
{
    for (struct lock_wait *wait = LIST_FIRST(&locker->queued), *next; wait; wait = next) {
        next = LIST_NEXT(wait, queued);
        if (pid && wait->claim.pid != pid)
            continue;
        detach(wait);
        wake(locks, wait->file, &wait->claim, &wait);
    }
}

/* --- the queue --- */

void lock_queue_add(struct locks *locks, struct lock_file *file, const struct lock_claim *claim, struct lock_wait *wait)
{
    uint64_t rank = ++locks->arrivals;
    *wait = (struct lock_wait){.claim = *claim,
                               .file = file,
                               .on_granted = wait->on_granted,
                               .range = {.start = claim->start, .last = claim->last, .rank = rank},
                               .of_locker = {.start = claim->owner, .last = claim->owner, .rank = rank}};
    TAILQ_INSERT_TAIL(&family_in(wait)->waits, wait, of_file);
    interval_insert(&family_in(wait)->waiting[claim->shared], &wait->range);
    interval_insert(&claim->locker->waits, &wait->of_locker);
    locks->waiting++;
}

void lock_queue_remove(struct locks *locks, struct lock_wait *wait)
{
    detach(wait);
    wake(locks, wait->file, &wait->claim, &wait->blocked);
    TAILQ_REMOVE(&family_in(wait)->waits, wait, of_file);
    interval_remove(&family_in(wait)->waiting[wait->claim.shared], &wait->range);
    interval_remove(&wait->claim.locker->waits, &wait->of_locker);
    wait->file = NULL;
    locks->waiting--;
}

static bool blocks_all_woken(const struct lock_family *family, const struct lock_claim *lock)
{
    struct interval_query own_waits = {.start = lock->owner, .last = lock->owner};
    return !lock->shared && lock->start <= family->woken_start && lock->last >= family->woken_last &&
           !interval_find(lock->locker->waits, &own_waits);
}

void lock_queue_serve(struct locks *locks, struct lock_family *family)
{
    for (struct lock_wait *wait; (wait = family->woken); locks->steps++) {
        struct lock_file *file = wait->file;
        struct lock *lock;
        detach(wait);
        if (lock_queue_block(locks, wait))
            continue;
        lock_queue_remove(locks, wait);
        int rc = locks_add(locks, file, &wait->claim, &lock);
        if (rc == 0 && blocks_all_woken(family, &lock->claim))
            heap_move(&lock->blocked, &family->woken);
        wait->on_granted(wait, rc);
    }
}

/* --- deadlocks --- */

/* A search of the graph in which a request leads to the owners that block it, and an owner to its requests. It visits
 * each lock and each request once. */
struct search {
    struct locks *locks;
    const struct lock_claim *claim;
    struct lock_wait *unvisited; /* a stack */
};

static bool push_wait(struct interval_query *query, struct interval *entry)
{
    struct search *search = query->user;
    struct lock_wait *wait = wait_of_locker(entry);
    if (wait->claim.kind == LOCK_POSIX) {
        wait->next_unvisited = search->unvisited;
        search->unvisited = wait;
    }
    return false;
}

/* True: the lock closes the cycle. */
static bool visit_blocker(struct interval_query *query, struct interval *range)
{
    struct search *search = query->user;
    struct lock_owner *owner = ((struct lock *)range)->owner;
    if (is_owner_of(owner, search->claim))
        return true;
    if (owner->search == search->locks->searches || !owner->account->locker)
        return false;
    owner->search = search->locks->searches;
    struct interval_query waits = {
        .start = owner->number, .last = owner->number, .pass = owner->search, .accept = push_wait, .user = search};
    interval_find(owner->account->locker->waits, &waits);
    query->steps += waits.steps;
    return false;
}

bool lock_queue_would_deadlock(struct locks *locks, const struct lock_file *file, const struct lock_claim *claim)
{
    if (claim->kind != LOCK_POSIX || !claim->locker->count || !locks->waiting)
        return false;
    struct search search = {.locks = locks, .claim = claim};
    struct interval_query query = {.pass = ++locks->searches, .accept = visit_blocker, .user = &search};
    bool has_cycle = locks_find_conflict(file, claim, &query);
    while (!has_cycle && search.unvisited) {
        const struct lock_wait *wait = search.unvisited;
        search.unvisited = wait->next_unvisited;
        has_cycle = locks_find_conflict(wait->file, &wait->claim, &query);
    }
    locks->steps += query.steps;
    return has_cycle;
}

/* --- the requests of a session --- */

void locks_withdraw_all(struct locks *locks, struct locker *locker)
{
    while (locker->waits)
        lock_queue_remove(locks, wait_of_locker(locker->waits));
    locks_finish_change(locks);
}

void locks_leave(struct locks *locks, struct lock_wait *wait)
{
    if (wait->file)
        lock_queue_remove(locks, wait);
    locks_finish_change(locks);
}
