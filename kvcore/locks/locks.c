/* The locks that are held. locks_internal.h shows the structures, and locks_queue.c has the waiting requests. */
#include "kvcore/locks/locks.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/liveness.h"
#include "kvcore/locks/locks_internal.h"

#include <search.h>
#include <stdlib.h>

/* Counts the locks of one process in a session. */
struct lock_process {
    uint32_t pid; /* 0: locks without a process, or merged from requests of several; they count for every process */
    size_t count;
    RB_ENTRY(lock_process) of_account;
};

static int order(uint64_t a, uint64_t b) { return (a > b) - (a < b); }

static int compare_last(const struct lock *a, const struct lock *b) { return order(a->claim.last, b->claim.last); }

static int compare_pids(const struct lock_process *a, const struct lock_process *b) { return order(a->pid, b->pid); }

static int compare_owners(const struct lock_owner *a, const struct lock_owner *b)
{
    if (a->node != b->node)
        return order(a->node, b->node);
    return a->family != b->family ? order(a->family, b->family) : order(a->number, b->number);
}

RB_GENERATE_STATIC(lock_tree, lock, of_owner, compare_last)
RB_GENERATE_STATIC(owner_tree, lock_owner, of_account, compare_owners)
RB_GENERATE_STATIC(process_tree, lock_process, of_account, compare_pids)

/* RB_NEXT takes two or three arguments, depending on libuv's version. */
static struct lock *next_of_owner(struct lock *lock) { return lock_tree_RB_NEXT(lock); }
static struct lock_owner *next_of_account(struct lock_owner *owner) { return owner_tree_RB_NEXT(owner); }

/* --- files --- */

void locks_init(struct locks *locks) { *locks = (struct locks){0}; }

void locks_close(struct locks *locks) { CHECK(!locks->held && !locks->waiting && !locks->tree); }

static int compare(const void *a, const void *b) { return order(*(const uint64_t *)a, *(const uint64_t *)b); }

static struct lock_file *file_find(const struct locks *locks, uint64_t node)
{
    struct lock_file **found = tfind(&node, &locks->tree, compare);
    return found ? *found : NULL;
}

bool locks_has(const struct locks *locks, uint64_t node) { return file_find(locks, node); }

static struct lock_file *file_get(struct locks *locks, uint64_t node)
{
    struct lock_file *file = file_find(locks, node);
    if (file)
        return file;
    file = calloc(1, sizeof *file);
    if (!file)
        return NULL;
    file->node = node;
    if (!tsearch(file, &locks->tree, compare)) {
        free(file);
        return NULL;
    }
    LIST_INSERT_HEAD(&locks->files, file, list);
    for (int i = 0; i < FAMILIES; i++) {
        TAILQ_INIT(&file->families[i].owners);
        TAILQ_INIT(&file->families[i].waits);
    }
    return file;
}

static void file_free_if_idle(struct locks *locks, struct lock_file *file)
{
    for (int i = 0; i < FAMILIES; i++)
        if (!TAILQ_EMPTY(&file->families[i].owners) || !TAILQ_EMPTY(&file->families[i].waits))
            return;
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
        while (file->families[FAMILY_FLOCK].woken || file->families[FAMILY_RECORD].woken)
            for (int i = 0; i < FAMILIES; i++)
                lock_queue_serve(locks, &file->families[i]);
        file->is_changed = false;
        file_free_if_idle(locks, file);
    }
}

/* --- owners and processes --- */

static struct lock_owner *owner_find(uint64_t node, const struct lock_claim *claim)
{
    struct lock_owner key = {.node = node, .family = family_of(claim), .number = claim->owner};
    return claim->locker && claim->locker->account ? RB_FIND(owner_tree, &claim->locker->account->owners, &key) : NULL;
}

/* The session's first owner on a node, or NULL. */
static struct lock_owner *first_on_node(const struct locker *locker, uint64_t node)
{
    struct lock_owner key = {.node = node};
    struct lock_owner *owner = locker->account ? RB_NFIND(owner_tree, &locker->account->owners, &key) : NULL;
    return owner && owner->node == node ? owner : NULL;
}

static struct lock_owner *owner_get(struct locks *locks, struct lock_file *file, const struct lock_claim *claim)
{
    struct locker *locker = claim->locker;
    struct lock_owner *owner = owner_find(file->node, claim);
    if (owner || !(owner = malloc(sizeof *owner)))
        return owner;
    if (!locker->account && !(locker->account = calloc(1, sizeof *locker->account))) {
        free(owner);
        return NULL;
    }
    locker->account->locker = locker;
    *owner = (struct lock_owner){.node = file->node,
                                 .number = claim->owner,
                                 .family = family_of(claim),
                                 .rank = ++locks->arrivals,
                                 .account = locker->account,
                                 .file = file};
    TAILQ_INSERT_TAIL(&file->families[owner->family].owners, owner, of_file);
    RB_INSERT(owner_tree, &locker->account->owners, owner);
    return owner;
}

/* Also frees the account with its last owner. */
static void owner_free_if_idle(struct lock_owner *owner)
{
    struct lock_account *account = owner->account;
    if (!RB_EMPTY(&owner->locks))
        return;
    TAILQ_REMOVE(&owner->file->families[owner->family].owners, owner, of_file);
    RB_REMOVE(owner_tree, &account->owners, owner);
    free(owner);
    if (!RB_EMPTY(&account->owners))
        return;
    if (account->locker)
        account->locker->account = NULL;
    else
        LIST_REMOVE(account, abandoned);
    free(account);
}

static struct lock_process *process_find(struct lock_account *account, uint32_t pid)
{
    struct lock_process key = {.pid = pid};
    return RB_FIND(process_tree, &account->processes, &key);
}

bool locks_process_has_any(const struct lock_claim *claim)
{
    struct lock_account *account = claim->locker->account;
    return account && (process_find(account, 0) || process_find(account, claim->pid));
}

/* The owner's first lock that contains this byte or lies behind it. */
static struct lock *first_from(struct lock_owner *owner, uint64_t byte)
{
    struct lock at = {.claim.last = byte};
    return RB_NFIND(lock_tree, &owner->locks, &at);
}

struct lock *locks_find_conflict(const struct lock_file *file, const struct lock_claim *claim,
                                 struct interval_query *query)
{
    const struct lock_family *family = &file->families[family_of(claim)];
    const struct lock_owner *own = owner_find(file->node, claim);
    query->start = claim->start;
    query->last = claim->last;
    query->skipped_rank = own ? own->rank : 0;
    struct interval *found = interval_find(family->held[false], query);
    return (struct lock *)(found || claim->shared ? found : interval_find(family->held[true], query));
}

/* --- taking and releasing --- */

/* The memory that one change of an owner's locks may need. */
struct spares {
    struct lock *own, *rest;
    struct lock_process *process;
};

static struct interval **tree_of(const struct lock *lock)
{
    return &lock->owner->file->families[lock->owner->family].held[lock->claim.shared];
}

static void index_lock(struct lock *lock)
{
    lock->range = (struct interval){.start = lock->claim.start, .last = lock->claim.last, .rank = lock->owner->rank};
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

static void lock_end(struct locks *locks, struct lock *lock)
{
    struct lock_account *account = lock->owner->account;
    unindex_lock(locks, lock);
    RB_REMOVE(lock_tree, &lock->owner->locks, lock);
    if (--lock->process->count == 0) {
        RB_REMOVE(process_tree, &account->processes, lock->process);
        free(lock->process);
    }
    if (account->locker)
        account->locker->count--;
    locks->held--;
    free(lock);
}

static void lock_insert(struct locks *locks, struct lock_owner *owner, struct lock_process *process, struct lock *lock,
                        const struct lock_claim *claim)
{
    *lock = (struct lock){.claim = *claim, .owner = owner, .process = process};
    RB_INSERT(lock_tree, &owner->locks, lock);
    index_lock(lock);
    process->count++;
    claim->locker->count++;
    locks->held++;
}

/* Does the claim's range split the lock in two? */
static bool splits(const struct lock *lock, const struct lock_claim *claim)
{
    return lock->claim.start < claim->start && lock->claim.last > claim->last;
}

/* Cuts the claim's range out of a lock of the same owner. */
static void cut(struct locks *locks, struct lock *lock, const struct lock_claim *claim, struct spares *spares)
{
    struct lock_claim rest = lock->claim;
    bool two = splits(lock, claim);
    if (rest.start >= claim->start && rest.last <= claim->last) {
        lock_end(locks, lock);
        return;
    }
    if (rest.last < claim->start || rest.start > claim->last) /* the ranges only touch */
        return;
    unindex_lock(locks, lock);
    if (rest.start < claim->start)
        lock->claim.last = claim->start - 1;
    else
        lock->claim.start = claim->last + 1;
    index_lock(lock);
    if (two) {
        rest.start = claim->last + 1;
        lock_insert(locks, lock->owner, lock->process, spares->rest, &rest);
        spares->rest = NULL;
    }
}

/* Do the ranges overlap or touch? */
static bool joins(const struct lock_claim *a, const struct lock_claim *b)
{
    return (a->start <= b->last || a->start - 1 == b->last) && (b->start <= a->last || b->start - 1 == a->last);
}

/* Adds the claim to the owner's locks and returns the new lock, or with `gives` removes its range from them. */
static struct lock *change(struct locks *locks, struct lock_owner *owner, const struct lock_claim *claim, bool gives,
                           struct spares *spares)
{
    struct lock_claim wanted = *claim;
    uint32_t pid = claim->pid;
    struct lock *lock = first_from(owner, wanted.start ? wanted.start - 1 : 0), *next;
    for (; lock && joins(&lock->claim, &wanted); lock = next) {
        next = next_of_owner(lock);
        if (gives || lock->claim.shared != wanted.shared) {
            cut(locks, lock, &wanted, spares);
            continue;
        }
        wanted.start = lock->claim.start < wanted.start ? lock->claim.start : wanted.start;
        wanted.last = lock->claim.last > wanted.last ? lock->claim.last : wanted.last;
        pid = lock->process->pid == pid ? pid : 0;
        lock_end(locks, lock);
    }
    if (gives)
        return NULL;
    struct lock_process *process = process_find(owner->account, pid);
    if (!process) {
        process = spares->process;
        spares->process = NULL;
        *process = (struct lock_process){.pid = pid};
        RB_INSERT(process_tree, &owner->account->processes, process);
        lock_queue_wake_process(locks, claim->locker, pid);
    }
    lock = spares->own;
    spares->own = NULL;
    lock_insert(locks, owner, process, lock, &wanted);
    return lock;
}

/* Applies a claim that conflicts with nothing; without `ret_lock` it releases the range. Checks the bound and allocates
 * first; after that nothing can fail. */
static int apply(struct locks *locks, struct lock_owner *owner, const struct lock_claim *claim, struct lock **ret_lock)
{
    const struct lock *first = first_from(owner, claim->start);
    size_t more = (first && splits(first, claim)) + (ret_lock != NULL);
    struct spares spares = {malloc(sizeof(struct lock)), malloc(sizeof(struct lock)), malloc(sizeof *spares.process)};
    int rc = spares.own && spares.rest && spares.process ? 0 : -ENOMEM;
    if (more && locks->held + more > LOCKS_MAX)
        rc = -ENOLCK;
    struct lock *lock = rc == 0 ? change(locks, owner, claim, !ret_lock, &spares) : NULL;
    if (lock)
        *ret_lock = lock;
    owner_free_if_idle(owner);
    free(spares.own);
    free(spares.rest);
    free(spares.process);
    return rc;
}

int locks_add(struct locks *locks, struct lock_file *file, const struct lock_claim *claim, struct lock **ret_lock)
{
    struct lock_owner *owner = owner_get(locks, file, claim);
    return owner ? apply(locks, owner, claim, ret_lock) : -ENOMEM;
}

/* Ends up to `max` locks of the owner, and returns how many. */
static size_t owner_end(struct locks *locks, struct lock_owner *owner, size_t max)
{
    size_t ended = 0;
    for (; ended < max && !RB_EMPTY(&owner->locks); ended++)
        lock_end(locks, RB_MIN(lock_tree, &owner->locks));
    owner_free_if_idle(owner);
    return ended;
}

/* Releases an flock(2) lock that is to change between shared and exclusive. True: the owner already has the lock as
 * claimed. */
static bool flock_has(struct locks *locks, uint64_t node, const struct lock_claim *claim)
{
    struct lock_owner *owner = claim->kind == LOCK_FLOCK ? owner_find(node, claim) : NULL;
    if (!owner)
        return false;
    if (RB_ROOT(&owner->locks)->claim.shared == claim->shared)
        return true;
    owner_end(locks, owner, 1);
    return false;
}

/* Queues the request. Returns 1, or the result of the grant if releasing the owner's flock(2) lock has cleared the
 * queue. on_granted must not fire before the caller knows that the request waits. */
static int enqueue(struct locks *locks, struct lock_file *file, const struct lock_claim *claim, struct lock_wait *wait)
{
    struct lock *lock;
    lock_queue_add(locks, file, claim, wait);
    locks_finish_change(locks);
    if (lock_queue_block(locks, wait))
        return 1;
    lock_queue_remove(locks, wait);
    return locks_add(locks, file, claim, &lock);
}

int locks_take(struct locks *locks, uint64_t node, const struct lock_claim *claim, struct lock_wait *wait)
{
    struct lock_file *file = file_get(locks, node);
    struct lock *lock;
    int rc;
    if (!file)
        return -ENOMEM;
    bool behind = wait && lock_queue_find_earlier(locks, file, claim, 0);
    if (flock_has(locks, node, claim))
        return 0;
    locks_mark_changed(locks, file);
    bool blocked = lock_queue_find_blocker(locks, file, claim);
    if (blocked && !wait)
        rc = -EAGAIN;
    else if (blocked && lock_queue_would_deadlock(locks, file, claim))
        rc = -EDEADLK;
    else if (blocked || behind)
        rc = enqueue(locks, file, claim, wait);
    else
        rc = locks_add(locks, file, claim, &lock);
    locks_finish_change(locks);
    return rc;
}

int locks_give(struct locks *locks, uint64_t node, const struct lock_claim *claim)
{
    struct lock_owner *owner = owner_find(node, claim);
    int rc = owner ? apply(locks, owner, claim, NULL) : 0;
    locks_finish_change(locks);
    return rc;
}

int locks_give_part(struct locks *locks, uint64_t node, const struct lock_claim *claim, size_t max)
{
    struct lock_owner *owner = owner_find(node, claim);
    struct lock *lock = owner ? first_from(owner, claim->start) : NULL;
    struct lock_claim part = *claim;
    for (; lock && lock->claim.start <= claim->last && max > 0; max--)
        lock = next_of_owner(lock);
    bool has_more = lock && lock->claim.start <= claim->last;
    if (has_more)
        part.last = lock->claim.start - 1;
    int rc = locks_give(locks, node, &part);
    return rc < 0 ? rc : has_more;
}

/* --- ending many locks --- */

void locks_end(struct locks *locks, struct locker *locker) { locks_abandon(locks, locker, SIZE_MAX); }

void locks_abandon(struct locks *locks, struct locker *locker, size_t max)
{
    CHECK(!locker->waits);
    while (locker->account && max > 0)
        max -= owner_end(locks, RB_MIN(owner_tree, &locker->account->owners), max);
    if (locker->account) {
        locker->account->locker = NULL;
        LIST_INSERT_HEAD(&locks->abandoned, locker->account, abandoned);
        *locker = (struct locker){0};
    }
    locks_finish_change(locks);
}

void locks_sweep(struct locks *locks, size_t max)
{
    while (locks_has_abandoned(locks) && max > 0)
        max -= owner_end(locks, RB_MIN(owner_tree, &LIST_FIRST(&locks->abandoned)->owners), max);
    locks_finish_change(locks);
}

static void end_owners(struct locks *locks, struct lock_file *file, bool only_abandoned)
{
    for (int i = 0; file && i < FAMILIES; i++)
        for (struct lock_owner *owner = TAILQ_FIRST(&file->families[i].owners), *next; owner; owner = next) {
            next = TAILQ_NEXT(owner, of_file);
            if (!only_abandoned || !owner->account->locker)
                owner_end(locks, owner, SIZE_MAX);
        }
}

size_t locks_end_part(struct locks *locks, uint64_t node, const struct locker *locker, size_t max)
{
    size_t ended = 0;
    for (struct lock_owner *owner; ended < max && (owner = first_on_node(locker, node));)
        ended += owner_end(locks, owner, max - ended);
    locks_finish_change(locks);
    return ended;
}

void locks_end_on(struct locks *locks, uint64_t node, const struct locker *locker)
{
    if (locker) {
        locks_end_part(locks, node, locker, SIZE_MAX);
        return;
    }
    end_owners(locks, file_find(locks, node), true);
    locks_finish_change(locks);
}

void locks_end_node(struct locks *locks, uint64_t node)
{
    struct lock_file *file = file_find(locks, node);
    for (int i = 0; file && i < FAMILIES; i++)
        CHECK(TAILQ_EMPTY(&file->families[i].waits));
    end_owners(locks, file, false);
    locks_finish_change(locks);
}

size_t locks_move(struct locks *locks, uint64_t node, const struct locker *from, struct locks *target,
                  struct locker *to, size_t max)
{
    int rc = 0;
    size_t left = max;
    struct lock_owner *owner = first_on_node(from, node);
    for (; rc == 0 && left && owner && owner->node == node; owner = next_of_account(owner))
        for (struct lock *lock = first_from(owner, 0); rc == 0 && left && lock; lock = next_of_owner(lock), left--) {
            struct lock_claim copy = lock->claim;
            copy.locker = to;
            rc = locks_take(target, node, &copy, NULL);
        }
    if (rc < 0)
        locks_end_on(target, node, to);
    return locks_end_part(locks, node, from, max);
}

/* --- queries --- */

uint64_t locker_any_node(const struct locker *locker)
{
    return locker->account ? RB_MIN(owner_tree, &locker->account->owners)->node : 0;
}

bool locks_held_by(const struct locks *locks, uint64_t node, const struct locker *locker)
{
    return locks->held && first_on_node(locker, node);
}

struct node_visitor {
    void (*on_node)(void *user, uint64_t node);
    void *user;
};

static bool visit_wait(struct interval_query *query, struct interval *entry)
{
    const struct node_visitor *visitor = query->user;
    const struct lock_wait *wait = container_of(entry, struct lock_wait, of_locker);
    visitor->on_node(visitor->user, wait->file->node);
    return false;
}

void locker_each_node(const struct locker *locker, void (*on_node)(void *user, uint64_t node), void *user)
{
    struct node_visitor visitor = {on_node, user};
    struct lock_owner *owner = locker->account ? RB_MIN(owner_tree, &locker->account->owners) : NULL;
    for (; owner; owner = next_of_account(owner))
        on_node(user, owner->node);
    interval_find(locker->waits, &(struct interval_query){.last = UINT64_MAX, .accept = visit_wait, .user = &visitor});
}

bool locks_has_own(const struct locks *locks, uint64_t node, const struct lock_claim *claim)
{
    struct lock_owner *owner = locks->held ? owner_find(node, claim) : NULL;
    const struct lock *lock = owner ? first_from(owner, claim->start) : NULL;
    return lock && lock->claim.start <= claim->last;
}

static bool note_earlier_owner(struct interval_query *query, struct interval *range)
{
    query->rank_below = range->rank;
    query->user = ((struct lock *)range)->owner;
    return false;
}

/* As on Linux, the first lock is the lowest one of the owner that arrived first. */
const struct lock_claim *locks_test(const struct locks *locks, uint64_t node, const struct lock_claim *claim)
{
    const struct lock_file *file = file_find(locks, node);
    struct interval_query query = {.accept = note_earlier_owner};
    if (file)
        locks_find_conflict(file, claim, &query);
    struct lock_owner *owner = query.user;
    if (!owner)
        return NULL;
    struct lock *lock = first_from(owner, claim->start);
    while (lock->claim.shared && claim->shared)
        lock = next_of_owner(lock);
    lock->claim.locker = owner->account->locker;
    return &lock->claim;
}

static bool each_of_file(const struct lock_file *file, enum family family,
                         bool (*on_lock)(void *user, uint64_t node, const struct lock_claim *claim, bool waits),
                         void *user)
{
    struct lock_owner *owner = TAILQ_FIRST(&file->families[family].owners);
    const struct lock_wait *wait = TAILQ_FIRST(&file->families[family].waits);
    for (; owner; owner = TAILQ_NEXT(owner, of_file))
        for (struct lock *lock = first_from(owner, 0); lock && owner->account->locker; lock = next_of_owner(lock))
            if (!on_lock(user, file->node, &lock->claim, false))
                return false;
    for (; wait; wait = TAILQ_NEXT(wait, of_file))
        if (!on_lock(user, file->node, &wait->claim, true))
            return false;
    return true;
}

void locks_each(const struct locks *locks, uint64_t only,
                bool (*on_lock)(void *user, uint64_t node, const struct lock_claim *claim, bool waits), void *user)
{
    const struct lock_file *file = only ? file_find(locks, only) : LIST_FIRST(&locks->files);
    while (file && each_of_file(file, FAMILY_FLOCK, on_lock, user) && each_of_file(file, FAMILY_RECORD, on_lock, user))
        file = only ? NULL : LIST_NEXT(file, list);
}
