/* What `kv cluster` decides: which slots go where, in which pieces, and which nodes run a sentinel. Pure. */
#ifndef KV_CLI_CLUSTER_CLUSTER_PLAN_H
#define KV_CLI_CLUSTER_CLUSTER_PLAN_H

#include "kvcore/topology/slot_map.h"

enum { PLAN_PIECE_SLOTS = 1024 }; /* of one move; slots that are tied to those come on top */

/* Groups of slots that hard links tie together (union-find). */
struct ties {
    uint16_t parents[SLOTS];
};

void ties_init(struct ties *ties);
void ties_join(struct ties *ties, unsigned slot, unsigned other);
/* The lowest slot of this one's group. */
unsigned ties_group(struct ties *ties, unsigned slot);

/* Where each slot is to go; 0: it stays. A move that is under way counts as done. */
struct plan {
    uint16_t targets[SLOTS];
};

/* Even shares, as far as the ties allow, with the fewest slots moved. */
void plan_rebalance(const struct slot_map *map, struct ties *ties, struct plan *ret_plan);
/* All slots of this shard go to those that have the fewest. There must be another shard. */
void plan_drain(const struct slot_map *map, struct ties *ties, uint32_t shard, struct plan *ret_plan);
/* These slots, and those that are tied to them, go to one shard. */
void plan_move(const struct slot_map *map, struct ties *ties, const struct slot_set *slots, uint32_t to,
               struct plan *ret_plan);

/* Forgets the slots that have arrived, and returns how many are left. */
unsigned plan_update(struct plan *plan, const struct slot_map *map);
/* A move that can begin now, beside those of the map; its number is not set. False: there is none. */
bool plan_next(const struct plan *plan, const struct slot_map *map, struct ties *ties, struct map_migration *ret_move);

/* A node that could run a sentinel. */
struct plan_node {
    uint64_t machine; /* the same for nodes on one kernel */
    uint64_t host;    /* the same for nodes whose addresses have one host */
    uint32_t shard;
    bool is_sentinel, is_chosen;
};

/* Sets is_chosen: 3 nodes, or 5 where there are so many machines, less the `others` that run elsewhere. They are spread
 * over machines, then over hosts; of equal ones who runs a sentinel keeps it, and the rest is spread over shards. */
void plan_sentinels(struct plan_node *nodes, size_t count, uint32_t others);

/* Reads "7" or "0-99", or several with commas between them, and adds them. False: the text is something else. */
bool slots_parse(const char *text, struct slot_set *slots);
/* Appends "0-99,200"; beyond `ranges_max` ranges "...". -ENOMEM. */
int slots_text(struct buf *out, const struct slot_set *slots, unsigned ranges_max);

#endif
