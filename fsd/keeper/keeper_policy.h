/* Decides the keeper's next action from the states of its peers and the time. Does no I/O.
 *
 *   CONNECTED -> WAITING -> CHECKING -> ACCEPTED -> STARTING -> SERVING -> EXITING -> FREE       a daemon
 *       |           '---------(the first daemon)-------^
 *       '------> QUEUED -> REQUESTING -> FREE                                                    kvfs --restart
 *
 * At most one peer is CHECKING or ACCEPTED (the candidate), and at most one is STARTING or SERVING (the daemon).
 */
#ifndef KV_FSD_KEEPER_KEEPER_POLICY_H
#define KV_FSD_KEEPER_KEEPER_POLICY_H

#include <stdint.h>
#include <sys/types.h>

enum { KEEPER_PEERS_MAX = 32 };

enum keeper_peer_state {
    PEER_FREE = 1 << 0,
    PEER_CONNECTED = 1 << 1,
    PEER_WAITING = 1 << 2,
    PEER_CHECKING = 1 << 3,
    PEER_ACCEPTED = 1 << 4,
    PEER_STARTING = 1 << 5,
    PEER_SERVING = 1 << 6,
    PEER_EXITING = 1 << 7, /* the loop's thread has ended, but other threads may wait for requests */
    PEER_QUEUED = 1 << 8,
    PEER_REQUESTING = 1 << 9,
    PEER_CANDIDATE = PEER_CHECKING | PEER_ACCEPTED,
    PEER_DAEMON = PEER_STARTING | PEER_SERVING,
};

struct keeper_peer {
    enum keeper_peer_state state;
    int fd;
    pid_t pid; /* of a child that has not been reaped, otherwise 0 */
    bool is_child;
    bool needs_exit;     /* see KEEPER_NEEDS_EXIT */
    bool exits_unaided;  /* see KEEPER_EXITING */
    int64_t deadline_ms; /* for leaving the state; 0 for none */
};

struct keeper_policy {
    struct keeper_peer peers[KEEPER_PEERS_MAX];
    bool is_outside; /* kvfs --keeper, which starts no daemons */
    bool has_mount;
    bool is_ending; /* no further daemon may start */
    int64_t last_fault_ms, fault_delay_ms;
    uint64_t failed_starts; /* since a daemon last served */
    int64_t next_start_ms;
    int64_t unblock_ms; /* timeo after the last daemon has stopped serving; otherwise 0 */
};

enum keeper_action {
    KEEPER_DO_WAIT,
    KEEPER_DO_FAIL_REQUESTS, /* and wait */
    KEEPER_DO_UNBLOCK,       /* see keeper_mount_unblock_callers; then wait */
    KEEPER_DO_DROP,          /* the peer has timed out, or the mount ends */
    KEEPER_DO_OFFER,
    KEEPER_DO_START,
    KEEPER_DO_SPAWN, /* for the peer's `kvfs --restart`, or without a peer after a crash */
    KEEPER_DO_EXIT,
};

/* Returns the first peer in one of the states, or NULL. */
struct keeper_peer *keeper_policy_find(struct keeper_policy *policy, unsigned states);

enum keeper_action keeper_policy_next(struct keeper_policy *policy, int64_t now_ms, struct keeper_peer **ret_peer);

/* Call this after a crash. Delays the next start if crashes follow each other closely. */
void keeper_policy_on_fault(struct keeper_policy *policy, int64_t now_ms);
/* Call this when a start has failed while no daemon serves. Delays the next start, and never ends the mount. */
void keeper_policy_on_failed_start(struct keeper_policy *policy, int64_t now_ms);

/* Returns the earliest deadline after now_ms, or INT64_MAX. */
int64_t keeper_policy_deadline_ms(const struct keeper_policy *policy, int64_t now_ms);

#endif
