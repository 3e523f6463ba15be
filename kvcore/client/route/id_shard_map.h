/* A hash table from inode ids to shard numbers, optionally bounded for use as a cache. It uses open addressing. */
#ifndef KV_CLIENT_ROUTE_ID_SHARD_MAP_H
#define KV_CLIENT_ROUTE_ID_SHARD_MAP_H

#include <stddef.h>
#include <stdint.h>

struct id_shard_entry {
    uint64_t id; /* 0 if the entry is free */
    uint32_t shard;
    uint16_t count, released; /* counters for session_mux.c */
};

/* A zeroed struct is an empty, unbounded table. */
struct id_shard_map {
    struct id_shard_entry *entries;
    size_t count, capacity;
    size_t count_max; /* if not 0, adding to a table of this size evicts another entry */
};

void id_shard_map_clear(struct id_shard_map *map);

/* Returns the entry, or NULL if the id is absent. The pointer is valid until the table changes. */
struct id_shard_entry *id_shard_map_find(const struct id_shard_map *map, uint64_t id);
/* Returns the entry, adding a zeroed one if necessary. Returns NULL if memory runs out or the id is 0. */
struct id_shard_entry *id_shard_map_add(struct id_shard_map *map, uint64_t id);
/* Removes an entry. Does nothing if `entry` is NULL. */
void id_shard_map_remove(struct id_shard_map *map, struct id_shard_entry *entry);

#endif
