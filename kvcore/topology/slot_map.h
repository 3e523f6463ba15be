/* The slot map of a cluster: its shards, the owner of each hash slot, the slot migrations in progress, and the spread
 * directories (spread.h). No I/O.
 *
 * The map is the value of the sentinels' register CLUSTER_REGISTER, and changes only there, by compare-and-swap. Nodes,
 * proxies and clients hold copies. Any of them may pass on a version that the register has held, and none of them ever
 * reverts to an older version.
 *
 *    writer                changes
 *    `kv cluster`          adds and removes shards without slots; begins or cancels a migration; spreads directories
 *    a migration's source  ends it: assigns the slots to the target, or cancels (replica/migrate/migrator.h)
 *    a primary             updates the addresses of its shard
 *
 * Invariants, checked by slot_map_decode: shards are sorted by number, and no number is reused. Every slot is owned by
 * one of the shards. A shard takes part in at most one migration, whose slots all belong to its source.
 *
 * A map with cluster id 0 describes independent nodes (kv+hash://). Those nodes never see the map, and it never
 * changes.
 */
#ifndef KV_TOPOLOGY_SLOT_MAP_H
#define KV_TOPOLOGY_SLOT_MAP_H

#include "kvcore/base/spread.h"
#include "kvcore/topology/membership.h"

#define CLUSTER_REGISTER          "cluster"
#define CLUSTER_CREATION_REGISTER "cluster.creation"

/* The value of CLUSTER_CREATION_REGISTER while `kv cluster create` has not finished; otherwise that register is empty.
 * The map alone cannot tell: after each step it is that of a valid, smaller cluster. */
struct cluster_creation {
    uint32_t shard_count;
    struct bytes command; /* the command line that completes the cluster, in printable ASCII; borrowed */
};

struct map_shard {
    uint32_t number; /* 1..SHARD_NUMBER_MAX */
    char *addresses; /* HOST:PORT of each member, separated by spaces; the last known primary comes first */
};

struct map_migration {
    uint64_t number; /* the version of the map that began the migration */
    uint32_t from, to;
    struct slot_set slots;
};

struct slot_map {
    uint64_t cluster;            /* a random number below 2^53 */
    uint64_t version;            /* the register's version; starts at 1 */
    struct sentinel_group group; /* the sentinels that store the map */
    uint32_t next_number;        /* the number that the next new shard gets */
    uint32_t shard_count, migration_count;
    struct map_shard *shards;
    struct map_migration *migrations;
    struct spread_table spreads;
    uint16_t owners[SLOTS]; /* the shard number for each slot */
};

/* Returns a map of version 1 without shards, or NULL if out of memory. The map is valid once it has a shard. */
struct slot_map *slot_map_new(uint64_t cluster);
/* Returns a copy of the map with the next version, or NULL if out of memory. */
struct slot_map *slot_map_next(const struct slot_map *map);
/* Accepts NULL. */
void slot_map_free(struct slot_map *map);

/* Return a shard, or the migration in which a shard takes part, or NULL if there is none. The result is borrowed until
 * the map changes. */
const struct map_shard *slot_map_shard(const struct slot_map *map, uint32_t number);
const struct map_migration *slot_map_migration_of(const struct slot_map *map, uint32_t shard);

/* Returns the slot of a key. */
static inline unsigned slot_map_key_slot(const struct slot_map *map, struct bytes key)
{
    return spread_key_slot(&map->spreads, key);
}

/* Collects the slots that a shard owns. */
void slot_map_slots_of(const struct slot_map *map, uint32_t shard, struct slot_set *ret_slots);
/* Returns the first of a shard's addresses (borrowed), which is its last known primary. */
struct bytes map_shard_primary(const struct map_shard *shard);

/* Adds a shard and returns its number. The first shard owns all slots, and later shards start with none. Returns
 * -ENOSPC if a limit is reached, or -ENOMEM. */
int slot_map_add(struct slot_map *map, const char *addresses);
/* Removes a shard. Returns -ENOENT if it does not exist, or -EBUSY if it owns slots or takes part in a migration. */
int slot_map_remove(struct slot_map *map, uint32_t shard);
/* Replaces a shard's addresses. Returns -ENOENT if the shard does not exist, or -ENOMEM. */
int slot_map_set_addresses(struct slot_map *map, uint32_t shard, const char *addresses);

/* Begins a migration, numbered with the map's version. Returns -ENOENT if a shard does not exist; -EBUSY if one is
 * already in a migration; -EINVAL if the shards are the same, `slots` is empty, or the source does not own all of the
 * slots; or -ENOMEM. */
int slot_map_begin_migration(struct slot_map *map, uint32_t from, uint32_t to, const struct slot_set *slots);
/* Ends the migration in which this shard takes part. With `done` the target gets the slots; otherwise the migration is
 * cancelled. */
void slot_map_end_migration(struct slot_map *map, uint32_t shard, bool done);

/* The next two functions change the slots of keys, but never their shard, so shards that have the old map and shards
 * that have the new one agree on the owner of every key. For that, one shard must own the slot of the directory's name
 * and its whole range, before and after the change (else -EXDEV), and be in no migration (else -EBUSY). */

/* Spreads a directory, or gives a spread one another range. A new one must have been pinned under the previous version
 * of the map (docs/dev/clusters.md). Also returns the errors of spread_table_put, and -ENOTSUP for independent
 * nodes. */
int slot_map_spread(struct slot_map *map, const struct spread_dir *dir);
/* Makes a spread directory an ordinary one, or a mere ancestor with one slot if others are nested in it. Also removes
 * those mere ancestors that are no longer needed and meet the condition above. Returns -ENOENT if it is not spread. */
int slot_map_unspread(struct slot_map *map, struct bytes key);

/* Appends to `out`. Returns -ENOMEM on failure. */
int slot_map_encode(struct buf *out, const struct slot_map *map);
/* Decodes a new map, which the caller frees. Returns -EPROTO if the bytes are invalid, or -ENOMEM. */
int slot_map_decode(struct bytes bytes, struct slot_map **ret_map);

/* Appends to `out`. Returns -ENOMEM on failure. */
int cluster_creation_encode(struct buf *out, const struct cluster_creation *creation);
/* Returns -EPROTO if the bytes are empty or invalid. */
int cluster_creation_decode(struct bytes bytes, struct cluster_creation *ret_creation);

/* Writes the name under which sentinels monitor a shard of a cluster, such as "shard-7". */
void slot_map_shard_name(uint32_t shard, char ret_name[REGISTER_NAME_BYTES]);

#endif
