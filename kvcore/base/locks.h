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
 */
#ifndef KV_BASE_LOCKS_H
#define KV_BASE_LOCKS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

enum lock_kind { LOCK_FLOCK, LOCK_POSIX, LOCK_OFD };

struct lock_file;

/* The locks of one session. Zeroed: none. */
struct locker {
    LIST_HEAD(, lock_owner) owners;
    LIST_HEAD(, lock_wait) waits;
    size_t count; /* locks held */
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
    struct lock_file *file;
    /* 0: the lock is granted. -ENOLCK, -ENOMEM: no room for the lock any more. Must not call functions of this file. */
    void (*on_granted)(struct lock_wait *wait, int error);
    TAILQ_ENTRY(lock_wait) of_file;
    LIST_ENTRY(lock_wait) of_locker;
    struct lock_wait *next_seen; /* link in the list of a search for deadlocks, and that search's number */
    uint64_t seen;
};

struct locks {
    void *tree; /* tsearch(3): files with locks or waiting requests, by node */
    LIST_HEAD(, lock_file) files;
    size_t held, waiting;
    uint64_t searches;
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

/* Withdraws a waiting request. */
void locks_leave(struct locks *locks, struct lock_wait *wait);

/* Ends all locks of a session, which may grant those that others wait for. The session must have no waiting request. */
void locks_end(struct locks *locks, struct locker *locker);

/* Ends the session's locks on one node. */
void locks_end_on(struct locks *locks, uint64_t node, const struct locker *locker);

/* Moves the locks of `from` on a node into another table, where they belong to `to`. If that fails for any of them, by
 * a conflict or for lack of room, `to` is left without locks on the node. */
void locks_move(struct locks *locks, uint64_t node, const struct locker *from, struct locks *target, struct locker *to);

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

/* The first lock that conflicts with the claim, or NULL. */
const struct lock_claim *locks_test(const struct locks *locks, uint64_t node, const struct lock_claim *claim);

/* Calls on_lock for each lock (waits: false) and each waiting request (true), file by file, until on_lock returns
 * false. `only`: the one node to report, 0 for all. */
void locks_each(const struct locks *locks, uint64_t only,
                bool (*on_lock)(void *user, uint64_t node, const struct lock_claim *claim, bool waits), void *user);

#endif
