/* The slot map of a cluster: its shards, the owner of each slot, and the moves under way. Pure.
 *
 * The map is the value of the sentinels' register CLUSTER_REGISTER, and changes there alone, by compare-and-swap.
 * Nodes, proxies and clients have copies. Any version that the register has held may be passed on by anybody, and
 * nobody returns to an older one.
 *
 *   who              changes
 *   `kv cluster`     adds and removes shards without slots; begins a move; cancels one
 *   a move's source  ends its move: gives the slots to the target, or cancels (replica/migrate/mover.h)
 *   a primary        writes the addresses of its shard
 *
 * INVARIANTS (slot_map_decode checks them): shards are in the order of their numbers, and no number is given twice.
 * Each slot has an owner among them. A shard takes part in at most one move, whose slots all belong to its source.
 *
 * A map with the cluster id 0 describes independent nodes, which know nothing of it (kv+hash://). It never changes.
 */
#ifndef KV_TOPOLOGY_SLOT_MAP_H
#define KV_TOPOLOGY_SLOT_MAP_H

#include "kvcore/base/slot.h"
#include "kvcore/topology/membership.h"

#define CLUSTER_REGISTER "cluster"

struct map_shard {
    uint32_t number; /* 1..SHARD_NUMBER_MAX */
    char *addresses; /* HOST:PORT of each member, separated by spaces; the last known primary comes first */
};

struct map_move {
    uint64_t number; /* the version of the map that began it */
    uint32_t from, to;
    struct slot_set slots;
};

struct slot_map {
    uint64_t cluster;        /* a random number below 2^53 */
    uint64_t version;        /* that of the register; from 1 on */
    struct roster_home home; /* the sentinels that keep it */
    uint32_t next_number;    /* for the next shard */
    uint32_t shard_count, move_count;
    struct map_shard *shards;
    struct map_move *moves;
    uint16_t owners[SLOTS]; /* numbers of shards */
};

/* A map of version 1 without shards, which is valid once it has one. NULL: out of memory. */
struct slot_map *slot_map_new(uint64_t cluster);
/* The next version, as yet with the same contents. NULL: out of memory. */
struct slot_map *slot_map_next(const struct slot_map *map);
/* Accepts NULL. */
void slot_map_free(struct slot_map *map);

/* NULL: there is no such shard; it takes part in no move. Borrowed until the map changes. */
const struct map_shard *slot_map_shard(const struct slot_map *map, uint32_t number);
const struct map_move *slot_map_move_of(const struct slot_map *map, uint32_t shard);

/* The slots that a shard owns. */
void slot_map_slots_of(const struct slot_map *map, uint32_t shard, struct slot_set *ret_slots);
/* The first of a shard's addresses, borrowed. */
struct bytes map_shard_primary(const struct map_shard *shard);

/* Adds a shard, and returns its number. The first one owns all slots, a later one none. -ENOSPC: a limit is reached;
 * -ENOMEM. */
int slot_map_add(struct slot_map *map, const char *addresses);
/* -ENOENT; -EBUSY: the shard has slots, or takes part in a move. */
int slot_map_remove(struct slot_map *map, uint32_t shard);
/* -ENOENT, -ENOMEM. */
int slot_map_set_addresses(struct slot_map *map, uint32_t shard, const char *addresses);

/* Begins a move with the map's version as its number. -ENOENT: no such shard; -EBUSY: one of the two takes part in a
 * move; -EINVAL: they are the same, there are no slots, or not all are the source's; -ENOMEM. */
int slot_map_begin_move(struct slot_map *map, uint32_t from, uint32_t to, const struct slot_set *slots);
/* Ends the move in which this shard takes part. `done`: the target owns the slots; else the move is cancelled. */
void slot_map_end_move(struct slot_map *map, uint32_t shard, bool done);

/* Appends to `out`. -ENOMEM. */
int slot_map_encode(struct buf *out, const struct slot_map *map);
/* -EPROTO, -ENOMEM. */
int slot_map_decode(struct bytes bytes, struct slot_map **ret_map);

/* The name under which sentinels watch a shard of a cluster: "shard-7". */
void slot_map_shard_name(uint32_t shard, char ret_name[REGISTER_NAME_BYTES]);

#endif
