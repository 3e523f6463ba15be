/* Derives the layout of a store, and thus the daemons to poll, from the replies that have arrived so far. No I/O.
 *
 *    given address ──> proxy ──> its store's address ──> nodes or sentinels
 *    sentinel ──> its peers, the members of its shards, any node of its cluster
 *    node ──> the members of its shard, its sentinels, the slot map ──> all shards
 *
 * The last reply of a daemon that is down still counts, so the store is followed when the given daemons are gone.
 */
#ifndef KV_STATUS_DISCOVERY_H
#define KV_STATUS_DISCOVERY_H

#include "kvcore/status/target.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/slot_map.h"

struct layout_member {
    struct target *target;
    const json_t *row; /* its row in `replicas`, from the primary if possible; NULL for a standalone node */
};

struct layout_shard {
    char name[MEMBER_ADDRESS_BYTES];
    uint32_t number;           /* in the slot map; 0 outside a cluster */
    size_t first, count;       /* its range of discovery.members */
    const struct target *view; /* the member whose list of members is used; NULL if none has one */
};

struct discovery {
    struct address address; /* as given */
    bool this_node;         /* discover nothing */
    void *owner;            /* for the targets */
    struct slot_map *map;   /* the newest that a node or sentinel has sent; NULL outside a cluster */
    bool keeps_map;         /* even if no node is in that cluster */
    struct target *targets[STATUS_TARGETS_MAX];
    size_t target_count;
    /* The result of discovery_update. It borrows from the targets' replies, so any reply invalidates it. */
    struct layout_shard *shards;
    struct layout_member members[STATUS_TARGETS_MAX];
    size_t shard_count, shard_capacity, member_count;
    bool by_hash;                      /* the shards are independent nodes */
    char monitor[REGISTER_NAME_BYTES]; /* the shard that the sentinels are asked for; "" for all */
    bool is_truncated;                 /* the store has more than STATUS_TARGETS_MAX daemons */
};

/* Rebuilds the layout. Adds the targets that it needs, and frees the others once they have no request in flight. */
void discovery_update(struct discovery *discovery, int64_t now_ms);

/* Returns whether this query should be sent to the target in the current interval. */
bool discovery_needs(const struct discovery *discovery, const struct target *target, enum query query);

/* Takes the information from a reply to QUERY_MAP, QUERY_REGISTER or QUERY_ANY_NODE. */
void discovery_record(struct discovery *discovery, struct target *target, enum query query,
                      const struct kv_reply *reply);

/* Returns the sentinel whose view is used: one that is up, if possible. NULL if none has ever replied. */
const struct target *discovery_sentinel(const struct discovery *discovery, int64_t now_ms);

/* Returns the address under which a target is shown. */
const char *discovery_name(const struct discovery *discovery, const struct target *target);

void discovery_close(struct discovery *discovery);

#endif
