/* How many sentinels a store with the setting `members` needs. The nodes, `kv` and the health check share this rule, so
 * that none of them undoes or reports what another has done. No I/O.
 */
#ifndef KV_TOPOLOGY_SENTINEL_COUNT_H
#define KV_TOPOLOGY_SENTINEL_COUNT_H

#include "kvcore/topology/slot_map.h"

enum { SENTINELS_FEW = 3, SENTINELS_MANY = 5 };

/* Returns three, or five from five members on, but at most `members`. */
uint32_t sentinel_count_for_members(uint32_t members);

/* Returns whether the members of a shard count, and may start sentinels. A shard without slots does not, because
 * `kv cluster remove` moves its sentinels away while it is still in the map. */
bool sentinel_count_includes(const struct slot_map *map, uint32_t shard);
uint32_t sentinel_count_for_map(const struct slot_map *map);

#endif
