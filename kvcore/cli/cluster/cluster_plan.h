/* The planning functions of `kv cluster`: which slots migrate to which shard, in which batches, and which nodes host a
 * sentinel. They do no I/O.
 */
#ifndef KV_CLI_CLUSTER_CLUSTER_PLAN_H
#define KV_CLI_CLUSTER_CLUSTER_PLAN_H

#include "kvcore/text/slots.h"
#include "kvcore/topology/slot_map.h"

enum {
    PLAN_BATCH_SLOTS = 1024,     /* slots per migration, not counting slots added for hard links */
    PLAN_BATCH_RANGE_SLOTS = 32, /* of those, from the range of one spread directory, whose slots hold far more data */
};

/* Hard-link groups, as a union-find structure. Slots that hold names of the same inode must stay on one shard, so they
 * migrate together. */
struct link_groups {
    uint16_t parents[SLOTS];
};

void link_groups_init(struct link_groups *links);
void link_groups_union(struct link_groups *links, unsigned slot, unsigned other);
/* Returns the lowest slot of the group that contains `slot`. */
unsigned link_groups_find(struct link_groups *links, unsigned slot);

/* The target shard of each slot, or 0 if the slot stays. Planning treats a migration in progress as complete. */
struct plan {
    uint16_t targets[SLOTS];
};

/* Plans equal shares of each spread directory's range, and then of all slots, as far as hard-link groups allow, while
 * moving as few slots as possible. */
void plan_rebalance(const struct slot_map *map, struct link_groups *links, struct plan *ret_plan);
/* Like plan_rebalance, for the range of only one of the map's spread directories. */
void plan_distribute(const struct slot_map *map, struct link_groups *links, const struct spread_dir *dir,
                     struct plan *ret_plan);
/* Plans to move all slots of `shard`, each to the shard with the fewest slots of its range. The map must have another
 * shard. */
void plan_drain(const struct slot_map *map, struct link_groups *links, uint32_t shard, struct plan *ret_plan);
/* Plans to move `slots`, and the rest of their hard-link groups, to the shard `to`. */
void plan_move(const struct slot_map *map, struct link_groups *links, const struct slot_set *slots, uint32_t to,
               struct plan *ret_plan);

/* Returns how many slots of a directory's range a shard owns. */
unsigned range_slots_of(const struct slot_map *map, const struct spread_dir *dir, uint32_t shard);
/* Returns whether each shard's part of the range is within a tenth, or within one slot, of an equal share. */
bool range_is_even(const struct slot_map *map, const struct spread_dir *dir);

/* Drops the slots that have reached their targets, and returns how many remain. */
unsigned plan_update(struct plan *plan, const struct slot_map *map);
/* Finds a migration that can start now, in parallel with those in the map. Its number is left unset. Returns false if
 * there is none. */
bool plan_next(const struct plan *plan, const struct slot_map *map, struct link_groups *links,
               struct map_migration *ret_migration);

/* A candidate node for hosting a sentinel. */
struct plan_node {
    uint64_t machine; /* equal for nodes that run on the same kernel */
    uint64_t host;    /* equal for nodes whose addresses have the same host */
    uint32_t shard;
    bool is_sentinel, is_chosen;
};

/* Sets is_chosen on the nodes that should host a sentinel. The target is 3 sentinels, or 5 if there are that many
 * machines, including the `others` that run elsewhere. If nodes have the setting `members`, the number of `members`
 * counts instead; otherwise that is 0. With `members`, the `others` never displace a node's sentinel, because they may
 * be down. In order of priority, the choice spreads sentinels over machines, spreads them over hosts, keeps existing
 * sentinels, and spreads them over shards. */
void plan_sentinels(struct plan_node *nodes, size_t count, uint32_t others, uint32_t members);

/* Parses a comma-separated list of slots and ranges, such as "7,10-99", and adds them to `slots`. Returns false if the
 * text is invalid. */
bool slots_parse(const char *text, struct slot_set *slots);

#endif
