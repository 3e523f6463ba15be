/* Decides how long a lock request waits for this host's turn at a mapped file (kvcore/locks/locks.h). Does no I/O.
 *
 *   CHECK ── EBUSY ──> WAIT ── the wait's end ──> JOIN ── EBUSY, and no time is left ──> ENOLCK
 *                       ^                          │
 *                       └───────── EBUSY ──────────┘
 *
 * Even F_SETLK waits, because programs expect a conflicting lock to end soon: SQLite gives up after 10 seconds, in
 * which it tries 100 times and reopens the file. The limit therefore applies to a process's successive attempts
 * together, also if they are for several files. Once it has passed, a further file gets only a brief wait.
 *
 * While another host waits, the store also holds back new processes of the host that has the turn, so that jobs which
 * overlap do not keep it for ever. Such a process waits only briefly, because the lock's holder may be its parent.
 * It does not wait at all beside a service, which is a process that has outlasted such a wait or LOCK_TURNS_JOB_MS.
 *
 * A process that has just waited without success starts with JOIN. If it has met a lock of its own host, it concludes
 * that the shared memory is in use and valid. That is true only until the turn passes on, so it must not queue again.
 */
#ifndef KV_FSD_LOCKS_LOCK_TURNS_H
#define KV_FSD_LOCKS_LOCK_TURNS_H

#include "kvcore/rpc/request.h"

enum {
    LOCK_TURNS_WAIT_MS = 60000,
    LOCK_TURNS_JOIN_MS = 2000,  /* how long a new process waits while this host has the turn */
    LOCK_TURNS_JOB_MS = 10000,  /* a process that has had its locks for longer is not expected to end soon */
    LOCK_TURNS_RETRY_MS = 2000, /* an attempt that follows a failure within this time continues its wait */
    LOCK_TURNS_QUIET_MS = 2000, /* shorter waits are not logged */
    LOCK_TURNS_LOG_MS = 10000,  /* the least time between two of the mount's messages about waits */
    LOCK_TURNS_FAILURES = 256,  /* a process whose failure has been overwritten waits again */
};

/* A process's wait for one file. A zeroed struct has not started. */
struct turn_wait {
    int64_t end_ms;
    bool is_interrupted; /* a signal has ended the wait early, which concerns only this file */
    bool has_logged_wait, has_logged_failure;
};

/* A request in the state WAIT. */
struct turn_attempt {
    int64_t end_ms;
    bool is_withdrawn;
    bool awaits_database;          /* another host may be creating a database (kvcore/locks/wal_index.h) */
    char reason[ERROR_TEXT_BYTES]; /* from the store's EBUSY, which names the holder */
};

struct turn_failure {
    uint64_t id, process;
    int64_t failed_ms;
    struct turn_wait wait;
};

/* A zeroed struct has no failures. */
struct lock_turns {
    struct turn_failure failures[LOCK_TURNS_FAILURES];
    int64_t failures_end_ms; /* from then on, all failures are too old to count */
    int64_t next_log_ms;
    int64_t next_mark_warning_ms; /* when a file that cannot be marked may be logged again */
};

/* Returns whether the process has just waited for the file without getting a lock. */
bool lock_turns_has_waited(const struct lock_turns *turns, const struct kv_request *lock, int64_t now_ms);
/* Call this when the store has replied EBUSY. Starts `wait` if necessary, and returns the time at which the request
 * must stop waiting. That is `now_ms` or earlier if the time is up. */
int64_t lock_turns_plan_wait(const struct lock_turns *turns, const struct kv_request *lock, bool host_has_locks,
                             int64_t now_ms, struct turn_wait *wait);
/* Call this when a request fails whose wait has started. */
void lock_turns_record_failure(struct lock_turns *turns, const struct kv_request *lock, const struct turn_wait *wait,
                               int64_t now_ms);
/* Call this for every grant, so that the process's next wait gets a new limit. */
void lock_turns_record_grant(struct lock_turns *turns, const struct kv_request *lock, int64_t now_ms);
/* Call this periodically during a wait. Returns whether to log it now. */
bool lock_turns_should_log(struct lock_turns *turns, struct turn_wait *wait, int64_t now_ms);

#endif
