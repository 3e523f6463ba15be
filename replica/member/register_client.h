/* A member's client of the sentinels' register, which holds the shard's roster. Pure: each function takes an event and
 * the time, and says which sentinels to call. Every call gets exactly one register_client_reply.
 *
 * A READ goes to all sentinels in parallel: reads do not conflict, and they show which sentinels respond. A
 * COMPARE-AND-SWAP goes to the sentinel that replied first, and only after HEDGE_MS to the next one as well, because
 * two concurrent proposers delay each other.
 *
 * SHRINKING THE IN-SYNC SET TO ONE. A primary that hears no replica may itself be partitioned, and still reach the
 * sentinel on its own host. Alone in sync it would serve no client, and no replica could replace it. So it first waits
 * for replies from a majority of the sentinels, for at most ALONE_MS, which gives them time to fail it over. A delay is
 * always safe.
 *
 * No compare-and-swap is sent before a read has shown this shard: the register may hold another shard, with the version
 * that the compare-and-swap expects.
 */
#ifndef KV_REPLICA_MEMBER_REGISTER_CLIENT_H
#define KV_REPLICA_MEMBER_REGISTER_CLIENT_H

#include "kvcore/base/limits.h"
#include "kvcore/topology/membership.h"

enum { REGISTER_TIMEOUT_MS = 1500 }; /* of a call; a sentinel times out sooner, and replies with the reason */

/* A time of 0 means never. */
struct register_client {
    struct {
        bool reads, swaps;      /* that call is in flight */
        int64_t reply_ms;       /* its last reply that showed this shard */
    } sentinels[SENTINELS_MAX]; /* in the order of the roster's home */
    uint32_t preferred;         /* gets the next compare-and-swap */
    uint32_t swap_at;           /* got the last one */
    uint64_t swap_version;
    int64_t swap_ms, read_ms;
    uint64_t alone_version;       /* would leave this node alone in sync ... */
    int64_t alone_ms;             /* ... and was first proposed at this time */
    int64_t request_ms;           /* the first call since the last reply */
    int64_t reply_ms;             /* the last reply that showed this shard */
    int64_t probed_ms;            /* the last status request from a sentinel; the owner sets it */
    char error[ERROR_TEXT_BYTES]; /* the last error that a sentinel reported; "": none */
    int64_t error_ms;
};

/* Bit i stands for the sentinel roster->home.sentinels.addresses[i]. */
struct register_actions {
    uint32_t reads, swaps;
};

/* The outcome of one call. */
struct register_reply {
    uint32_t sentinel;
    bool is_swap;
    const struct membership *membership; /* the register's value; NULL: the call failed */
    const char *error; /* of a failed call: the sentinel's message; NULL: the sentinel did not respond */
};

/* The roster has another home, or none. Calls in flight still report. */
void register_client_reset(struct register_client *client);

/* In all of these, `own` is the member's current roster. */

/* Reads from every sentinel that has no read in flight. */
void register_client_read(struct register_client *client, const struct membership *own, int64_t now_ms,
                          struct register_actions *actions);
/* Reads if a periodic read is due. `is_active`: the member serves, or is connected to its primary. */
void register_client_tick(struct register_client *client, const struct membership *own, bool is_active, int64_t now_ms,
                          struct register_actions *actions);
/* Proposes `version`, or defers that. The owner repeats the call until its roster has changed. `leaves_alone`: the
 * proposal shrinks a primary's in-sync set to one. */
void register_client_swap(struct register_client *client, const struct membership *own, uint64_t version,
                          bool leaves_alone, int64_t now_ms, struct register_actions *actions);
/* Returns true if reply->roster is a roster of this shard, which the member is to adopt. */
bool register_client_reply(struct register_client *client, const struct membership *own,
                           const struct register_reply *reply, int64_t now_ms);

/* Has a majority replied since the version that leaves this node alone was first proposed? */
bool register_client_has_majority(const struct register_client *client, const struct membership *own);
/* Have all calls gone without a valid reply for a while? */
bool register_client_is_unreachable(const struct register_client *client, int64_t now_ms);
/* Tells the operator why the shard is waiting for its sentinels. */
void register_client_explain(const struct register_client *client, const struct membership *own, int64_t now_ms,
                             char ret_text[ERROR_TEXT_BYTES]);

#endif
