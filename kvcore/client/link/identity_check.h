/* Decides whether a willing node has the store that a client means. Pure.
 *
 * A member that comes back with an empty disk answers at its old address as a store of its own. A client that took it
 * would see an empty tree, and write to it. So a client keeps to the shard that has served it, and takes no node
 * outside a shard while another of its nodes is in one. A single node that is a shard of a cluster counts as a
 * member, and so goes before a node outside. If it has been removed from the map, its map leads the client on.
 *
 * The node that served the client last is an exception: it has the client's data, also after it has left its shard. Its
 * id tells it from a node with an empty disk, which has drawn a new id.
 */
#ifndef KV_CLIENT_LINK_IDENTITY_CHECK_H
#define KV_CLIENT_LINK_IDENTITY_CHECK_H

#include <stdbool.h>
#include <stdint.h>

/* Who a node says it is, in its answer to hello. */
struct identity {
    bool in_shard;
    bool is_replica;
    uint64_t shard; /* the shard's id; 0: it is in none, or too old to tell */
    uint64_t node;  /* the id of its data directory; 0: it does not tell */
    uint64_t epoch; /* the shard's, as the node knows it; 0: it does not tell */
    bool is_proxy;
    bool lacks_lease;     /* it is a primary that cannot serve now, and may have been replaced */
    uint64_t cluster;     /* the id of its cluster; 0: it is in none */
    uint64_t map_version; /* in a cluster: of the node's slot map */
    uint32_t number;      /* in a cluster: its shard's */
};

enum affinity {
    AFFINITY_MEMBER,      /* a member of the client's shard, or of any shard if the client has none yet */
    AFFINITY_FALLBACK,    /* to be taken unless a member answers soon */
    AFFINITY_NO_SHARD,    /* refused */
    AFFINITY_NO_CLUSTER,  /* refused */
    AFFINITY_OTHER_SHARD, /* refused */
};

/* `served`: the node that has served the client last; zeroed: none has. `shard_nearby`: another of the client's nodes
 * belongs to a shard, or may do so. */
enum affinity affinity_judge(const struct identity *served, const struct identity *willing, bool shard_nearby);

/* Why the node is refused and what to do, for people. NULL: it is not refused. Static. */
const char *affinity_refusal(enum affinity affinity);

#endif
