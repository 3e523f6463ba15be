/* The data structures of a lock table, shared by locks.c (held locks), locks_queue.c (waiting requests),
 * locks_turn.c (mapped files) and locks_invariants.c.
 *
 *   file ──> family ──> interval trees of the shared locks, the exclusive locks and the waiting requests
 *              └──────> owners, in order of arrival ──> the owner's locks, which never overlap
 *   session ──> lock set ──> the session's owners, by file, and the number of locks per process
 */
#ifndef KV_LOCKS_LOCKS_INTERNAL_H
#define KV_LOCKS_LOCKS_INTERNAL_H

#include "kvcore/locks/locks.h"

#include <uv/tree.h> /* the red-black trees of BSD, of which glibc has none */

enum family { FAMILY_FLOCK, FAMILY_RECORD, FAMILIES };

struct lock {
    struct interval range; /* must be first; has the owner's rank */
    struct lock_spec spec;
    struct lock_owner *owner;
    struct lock_process *process;
    struct lock_wait *blocked; /* heap of the requests waiting for this lock */
    RB_ENTRY(lock) of_owner;
};

/* One owner's locks of one family on one file. */
struct lock_owner {
    uint64_t inode, number;
    enum family family;
    uint64_t rank;   /* order of arrival */
    uint64_t search; /* the last deadlock search that visited this owner */
    struct lock_set *set;
    struct lock_file *file;
    RB_HEAD(lock_tree, lock) locks; /* ordered by last byte, to find the first lock that overlaps a range */
    TAILQ_ENTRY(lock_owner) of_file;
    RB_ENTRY(lock_owner) of_set;
};

/* The number of locks that one process holds in a session. */
struct lock_process {
    uint32_t pid; /* 0 for locks without a pid or merged from several processes; these count for every process */
    size_t count;
    RB_ENTRY(lock_process) of_set;
};

/* All locks of one session. This is separate from struct locker so that abandoned locks can outlive the session. */
struct lock_set {
    struct locker *locker; /* NULL if the locks are abandoned */
    RB_HEAD(owner_tree, lock_owner) owners;
    RB_HEAD(process_tree, lock_process) processes;
    LIST_ENTRY(lock_set) abandoned;
};

/* The locks of one family on a file. The trees are indexed by lock_spec.shared. */
struct lock_family {
    struct interval *held[2], *waiting[2];
    TAILQ_HEAD(, lock_owner) owners;
    TAILQ_HEAD(, lock_wait) waits;
    struct lock_wait *woken;          /* heap of the requests that must be rechecked */
    uint64_t woken_start, woken_last; /* a range that every woken request overlaps */
};

struct lock_file {
    uint64_t inode; /* must be first: the key in the tsearch tree */
    LIST_ENTRY(lock_file) list;
    bool is_changed; /* the file is in locks->changed */
    SLIST_ENTRY(lock_file) changed;
    struct lock_family families[FAMILIES];
    TAILQ_HEAD(, lock_wait) turn_waits; /* the requests with LOCK_TURN_WAIT, which are in no family's queue */
    struct lock_set *turn;              /* the session known to have the turn, while it has record locks; or NULL */
    bool is_turn_aborted;               /* until `turn` is NULL again */
};

static inline enum family family_of(const struct lock_spec *spec)
{
    return spec->kind == LOCK_FLOCK ? FAMILY_FLOCK : FAMILY_RECORD;
}

static inline bool is_owner_of(const struct lock_owner *owner, const struct lock_spec *spec)
{
    return owner->number == spec->owner && owner->set->locker == spec->locker;
}

/* --- locks.c --- */

/* Returns the owner's first lock that ends at or after `byte`, or NULL. */
struct lock *locks_first_from(struct lock_owner *owner, uint64_t byte);
/* Returns the next lock of the same owner, or NULL. */
struct lock *locks_next_of_owner(struct lock *lock);
/* Searches other owners' locks for a conflict with `spec`. Sets the query's range and skipped_rank. */
struct lock *locks_find_conflict(const struct lock_file *file, const struct lock_spec *spec,
                                 struct interval_query *query);
/* An `accept` function that leaves the matching owner that arrived first in query->user. */
bool locks_record_earlier_owner(struct interval_query *query, struct interval *range);
/* Returns one of the set's owners of record locks on the file, or NULL. `set` may be NULL. */
struct lock_owner *locks_find_record_owner(struct lock_set *set, const struct lock_file *file);
/* Returns whether the requesting process holds any lock in its session. */
bool locks_process_has_any(const struct lock_spec *spec);
/* Adds a lock that has no conflicts. Returns -ENOLCK or -ENOMEM on failure. */
int locks_add(struct locks *locks, struct lock_file *file, const struct lock_spec *spec, struct lock **ret_lock);
/* Schedules the file for locks_finish_change, because it may have woken requests or have become idle. */
void locks_mark_changed(struct locks *locks, struct lock_file *file);
/* Serves the woken requests and frees idle files. Every public function that modifies the table calls this last. */
void locks_finish_change(struct locks *locks);

/* --- locks_queue.c --- */

/* Returns any lock that conflicts with `spec`, or NULL. */
struct lock *lock_queue_find_blocker(struct locks *locks, const struct lock_file *file, const struct lock_spec *spec);
/* Returns the waiting request behind which `spec` must queue, or NULL. Considers only ranks below `rank`, unless `rank`
 * is 0. */
struct lock_wait *lock_queue_find_earlier(struct locks *locks, const struct lock_file *file,
                                          const struct lock_spec *spec, uint64_t rank);
/* Returns whether waiting for `spec` would make its owner wait, directly or indirectly, for itself. */
bool lock_queue_would_deadlock(struct locks *locks, const struct lock_file *file, const struct lock_spec *spec);

/* Appends a request to the queue. Unless it waits for the turn, the caller must then call lock_queue_block. */
void lock_queue_add(struct locks *locks, struct lock_file *file, const struct lock_spec *spec, struct lock_wait *wait);
/* Attaches the request to a lock or earlier request that blocks it. Returns false if nothing blocks it. */
bool lock_queue_block(struct locks *locks, struct lock_wait *wait);
void lock_queue_remove(struct locks *locks, struct lock_wait *wait);

/* Wakes the requests waiting for a lock that is about to be changed or released. */
void lock_queue_wake_blocked(struct locks *locks, struct lock *lock);
/* Wakes a process's requests that are queued behind others, because it now holds a lock and may bypass the queue. A pid
 * of 0 means all processes of the session. */
void lock_queue_wake_process(struct locks *locks, struct locker *locker, uint32_t pid);
/* Grants the family's woken requests in order of arrival, or blocks them again. */
void lock_queue_serve(struct locks *locks, struct lock_family *family);

/* --- locks_turn.c --- */

/* Returns an owner of the session that has the turn if the file is mapped, or NULL if the file has no record locks. */
struct lock_owner *lock_turn_find_holder(const struct lock_file *file);
bool lock_turn_is_blocked(const struct locks *locks, const struct lock_file *file, const struct lock_spec *spec);
/* Returns whether `spec` would let its client change a shared index without following its rules. */
bool lock_turn_needs_reset(const struct locks *locks, const struct lock_file *file, const struct lock_spec *spec);
/* Returns whether an exclusive lock of another session conflicts with `spec`. */
bool lock_turn_has_foreign_writer(const struct lock_file *file, const struct lock_spec *spec);
/* Call this when `owner` has been granted `spec`. */
void lock_turn_record_grant(const struct locks *locks, const struct lock_owner *owner, const struct lock_spec *spec);
/* Call this first for a request that has been refused the turn before. */
void lock_turn_record_wait(struct locks *locks, struct lock_file *file, const struct lock_spec *spec);
/* Fails the requests that locks_abort_turns describes. Returns false if `locker` has no turn at the file. */
bool lock_turn_fail_waits(struct locks *locks, struct lock_file *file, const struct locker *locker);
/* Ends the waits of the requests whose turn has come. */
void lock_turn_serve(struct locks *locks, struct lock_file *file);

#endif
