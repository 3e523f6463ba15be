/* This node's connection to its primary: asks to follow, and receives records or a whole copy.
 *
 *   up ──> follow ──> welcome: GOES_ON ──> on_fed, on_fed ...
 *                              CUTS    ──> log_cut, load again ──> follow
 *                              COPIES  ──> the snapshot beside the own store, then instead of it, load it ──> follow
 */
#ifndef KV_REPLICA_SYNC_PRIMARY_LINK_H
#define KV_REPLICA_SYNC_PRIMARY_LINK_H

#include "kvcore/base/errmsg.h"
#include "kvcore/client/link/primary_conn.h"
#include "kvcore/engine/engine.h"
#include "kvcore/engine/follow.h"
#include "kvcore/persist/recovery/copy.h"
#include "replica/sync/shard.h"
#include "replica/sync/sync_codec.h"

struct upstream;

struct upstream_events {
    /* Fills in who this node is now. */
    void (*introduce)(struct upstream *upstream, struct joining *ret_joining);
    /* The primary has welcomed this node. Returns why the node does not follow it; NULL: it does, unless the owner has
     * closed the upstream. */
    const char *(*on_welcome)(struct upstream *upstream, const struct welcome *welcome);
    /* Records, a new roster or a heartbeat. Fills the acknowledgement, but for the byte counts. */
    void (*on_fed)(struct upstream *upstream, const struct fed *fed, struct ack *ret_ack);
    /* The store was loaded anew: its log ends elsewhere. `copied`: it is a copy, and what this node has acknowledged
     * before may be missing. Called before that happens, too, with `loaded` false. */
    void (*on_reload)(struct upstream *upstream, bool loaded, bool copied);
};

enum upstream_state {
    UPSTREAM_SEEKS,   /* there is no connection, or no answer */
    UPSTREAM_COPIES,  /* a copy is on its way */
    UPSTREAM_LOADS,   /* the copy is loaded, or what is left after a cut */
    UPSTREAM_FOLLOWS, /* records come */
};

struct upstream {
    struct primary_conn uplink;
    struct engine *engine;
    const struct upstream_events *events;
    void *owner;
    enum upstream_state state;
    char why[ERROR_TEXT_BYTES]; /* why it does not follow; "": it does, or was not told yet */
    uint64_t copy_bytes, copied;
    int64_t told_ms; /* when the log said how much is there */
    bool open;       /* the uplink is */
    /* The fields below are private. */
    uint64_t received;
    struct ack ack;   /* the last */
    uint64_t to_sync; /* the primary waits until this much is synced */
    bool skipped;     /* records have come in an epoch that this node refuses */
    struct log_end cut;
    bool needs_copy; /* the log could not be cut there */
    struct copy_target *copy;
    unsigned silent_ticks; /* since the last byte from the primary */
    uint64_t bytes_in;     /* of the connection at the last tick */
    bool closing;
    void (*on_closed)(struct upstream *upstream);
};

/* Begins to look for the primary at these addresses: "kv://a,b"; with `any` whoever answers there will do. -ENOMEM, or
 * -EINVAL with a sentence in `errmsg`. */
int upstream_open(struct upstream *upstream, uv_loop_t *loop, struct engine *engine, const char *addresses, bool any,
                  const struct login *login, const struct upstream_events *events, void *owner, struct errmsg *errmsg);
/* The log is synced up to this index: tells the primary if it waits for that. */
void upstream_synced(struct upstream *upstream, uint64_t synced);
/* The owner cannot take what the primary has sent: breaks the connection, and tries again later. */
void upstream_give_up(struct upstream *upstream, int code, const char *why);
/* To be called every SHARD_TICK_MS. Looks for the primary anew if the connection stands and nothing comes: its machine
 * may be gone, or its process stopped, and another one named. Counts ticks, since this process may have been stopped,
 * too. */
void upstream_tick(struct upstream *upstream, const struct shard_times *times);
/* Tells the primary at once that this replica is busy with a long operation. `beat_ms`: from shard_extend_promise. Safe
 * to call from a liveness observer (kvcore/base/liveness.h). */
void upstream_report_progress(struct upstream *upstream, int64_t beat_ms);
/* on_closed fires when the loop no longer uses it, which can take as long as a store takes to load. */
void upstream_close(struct upstream *upstream, void (*on_closed)(struct upstream *upstream));

#endif
