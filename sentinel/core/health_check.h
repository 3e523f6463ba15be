/* Health checks: would the deployment survive the failure of any one process or machine? Each finding becomes a row of
 * the operation `advice` (docs/dev/operations.md), with a level and, for a problem, the remedy. Does no I/O.
 */
#ifndef KV_SENTINEL_CORE_HEALTH_CHECK_H
#define KV_SENTINEL_CORE_HEALTH_CHECK_H

#include "kvcore/rpc/fields.h"
#include "kvcore/topology/slot_map.h"
#include "sentinel/core/monitor.h"
#include "sentinel/core/vote.h"

/* All sentinels that share the registers, including this one. */
struct sentinel_peers {
    struct sentinel_peer entries[SENTINELS_MAX];
    uint32_t count;
    bool are_acceptors;          /* the sentinels store the registers themselves, so a majority is needed */
    bool has_members;            /* the store has the setting `members` */
    struct sentinel_clone clone; /* a clone that is running */
};

/* Returns an earlier entry whose address leads to the same sentinel as `peer`, or NULL if there is none. */
const struct sentinel_peer *health_check_find_duplicate(const struct sentinel_peers *peers,
                                                        const struct sentinel_peer *peer);

/* Returns the number of distinct sentinels that reply and can use the registers. */
uint32_t health_check_count_available(const struct sentinel_peers *peers);

/* Both functions add rows to `fields`, and return true if none has the level `danger`. `map` may be NULL. */
bool health_check_sentinels(const struct sentinel_peers *peers, const struct slot_map *map, struct kv_fields *fields);
bool health_check_shard(const struct monitor *monitor, const struct sentinel_peers *peers, bool sentinels_are_safe,
                        int64_t now_ms, struct kv_fields *fields);
/* Checks only the nodes' certificates and settings, for a shard that cannot fail over anyway. */
void health_check_nodes(const struct monitor *monitor, struct kv_fields *fields);
/* Reports an unfinished `kv cluster create`. `value` is that of CLUSTER_CREATION_REGISTER, and may be empty. */
void health_check_creation(struct bytes value, struct kv_fields *fields);

#endif
