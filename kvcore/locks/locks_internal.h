/* The structures of a lock table, shared by locks.c (held locks) and locks_queue.c (waiting requests).
 *
 *   file ──> family ──> interval trees of the shared and the exclusive locks, and of the waiting requests
 *              └──────> owners, in order of arrival ──> the owner's locks, which never overlap
 *   session ──> account ──> its owners, by file; the number of locks of each process
 */
#ifndef KV_LOCKS_LOCKS_INTERNAL_H
#define KV_LOCKS_LOCKS_INTERNAL_H

#include "kvcore/locks/locks.h"

#include <uv/tree.h> /* the red-black trees of BSD, of which glibc has none */

enum family { FAMILY_FLOCK, FAMILY_RECORD, FAMILIES };

struct lock {
    struct interval range; /* first; its rank is the owner's */
    struct lock_claim claim;
    struct lock_owner *owner;
    struct lock_process *process;
    struct lock_wait *blocked; /* heap of the requests that wait for this lock */
    RB_ENTRY(lock) of_owner;
};

/* An owner of locks of one family on a file. */
struct lock_owner {
    uint64_t node, number;
    enum family family;
    uint64_t rank;   /* order of arrival */
    uint64_t search; /* the last deadlock search that has visited it */
    struct lock_account *account;
    struct lock_file *file;
    RB_HEAD(lock_tree, lock) locks; /* ordered by their last byte, which suits the search */
    TAILQ_ENTRY(lock_owner) of_file;
    RB_ENTRY(lock_owner) of_account;
};

/* The locks of one session. It is separate from struct locker, so that it can outlive the session. */
struct lock_account {
    struct locker *locker; /* NULL: the locks are abandoned */
    RB_HEAD(owner_tree, lock_owner) owners;
    RB_HEAD(process_tree, lock_process) processes;
    LIST_ENTRY(lock_account) abandoned;
};

/* The locks of one family on a file. The trees are indexed by lock_claim.shared. */
struct lock_family {
    struct interval *held[2], *waiting[2];
    TAILQ_HEAD(, lock_owner) owners;
    TAILQ_HEAD(, lock_wait) waits;
    struct lock_wait *woken;          /* heap of the requests that have to be checked again, ... */
    uint64_t woken_start, woken_last; /* ... each of which overlaps this range */
};

struct lock_file {
    uint64_t node; /* the key of the search tree, so it comes first */
    LIST_ENTRY(lock_file) list;
    bool is_changed; /* it is in locks->changed */
    SLIST_ENTRY(lock_file) changed;
    struct lock_family families[FAMILIES];
};

static inline enum family family_of(const struct lock_claim *claim)
{
    return claim->kind == LOCK_FLOCK ? FAMILY_FLOCK : FAMILY_RECORD;
}

static inline bool is_owner_of(const struct lock_owner *owner, const struct lock_claim *claim)
{
    return owner->number == claim->owner && owner->account->locker == claim->locker;
}

/* --- locks.c --- */

/* Searches the locks of other owners that conflict with the claim. Sets the query's range and skipped rank. */
struct lock *locks_find_conflict(const struct lock_file *file, const struct lock_claim *claim,
                                 struct interval_query *query);
/* Does the requesting process hold any lock in its session? */
bool locks_process_has_any(const struct lock_claim *claim);
/* Adds a lock that conflicts with nothing. -ENOLCK, -ENOMEM. */
int locks_add(struct locks *locks, struct lock_file *file, const struct lock_claim *claim, struct lock **ret_lock);
/* Notes that the file may have woken requests, or may have become idle. */
void locks_mark_changed(struct locks *locks, struct lock_file *file);
/* Serves the woken requests and frees the idle files. Every public function that changes the table ends with it. */
void locks_finish_change(struct locks *locks);

/* --- locks_queue.c --- */

/* Any lock that conflicts with the claim, or NULL. */
struct lock *lock_queue_find_blocker(struct locks *locks, const struct lock_file *file, const struct lock_claim *claim);
/* The request that the claim must queue behind, among those with a lower rank (0: among all). NULL: there is none. */
struct lock_wait *lock_queue_find_earlier(struct locks *locks, const struct lock_file *file,
                                          const struct lock_claim *claim, uint64_t rank);
/* Would the claim, if it waited, wait for its own owner in the end? */
bool lock_queue_would_deadlock(struct locks *locks, const struct lock_file *file, const struct lock_claim *claim);

/* Adds a request at the end of the queue. lock_queue_block must follow. */
void lock_queue_add(struct locks *locks, struct lock_file *file, const struct lock_claim *claim,
                    struct lock_wait *wait);
/* Makes the request wait for a lock or an earlier request that blocks it. False: nothing does. */
bool lock_queue_block(struct locks *locks, struct lock_wait *wait);
void lock_queue_remove(struct locks *locks, struct lock_wait *wait);

/* Wakes the requests that wait for a lock, which is about to change or end. */
void lock_queue_wake_blocked(struct locks *locks, struct lock *lock);
/* Wakes the requests of a process (0: of all) that queue behind others, since the process now holds a lock. */
void lock_queue_wake_process(struct locks *locks, struct locker *locker, uint32_t pid);
/* Grants the woken requests of a family in their order, or blocks them again. */
void lock_queue_serve(struct locks *locks, struct lock_family *family);

#endif
