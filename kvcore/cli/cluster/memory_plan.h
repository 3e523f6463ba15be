/* Plans `kv cluster rebalance --by memory`, and decides when shards are out of balance. No I/O.
 *
 * A shard's fill is its data divided by its memory limit. Its fair share is the data that it holds when all shards have
 * the same fill.
 */
#ifndef KV_CLI_CLUSTER_MEMORY_PLAN_H
#define KV_CLI_CLUSTER_MEMORY_PLAN_H

#include "kvcore/cli/cluster/cluster_plan.h"

enum {
    MEMORY_TOLERANCE_PERCENT = 10, /* a shard may exceed its fair share by this much and still count as balanced */
    MEMORY_FILL_MAX_PERCENT = 95,  /* no plan fills a shard beyond this */
};

/* Arrays of these are indexed like the map's shards. */
struct shard_memory {
    uint64_t used_bytes;
    uint64_t limit_bytes; /* the lowest among its members; not 0 */
};

struct memory_plan {
    struct plan plan;
    bool lacks_room; /* a target was too full; another plan may get further once this one has been carried out */
    /* If the fullest shard stays above the tolerance: its largest hard-link group or slot. Otherwise zeroed. */
    struct {
        struct slot_set slots;
        uint64_t bytes;
        uint32_t shard; /* where the plan puts it */
        uint64_t fair_bytes;
    } obstacle;
};

/* Plans to give each shard its fair share of `slot_bytes`. The map must have no migration. The plan keeps hard-link
 * groups together, fits into the targets in any order of its migrations, and is empty if it would gain little. Unless
 * lacks_room is set, the plan for its result is empty. */
void memory_plan_make(const struct slot_map *map, struct link_groups *links, const uint64_t slot_bytes[SLOTS],
                      const struct shard_memory *shards, struct memory_plan *ret_plan);

uint64_t memory_fair_bytes(const struct shard_memory *shards, uint32_t count, uint32_t index);
/* Returns the index of the fullest shard if it is far fuller than the others and not nearly empty, and otherwise -1. */
int memory_find_overfull(const struct shard_memory *shards, uint32_t count);
/* Returns whether an uneven range serves the balance: evening it out would move data to shards that are no emptier. */
bool memory_explains_range(const struct slot_map *map, const struct shard_memory *shards, const struct spread_dir *dir);

#endif
