/* Knows where the primary of each shard is, for tunnels.
 *
 * A scout is an uplink (kvcore/client/link/primary_conn.h) that carries no requests. It finds the primary as any client
 * does, and always expects an answer, so it pings the primary and asks the other members when that is silent. A client
 * in a tunnel cannot do so itself: it reaches no node but through the proxy.
 *
 * In a cluster a shard gets its scout when it is first asked for, at the addresses in the map. A single shard has one
 * from the start, which learns the members before it needs them. The map is read every CLIENT_MEMBERS_MS, which also
 * keeps the reading client's own list of members fresh, and whenever a shard is asked for in vain.
 */
#ifndef KV_PROXY_PRIMARY_TRACKERS_H
#define KV_PROXY_PRIMARY_TRACKERS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/client/client.h"
#include "kvcore/proxy/tunnel.h"
#include "kvcore/rpc/backend.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/slot_map.h"

struct scouts {
    /* Set by the owner before scouts_start; all are borrowed. */
    const struct address *store;
    struct client *client; /* of the store */
    /* The map is new, or a primary was found. */
    void (*on_news)(struct scouts *scouts);
    /* The node that was found for this shard may not be its primary any more. */
    void (*on_lost)(struct scouts *scouts, uint32_t shard, const char *why);
    struct slot_map *map; /* NULL: not read yet */
    /* The fields below are private. */
    LIST_HEAD(, scout) list;
    uv_timer_t timer;
    struct kv_call reading;
    bool reads;
    bool closing;
};

void scouts_start(struct scouts *scouts, uv_loop_t *loop);

/* The struct must stay until the loop has ended, and the backend must end its calls. */
void scouts_close(struct scouts *scouts);

/* Where the primary of a shard listens. False, with a sentence in `errmsg`: that is still being found out. */
bool scouts_find(struct scouts *scouts, uint32_t shard, struct tunnel_end *ret_end, struct errmsg *errmsg);

/* Appends the map that a store outside any cluster is given: one shard, in the cluster 0. -ENOMEM. */
int scouts_encode_single(struct buf *out);

/* Does this answer to `map` say that the store is in no cluster? */
bool scouts_means_single(const struct kv_reply *reply);

#endif
