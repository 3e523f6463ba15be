/* File locks as in flock(2) and fcntl(2), across hosts. Pure. A store has one table of locks for its sessions; a mount
 * has one for the locks of its own programs.
 *
 * FAMILIES. Two families of locks ignore each other: FLOCK locks whole files, RECORD locks ranges of bytes. A lock
 * belongs to an owner, a number within a session. Record locks of one owner never overlap: they split, merge and change
 * between shared and exclusive as fcntl(2) says. An flock(2) lock that changes between shared and exclusive is released
 * first, as flock(2) says, so two readers that both want to write do not wait for each other.
 *
 * QUEUE. Requests for a file's locks are served in the order of arrival. A request also waits behind earlier waiting
 * ones that conflict with it, so a stream of readers cannot keep a writer out for ever. An owner that holds a lock on
 * any file does not have to wait behind them, since they may be waiting for that very lock: so the queue adds no
 * deadlocks to those of the system calls.
 *
 * DEADLOCKS between POSIX locks are detected when a request is about to wait (-EDEADLK), across sessions and files. As
 * on Linux, deadlocks of the other kinds are not detected.
 *
 * Locks belong to the node, not to its name, and end with their session. They are not in the log.
 *
 * COST. Taking or releasing a lock is logarithmic in the number of locks and requests, for each lock or request that it
 * changes or wakes. A search for deadlocks visits each lock and request at most once.
 */
#ifndef KV_LOCKS_LOCKS_H
#define KV_LOCKS_LOCKS_H

#include "kvcore/locks/interval_tree.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

enum lock_kind { LOCK_FLOCK, LOCK_POSIX, LOCK_OFD };

struct lock_account;
struct lock_file;

/* The locks of one session in one table. Zeroed: none. */
struct locker {
    size_t count; /* locks held */
    /* The fields below are private. */
    struct lock_account *account;  /* NULL: it holds no lock */
    struct interval *waits;        /* its waiting requests, by owner */
    LIST_HEAD(, lock_wait) queued; /* those that were last seen to queue behind another request */
};

/* A lock that is requested or held. */
struct lock_claim {
    struct locker *locker;
    uint64_t owner;
    uint64_t start, last; /* both inclusive; `last` UINT64_MAX: to the end of the file. FLOCK: always the whole file */
    enum lock_kind kind;
    bool shared;
    uint32_t pid; /* the process that asked, to show to others */
};

/* A request that waits for its lock. Embedded by the caller, who keeps it until on_granted or locks_leave. */
struct lock_wait {
    struct lock_claim claim;
    /* 0: the lock is granted. -ENOLCK, -ENOMEM: no room for the lock any more. Must not call functions of this file. */
    void (*on_granted)(struct lock_wait *wait, int error);
    /* The fields below are private. */
    struct lock_file *file; /* NULL: it no longer waits */
    struct interval range, of_locker;
    TAILQ_ENTRY(lock_wait) of_file;
    struct lock_wait *left, *right, **parent_link; /* in the heap of its blocker (locks_queue.c) */
    struct lock_wait *blocked;                     /* heap of the requests that queue behind this one */
    bool is_queued;
    LIST_ENTRY(lock_wait) queued;
    struct lock_wait *next_unvisited; /* in a search for deadlocks */
};

struct locks {
    void *tree; /* tsearch(3): files with locks or waiting requests, by node */
    LIST_HEAD(, lock_file) files;
    size_t held, waiting;
    SLIST_HEAD(, lock_file) changed;
    LIST_HEAD(, lock_account) abandoned;
    uint64_t arrivals, searches;
    uint64_t steps; /* locks and requests visited so far, for tests */
};

void locks_init(struct locks *locks);
/* All locks must have ended. */
void locks_close(struct locks *locks);

/* Requests a lock. 0: granted. -EAGAIN: another owner's lock conflicts and `wait` is NULL. 1: the request waits; the
 * table uses `wait`, of which the caller fills only on_granted, until that fires. -EDEADLK, -ENOLCK (more than
 * LOCKS_MAX), -ENOMEM. */
int locks_take(struct locks *locks, uint64_t node, const struct lock_claim *claim, struct lock_wait *wait);

/* Releases the owner's locks of this family in the range. -ENOLCK, -ENOMEM: if one lock would become two. */
int locks_give(struct locks *locks, uint64_t node, const struct lock_claim *claim);

/* The same for the first `max` locks in the range. 1: more remain. */
int locks_give_part(struct locks *locks, uint64_t node, const struct lock_claim *claim, size_t max);

/* Withdraws a waiting request, unless locks_withdraw_all has done so. */
void locks_leave(struct locks *locks, struct lock_wait *wait);

/* Withdraws all waiting requests of a session at once, so that none of them is granted because another has left. */
void locks_withdraw_all(struct locks *locks, struct locker *locker);

/* Ends all locks of a session, which may grant those that others wait for. The session must have no waiting request. */
void locks_end(struct locks *locks, struct locker *locker);

/* The same, but ends at most `max` locks now. The others are ABANDONED: they belong to no session and are not listed,
 * but conflict with other locks until locks_sweep ends them. */
void locks_abandon(struct locks *locks, struct locker *locker, size_t max);

/* Ends up to `max` abandoned locks. */
void locks_sweep(struct locks *locks, size_t max);
static inline bool locks_has_abandoned(const struct locks *locks) { return !LIST_EMPTY(&locks->abandoned); }

/* Ends the session's locks on one node. `locker` NULL: the abandoned ones. */
void locks_end_on(struct locks *locks, uint64_t node, const struct locker *locker);

/* Ends up to `max` of the session's locks on one node, and returns how many. */
size_t locks_end_part(struct locks *locks, uint64_t node, const struct locker *locker, size_t max);

/* Moves up to `max` locks of `from` on a node into another table, where they belong to `to`. If that fails for any of
 * them, by a conflict or for lack of room, `to` is left without locks on the node. Returns how many `from` has lost. */
size_t locks_move(struct locks *locks, uint64_t node, const struct locker *from, struct locks *target,
                  struct locker *to, size_t max);

/* A node on which the session holds a lock. 0: there is none. */
uint64_t locker_any_node(const struct locker *locker);

/* Does the session hold any lock on this node? */
bool locks_held_by(const struct locks *locks, uint64_t node, const struct locker *locker);

/* Ends all locks on a node, for which no request may wait. */
void locks_end_node(struct locks *locks, uint64_t node);

/* Calls on_node for each node on which the session has a lock or waits for one, at least once. */
void locker_each_node(const struct locker *locker, void (*on_node)(void *user, uint64_t node), void *user);

/* Does this node have any lock or waiting request? */
bool locks_has(const struct locks *locks, uint64_t node);

/* Does the claim's owner hold a lock on any part of its range? */
bool locks_has_own(const struct locks *locks, uint64_t node, const struct lock_claim *claim);

/* The first lock that conflicts with the claim, or NULL. Its `locker` is NULL if it is abandoned. A claim whose
 * `locker` is NULL conflicts with the locks of every owner. */
const struct lock_claim *locks_test(const struct locks *locks, uint64_t node, const struct lock_claim *claim);

/* Calls on_lock for each lock (waits: false) and each waiting request (true), file by file, until on_lock returns
 * false. `only`: the one node to report, 0 for all. */
void locks_each(const struct locks *locks, uint64_t only,
                bool (*on_lock)(void *user, uint64_t node, const struct lock_claim *claim, bool waits), void *user);

#endif
