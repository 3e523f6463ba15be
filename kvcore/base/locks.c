/* Each file has a list of owners, and each owner a tree of its locks, which never overlap. So a request looks only at
 * the locks in its range, however many there are. Rejected: one interval tree per file. We would have to write the
 * balancing and augmenting ourselves, and it is better only if thousands of owners lock one file.
 */
#include "kvcore/base/locks.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

#include <search.h>
#include <stdlib.h>
#include <uv/tree.h> /* the red-black trees of BSD, of which glibc has none */

enum family { FAMILY_FLOCK, FAMILY_RECORD, FAMILIES };

struct lock {
    struct lock_claim claim;
    bool several; /* the lock was merged from requests of several processes */
    RB_ENTRY(lock) of_owner;
};

RB_HEAD(lock_tree, lock);

/* An owner of locks of one family on a file. */
struct lock_owner {
    struct lock_claim first; /* the owner's first claim, which identifies it */
    uint32_t pid;            /* the process that has all these locks; 0: unknown, or several */
    struct lock_file *file;
    struct lock_tree locks; /* ordered by their last byte, which suits the search */
    TAILQ_ENTRY(lock_owner) of_file;
    LIST_ENTRY(lock_owner) of_locker;
};

TAILQ_HEAD(owner_queue, lock_owner);
TAILQ_HEAD(wait_queue, lock_wait);

struct lock_file {
    uint64_t node; /* the key of the search tree, so it comes first */
    LIST_ENTRY(lock_file) list;
    struct owner_queue owners[FAMILIES]; /* in order of arrival */
    struct wait_queue waits[FAMILIES];
};

static enum family family_of(const struct lock_claim *claim)
{
    return claim->kind == LOCK_FLOCK ? FAMILY_FLOCK : FAMILY_RECORD;
}

static bool same_owner(const struct lock_claim *a, const struct lock_claim *b)
{
    return a->owner == b->owner && a->locker == b->locker;
}

static bool conflict(const struct lock_claim *a, const struct lock_claim *b)
{
    return !(a->shared && b->shared) && a->start <= b->last && b->start <= a->last && !same_owner(a, b);
}

static int compare_last(const struct lock *a, const struct lock *b)
{
    return (a->claim.last > b->claim.last) - (a->claim.last < b->claim.last);
}

RB_GENERATE_STATIC(lock_tree, lock, of_owner, compare_last)

/* RB_NEXT takes two or three arguments, depending on libuv's version. */
static struct lock *next_of_owner(struct lock *lock) { return lock_tree_RB_NEXT(lock); }

/* --- files --- */

void locks_init(struct locks *locks) { *locks = (struct locks){0}; }

void locks_close(struct locks *locks) { CHECK(!locks->held && !locks->waiting && !locks->tree); }

static int compare(const void *a, const void *b)
{
    uint64_t first = *(const uint64_t *)a, second = *(const uint64_t *)b;
    return (first > second) - (first < second);
}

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
        TAILQ_INIT(&file->owners[i]);
        TAILQ_INIT(&file->waits[i]);
    }
    return file;
}

static void file_free_if_idle(struct locks *locks, struct lock_file *file)
{
    for (int i = 0; i < FAMILIES; i++)
        if (!TAILQ_EMPTY(&file->owners[i]) || !TAILQ_EMPTY(&file->waits[i]))
            return;
    tdelete(file, &locks->tree, compare);
    LIST_REMOVE(file, list);
    free(file);
}

/* --- owners --- */

static struct lock_owner *owner_find(const struct lock_file *file, const struct lock_claim *claim)
{
    struct lock_owner *owner = TAILQ_FIRST(&file->owners[family_of(claim)]);
    while (owner && !same_owner(&owner->first, claim))
        owner = TAILQ_NEXT(owner, of_file);
    return owner;
}

static struct lock_owner *owner_get(struct lock_file *file, const struct lock_claim *claim)
{
    struct lock_owner *owner = owner_find(file, claim);
    if (owner || !(owner = calloc(1, sizeof *owner)))
        return owner;
    owner->first = *claim;
    owner->pid = claim->pid;
    owner->file = file;
    TAILQ_INSERT_TAIL(&file->owners[family_of(claim)], owner, of_file);
    LIST_INSERT_HEAD(&claim->locker->owners, owner, of_locker);
    return owner;
}

static void owner_free_if_idle(struct lock_owner *owner)
{
    if (!RB_EMPTY(&owner->locks))
        return;
    TAILQ_REMOVE(&owner->file->owners[family_of(&owner->first)], owner, of_file);
    LIST_REMOVE(owner, of_locker);
    free(owner);
}

/* The owner's first lock that contains this byte or lies behind it. */
static struct lock *first_from(struct lock_owner *owner, uint64_t byte)
{
    struct lock at = {.claim.last = byte};
    return RB_NFIND(lock_tree, &owner->locks, &at);
}

/* --- conflicts --- */

/* The owner's first lock that conflicts with the claim, or NULL. */
static const struct lock_claim *blocker_of(struct lock_owner *owner, const struct lock_claim *claim)
{
    if (same_owner(&owner->first, claim))
        return NULL;
    struct lock *lock = first_from(owner, claim->start);
    while (lock && lock->claim.start <= claim->last && !conflict(&lock->claim, claim))
        lock = next_of_owner(lock);
    return lock && lock->claim.start <= claim->last ? &lock->claim : NULL;
}

static const struct lock_claim *blocker(const struct lock_file *file, const struct lock_claim *claim)
{
    const struct lock_claim *found = NULL;
    struct lock_owner *owner = TAILQ_FIRST(&file->owners[family_of(claim)]);
    for (; owner && !found; owner = TAILQ_NEXT(owner, of_file))
        found = blocker_of(owner, claim);
    return found;
}

/* Might this process have one of the owner's locks? A lock without a process may be anybody's. */
static bool has_part(struct lock_owner *owner, uint32_t pid)
{
    if (owner->pid)
        return owner->pid == pid;
    struct lock *lock = first_from(owner, 0);
    while (lock && !lock->several && lock->claim.pid && lock->claim.pid != pid)
        lock = next_of_owner(lock);
    return lock;
}

/* Does the process that asks hold any lock in its session? */
static bool has_any(const struct lock_claim *claim)
{
    struct lock_owner *owner = LIST_FIRST(&claim->locker->owners);
    while (owner && !has_part(owner, claim->pid))
        owner = LIST_NEXT(owner, of_locker);
    return owner;
}

/* Must the claim wait behind an earlier waiting request? `until`: the claim's own place, if it is in the queue
 * already. */
static bool held_back(const struct lock_file *file, const struct lock_claim *claim, const struct lock_wait *until)
{
    const struct lock_wait *before = TAILQ_FIRST(&file->waits[family_of(claim)]);
    while (before != until && !conflict(&before->claim, claim))
        before = TAILQ_NEXT(before, of_file);
    return before != until && !has_any(claim);
}

/* --- taking and releasing --- */

static void lock_end(struct locks *locks, struct lock_owner *owner, struct lock *lock)
{
    RB_REMOVE(lock_tree, &owner->locks, lock);
    owner->first.locker->count--;
    locks->held--;
    free(lock);
}

static void lock_insert(struct locks *locks, struct lock_owner *owner, struct lock *lock,
                        const struct lock_claim *claim)
{
    lock->claim = *claim;
    RB_INSERT(lock_tree, &owner->locks, lock);
    owner->pid = owner->pid == claim->pid ? claim->pid : 0;
    owner->first.locker->count++;
    locks->held++;
}

/* Does the claim's range split the lock in two? */
static bool splits(const struct lock *lock, const struct lock_claim *claim)
{
    return lock->claim.start < claim->start && lock->claim.last > claim->last;
}

/* Cuts the claim's range out of a lock of the same owner. If that leaves two parts, `spare` becomes the second. */
static void cut(struct locks *locks, struct lock_owner *owner, struct lock *lock, const struct lock_claim *claim,
                struct lock **spare)
{
    struct lock_claim rest = lock->claim;
    bool two = splits(lock, claim);
    if (rest.start < claim->start)
        lock->claim.last = claim->start - 1;
    else if (rest.last > claim->last)
        lock->claim.start = claim->last + 1;
    else
        lock_end(locks, owner, lock);
    if (two) {
        rest.start = claim->last + 1;
        (*spare)->several = lock->several;
        lock_insert(locks, owner, *spare, &rest);
        *spare = NULL;
    }
}

/* Do the ranges overlap or touch? */
static bool joins(const struct lock_claim *a, const struct lock_claim *b)
{
    return (a->start <= b->last || a->start - 1 == b->last) && (b->start <= a->last || b->start - 1 == a->last);
}

/* Adds the claim to the owner's locks, or with `gives` removes its range from them. `own` and `rest` are memory for the
 * two locks that this may need. */
static void change(struct locks *locks, struct lock_owner *owner, const struct lock_claim *claim, bool gives,
                   struct lock **own, struct lock **rest)
{
    struct lock_claim wanted = *claim;
    struct lock *lock = first_from(owner, wanted.start ? wanted.start - 1 : 0), *next;
    for (; lock && joins(&lock->claim, &wanted); lock = next) {
        next = next_of_owner(lock);
        if (gives || lock->claim.shared != wanted.shared) {
            cut(locks, owner, lock, &wanted, rest);
            continue;
        }
        wanted.start = lock->claim.start < wanted.start ? lock->claim.start : wanted.start;
        wanted.last = lock->claim.last > wanted.last ? lock->claim.last : wanted.last;
        (*own)->several |= lock->several || lock->claim.pid != wanted.pid;
        lock_end(locks, owner, lock);
    }
    if (gives)
        return;
    lock_insert(locks, owner, *own, &wanted);
    *own = NULL;
}

/* Applies a claim that conflicts with nothing. Checks the bound and allocates first; after that nothing can fail. */
static int apply(struct locks *locks, struct lock_file *file, const struct lock_claim *claim, bool gives)
{
    struct lock_owner *owner = gives ? owner_find(file, claim) : owner_get(file, claim);
    if (!owner)
        return gives ? 0 : -ENOMEM;
    const struct lock *first = first_from(owner, claim->start);
    size_t more = (first && splits(first, claim)) + !gives;
    struct lock *own = calloc(1, sizeof *own), *rest = calloc(1, sizeof *rest);
    int rc = own && rest ? 0 : -ENOMEM;
    if (more && locks->held + more > LOCKS_MAX)
        rc = -ENOLCK;
    if (rc == 0)
        change(locks, owner, claim, gives, &own, &rest);
    owner_free_if_idle(owner);
    free(own);
    free(rest);
    return rc;
}

/* --- the queue --- */

static void wait_end(struct locks *locks, struct lock_wait *wait)
{
    TAILQ_REMOVE(&wait->file->waits[family_of(&wait->claim)], wait, of_file);
    LIST_REMOVE(wait, of_locker);
    locks->waiting--;
}

/* Grants waiting requests, in their order, after a lock was released or has become shared. */
static void serve(struct locks *locks, struct lock_file *file, enum family family)
{
    for (struct lock_wait *wait = TAILQ_FIRST(&file->waits[family]), *next; wait; wait = next) {
        next = TAILQ_NEXT(wait, of_file);
        if (blocker(file, &wait->claim) || held_back(file, &wait->claim, wait))
            continue;
        int rc = apply(locks, file, &wait->claim, false);
        wait_end(locks, wait);
        wait->on_granted(wait, rc);
    }
}

/* --- deadlocks --- */

/* Appends the owner's waiting requests to the search's list, each only once. */
static struct lock_wait **see_waits(const struct locks *locks, const struct lock_owner *owner, struct lock_wait **end)
{
    for (struct lock_wait *wait = LIST_FIRST(&owner->first.locker->waits); wait; wait = LIST_NEXT(wait, of_locker)) {
        if (wait->seen == locks->searches || wait->claim.kind != LOCK_POSIX || !same_owner(&wait->claim, &owner->first))
            continue;
        wait->seen = locks->searches;
        wait->next_seen = NULL;
        *end = wait;
        end = &wait->next_seen;
    }
    return end;
}

/* Would the claim, if it waited, wait for its own owner in the end? */
static bool deadlocks(struct locks *locks, const struct lock_file *file, const struct lock_claim *claim)
{
    struct lock_wait *first = NULL, **end = &first;
    const struct lock_claim *now = claim;
    if (claim->kind != LOCK_POSIX)
        return false;
    locks->searches++;
    for (;;) {
        struct lock_owner *owner = TAILQ_FIRST(&file->owners[family_of(now)]);
        for (; owner; owner = TAILQ_NEXT(owner, of_file)) {
            if (!blocker_of(owner, now))
                continue;
            if (same_owner(&owner->first, claim))
                return true;
            end = see_waits(locks, owner, end);
        }
        if (!first)
            return false;
        now = &first->claim;
        file = first->file;
        first = first->next_seen;
        end = first ? end : &first;
    }
}

/* --- public --- */

/* Releases an flock(2) lock that is to change between shared and exclusive. True: the owner already has the lock as
 * claimed. */
static bool flock_has(struct locks *locks, const struct lock_file *file, const struct lock_claim *claim)
{
    struct lock_owner *owner = claim->kind == LOCK_FLOCK ? owner_find(file, claim) : NULL;
    if (!owner)
        return false;
    struct lock *old = RB_ROOT(&owner->locks);
    if (old->claim.shared == claim->shared)
        return true;
    lock_end(locks, owner, old);
    owner_free_if_idle(owner);
    return false;
}

static void enqueue(struct locks *locks, struct lock_file *file, const struct lock_claim *claim, struct lock_wait *wait)
{
    wait->claim = *claim;
    wait->file = file;
    wait->seen = 0;
    TAILQ_INSERT_TAIL(&file->waits[family_of(claim)], wait, of_file);
    LIST_INSERT_HEAD(&claim->locker->waits, wait, of_locker);
    locks->waiting++;
}

int locks_take(struct locks *locks, uint64_t node, const struct lock_claim *claim, struct lock_wait *wait)
{
    struct lock_file *file = file_get(locks, node);
    int rc = 0;
    if (!file)
        return -ENOMEM;
    bool behind = wait && held_back(file, claim, NULL);
    if (flock_has(locks, file, claim))
        return 0;
    bool blocked = blocker(file, claim);
    if (blocked && !wait)
        rc = -EAGAIN;
    else if (blocked && deadlocks(locks, file, claim))
        rc = -EDEADLK;
    else if (blocked || behind)
        rc = 1;
    else
        rc = apply(locks, file, claim, false);
    serve(locks, file, family_of(claim));
    if (rc == 1)
        enqueue(locks, file, claim, wait);
    file_free_if_idle(locks, file);
    return rc;
}

int locks_give(struct locks *locks, uint64_t node, const struct lock_claim *claim)
{
    struct lock_file *file = file_find(locks, node);
    int rc = file ? apply(locks, file, claim, true) : 0;
    if (!file || rc < 0)
        return rc;
    serve(locks, file, family_of(claim));
    file_free_if_idle(locks, file);
    return 0;
}

void locks_leave(struct locks *locks, struct lock_wait *wait)
{
    struct lock_file *file = wait->file;
    wait_end(locks, wait);
    serve(locks, file, family_of(&wait->claim)); /* the withdrawn request may have held others back */
    file_free_if_idle(locks, file);
}

static void owner_end(struct locks *locks, struct lock_owner *owner)
{
    while (!RB_EMPTY(&owner->locks))
        lock_end(locks, owner, RB_ROOT(&owner->locks));
    owner_free_if_idle(owner);
}

void locks_end(struct locks *locks, struct locker *locker)
{
    CHECK(LIST_EMPTY(&locker->waits));
    while (locker->count)
        locks_end_on(locks, locker_any_node(locker), locker);
}

/* `locker` NULL: the locks of all sessions. */
static void end_owners(struct locks *locks, struct lock_file *file, const struct locker *locker)
{
    for (int family = 0; family < FAMILIES; family++) {
        for (struct lock_owner *owner = TAILQ_FIRST(&file->owners[family]), *next; owner; owner = next) {
            next = TAILQ_NEXT(owner, of_file);
            if (!locker || owner->first.locker == locker)
                owner_end(locks, owner);
        }
        serve(locks, file, family);
    }
    file_free_if_idle(locks, file);
}

void locks_end_on(struct locks *locks, uint64_t node, const struct locker *locker)
{
    struct lock_file *file = file_find(locks, node);
    if (file)
        end_owners(locks, file, locker);
}

void locks_end_node(struct locks *locks, uint64_t node)
{
    struct lock_file *file = file_find(locks, node);
    if (!file)
        return;
    CHECK(TAILQ_EMPTY(&file->waits[FAMILY_FLOCK]) && TAILQ_EMPTY(&file->waits[FAMILY_RECORD]));
    end_owners(locks, file, NULL);
}

struct move {
    const struct locker *from;
    struct locks *target;
    struct locker *to;
    int rc;
};

static bool copy_lock(void *user, uint64_t node, const struct lock_claim *claim, bool waits)
{
    struct move *move = user;
    struct lock_claim copy = *claim;
    copy.locker = move->to;
    if (!waits && claim->locker == move->from)
        move->rc = locks_take(move->target, node, &copy, NULL);
    return move->rc == 0;
}

void locks_move(struct locks *locks, uint64_t node, const struct locker *from, struct locks *target, struct locker *to)
{
    struct move move = {from, target, to, 0};
    locks_each(locks, node, copy_lock, &move);
    if (move.rc < 0)
        locks_end_on(target, node, to);
    locks_end_on(locks, node, from);
}

uint64_t locker_any_node(const struct locker *locker)
{
    const struct lock_owner *owner = LIST_FIRST(&locker->owners);
    return owner ? owner->file->node : 0;
}

bool locks_held_by(const struct locks *locks, uint64_t node, const struct locker *locker)
{
    const struct lock_file *file = locker->count ? file_find(locks, node) : NULL;
    const struct lock_owner *owner;
    for (int family = 0; file && family < FAMILIES; family++)
        TAILQ_FOREACH(owner, &file->owners[family], of_file)
            if (owner->first.locker == locker)
                return true;
    return false;
}

void locker_each_node(const struct locker *locker, void (*on_node)(void *user, uint64_t node), void *user)
{
    const struct lock_owner *owner;
    const struct lock_wait *wait;
    LIST_FOREACH(owner, &locker->owners, of_locker)
        on_node(user, owner->file->node);
    LIST_FOREACH(wait, &locker->waits, of_locker)
        on_node(user, wait->file->node);
}

bool locks_has_own(const struct locks *locks, uint64_t node, const struct lock_claim *claim)
{
    const struct lock_file *file = file_find(locks, node);
    struct lock_owner *owner = file ? owner_find(file, claim) : NULL;
    const struct lock *lock = owner ? first_from(owner, claim->start) : NULL;
    return lock && lock->claim.start <= claim->last;
}

const struct lock_claim *locks_test(const struct locks *locks, uint64_t node, const struct lock_claim *claim)
{
    const struct lock_file *file = file_find(locks, node);
    return file ? blocker(file, claim) : NULL;
}

static bool each_of_file(const struct lock_file *file, enum family family,
                         bool (*on_lock)(void *user, uint64_t node, const struct lock_claim *claim, bool waits),
                         void *user)
{
    struct lock_owner *owner = TAILQ_FIRST(&file->owners[family]);
    const struct lock_wait *wait = TAILQ_FIRST(&file->waits[family]);
    for (; owner; owner = TAILQ_NEXT(owner, of_file))
        for (struct lock *lock = first_from(owner, 0); lock; lock = next_of_owner(lock))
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
