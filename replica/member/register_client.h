/* The client with which a shard member reads and updates its shard's register: the compare-and-swap record in which the
 * sentinels keep the shard's membership. No I/O: each function takes an event and the time, and returns which sentinels
 * to call. Every call gets exactly one register_client_reply.
 *
 * A read goes to all sentinels in parallel: reads do not conflict, and they show which sentinels respond. A
 * compare-and-swap goes to the sentinel that replied first, and only after HEDGE_MS to the next one as well, because
 * two concurrent proposers delay each other.
 *
 * Shrinking the in-sync set to one: a primary that reaches no replica may itself be partitioned, and still reach the
 * sentinel on its own host. Alone in sync, it would serve no client, and no replica could replace it. So it first waits
 * for replies from a majority of the sentinels, for at most SHRINK_WAIT_MS, which gives them time to fail it over. A
 * delay is always safe.
 *
 * No compare-and-swap is sent before a read has returned this shard, because the register may hold another shard with
 * the version that the compare-and-swap expects.
 */
#ifndef KV_REPLICA_MEMBER_REGISTER_CLIENT_H
#define KV_REPLICA_MEMBER_REGISTER_CLIENT_H

#include "kvcore/base/limits.h"
#include "kvcore/topology/membership.h"

enum { REGISTER_TIMEOUT_MS = 1500 }; /* timeout of a call; a sentinel times out sooner, and replies with the reason */

/* A time of 0 means never. */
struct register_client {
    struct {
        bool reads, swaps;      /* whether a call of that kind is in flight */
        int64_t reply_ms;       /* time of its last reply that contained this shard */
    } sentinels[SENTINELS_MAX]; /* in the order of the sentinel group */
    uint32_t preferred;         /* the sentinel that gets the next compare-and-swap */
    uint32_t swap_at;           /* the sentinel that got the last compare-and-swap */
    uint64_t swap_version;
    int64_t first_swap_ms; /* when swap_version was first sent */
    int64_t swap_ms, read_ms;
    uint64_t shrink_version;      /* the version that would leave this node alone in sync */
    int64_t shrink_ms;            /* when shrink_version was first proposed */
    int64_t request_ms;           /* time of the first call since the last reply */
    int64_t reply_ms;             /* time of the last reply that contained this shard */
    int64_t probed_ms;            /* time of the last status request from a sentinel; set by the caller */
    char error[ERROR_TEXT_BYTES]; /* the last error that a sentinel reported, or "" */
    int64_t error_ms;
};

/* The calls to send. Bit i stands for membership->group.sentinels.addresses[i]. */
struct register_actions {
    uint32_t reads, swaps;
};

/* The outcome of one call. */
struct register_reply {
    uint32_t sentinel;
    bool is_swap;
    const struct membership *membership; /* the register's value; NULL if the call failed */
    const char *error; /* after a failure: the sentinel's message, or NULL if the sentinel did not respond */
};

/* Resets the client when the sentinel group has changed or was removed. Calls in flight must still be reported. */
void register_client_reset(struct register_client *client);

/* In the functions below, `own` is the member's current membership. */

/* Reads from every sentinel that has no read in flight. */
void register_client_read(struct register_client *client, const struct membership *own, int64_t now_ms,
                          struct register_actions *actions);
/* Reads if a periodic read is due. `is_active` is true if the member is serving or is connected to its primary. */
void register_client_tick(struct register_client *client, const struct membership *own, bool is_active, int64_t now_ms,
                          struct register_actions *actions);
/* Proposes `version`, or defers the proposal. The caller repeats the call until its membership has changed.
 * `shrinks_to_one` is true if the proposal leaves the primary alone in the in-sync set. */
void register_client_swap(struct register_client *client, const struct membership *own, uint64_t version,
                          bool shrinks_to_one, int64_t now_ms, struct register_actions *actions);
/* Records the outcome of a call. Returns true if reply->membership belongs to this shard and should be adopted. */
bool register_client_reply(struct register_client *client, const struct membership *own,
                           const struct register_reply *reply, int64_t now_ms);

/* Returns whether a majority of the sentinels has replied since shrink_version was first proposed. */
bool register_client_has_majority(const struct register_client *client, const struct membership *own);
/* Returns whether the compare-and-swap of this version is only slow: the sentinels reply to reads meanwhile. */
bool register_client_is_swapping(const struct register_client *client, uint64_t version, int64_t now_ms);
/* Returns whether calls have gone without any valid reply for a second or more. */
bool register_client_is_unreachable(const struct register_client *client, int64_t now_ms);
/* Writes a message for the operator that explains why the shard is waiting for its sentinels. */
void register_client_explain(const struct register_client *client, const struct membership *own, int64_t now_ms,
                             char ret_text[ERROR_TEXT_BYTES]);

#endif
