/* Tracks the primary of each shard, so that the proxy knows where to relay a tunneled client connection (tunnel.h).
 *
 * A tracker is a primary_conn (kvcore/client/link/primary_conn.h) that carries no requests. It finds the primary as any
 * client does, and always behaves as if a reply were outstanding, so it pings the primary and polls the other members
 * when the primary is unresponsive. A tunneled client cannot do that itself, because it reaches the nodes only through
 * the proxy.
 *
 * In a cluster, a shard's tracker is created on first use, with the addresses from the slot map. A single shard has a
 * tracker from the start, which discovers the members before they are needed. The map is read soon after each failed
 * lookup, and every CLIENT_MEMBERS_MS, which also keeps the member list of the reading client fresh.
 */
#ifndef KV_PROXY_PRIMARY_TRACKERS_H
#define KV_PROXY_PRIMARY_TRACKERS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/client/client.h"
#include "kvcore/proxy/tunnel.h"
#include "kvcore/rpc/backend.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/slot_map.h"

struct primary_trackers {
    /* Set by the owner before primary_trackers_start; all are borrowed. */
    const struct address *store;
    struct client *client; /* used to read the slot map */
    /* The map has been read, or a primary was found. */
    void (*on_update)(struct primary_trackers *trackers);
    /* The node that was found for this shard may no longer be its primary. */
    void (*on_lost)(struct primary_trackers *trackers, uint32_t shard, const char *reason);
    struct slot_map *map; /* NULL until first read */
    /* The fields below are private. */
    LIST_HEAD(, primary_tracker) list;
    uv_timer_t timer;
    struct kv_call map_call;
    bool is_reading_map;
    bool closing;
};

void primary_trackers_start(struct primary_trackers *trackers, uv_loop_t *loop);

/* Stops all trackers. The struct must stay valid until the loop has ended, and the owner must cancel the calls of
 * `client`. */
void primary_trackers_close(struct primary_trackers *trackers);

/* Gets the address of a shard's primary. Returns false and sets `errmsg` if it is not known yet. */
bool primary_trackers_find(struct primary_trackers *trackers, uint32_t shard, struct tunnel_target *ret_target,
                           struct errmsg *errmsg);

/* Appends the slot map that represents a store outside any cluster: one shard, with cluster id 0. Returns -ENOMEM on
 * failure. */
int primary_trackers_encode_single(struct buf *out);

/* Returns whether this reply to `map` means that the store is in no cluster. */
bool primary_trackers_is_single_reply(const struct kv_reply *reply);

#endif
