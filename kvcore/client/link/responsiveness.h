/* Detects an unresponsive primary. No I/O: primary_conn.c sends the pings and polls the other members.
 *
 *    responsive ── no message for interval_ms ──> pinged ── no message for interval_ms ──> suspect
 *        ^                                          │                                        │
 *        └──────────────── any message ─────────────┴────────────────────────────────────────┘
 *
 * A primary that is stopped, or whose host is down, closes no connection, so the client checks the primary while
 * requests are outstanding. While the primary is suspect, the client polls the other members, and keeps the connection
 * open until one of them is the primary. A primary without its lease stays suspect even if it replies.
 *
 * Writes at a new primary wait for clients that hold leases, so such a client pings even when idle. Rejected: a
 * long-polling request at each replica, which saves the pings but needs a connection to every member.
 */
#ifndef KV_CLIENT_LINK_RESPONSIVENESS_H
#define KV_CLIENT_LINK_RESPONSIVENESS_H

#include "kvcore/client/link/stall.h"

enum {
    PING_AFTER_MS = 250,
    PING_AFTER_SENTINEL_MS = 100, /* shorter, so that the primary is suspect before a failover completes */
};

struct responsiveness {
    int64_t interval_ms;  /* PING_AFTER_MS, or PING_AFTER_SENTINEL_MS with sentinels */
    int64_t check_due_ms; /* when to call responsiveness_check; 0 if no reply is expected */
    bool has_received;    /* a message has arrived since the last check; set by the caller */
    bool pinged, is_suspect;
    struct stall stall;
};

/* The state of the connection at the time of a check. */
struct responsiveness_input {
    bool is_waiting;      /* a reply is outstanding */
    bool is_transferring; /* bytes of a large message are moving */
    bool holds_leases;    /* the client holds leases */
    bool lacks_lease;     /* the primary has reported that it lacks its own lease */
};

struct responsiveness_actions {
    bool ping;
    bool start_polling, stop_polling; /* of the other members */
};

/* Starts the checks, with the primary regarded as responsive. */
void responsiveness_start(struct responsiveness *state, int64_t now_ms);

/* Runs the check that is due, and schedules the next one if a reply is still expected. */
struct responsiveness_actions responsiveness_check(struct responsiveness *state,
                                                   const struct responsiveness_input *input, int64_t now_ms);

/* Records that a suspect primary is responsive again. Returns whether to stop polling the other members. */
bool responsiveness_clear_suspect(struct responsiveness *state, bool lacks_lease);

/* Returns whether a ping has been sent and no message has arrived since the last check. */
static inline bool responsiveness_awaits_ping(const struct responsiveness *state)
{
    return state->pinged && !state->has_received;
}

#endif
