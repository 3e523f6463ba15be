#include "kvcore/client/route/id_shard_map.h"

#include "kvcore/base/hash_table.h"

#include <stdlib.h>

enum { CAPACITY_FIRST = 64 };

static struct hash_table table_of(const struct id_shard_map *map) { return HASH_TABLE(map->entries, map->capacity); }

void id_shard_map_clear(struct id_shard_map *map)
{
    free(map->entries);
    *map = (struct id_shard_map){.count_max = map->count_max};
}

struct id_shard_entry *id_shard_map_find(const struct id_shard_map *map, uint64_t id)
{
    return map->count ? hash_table_find(table_of(map), id) : NULL;
}

static bool grow(struct id_shard_map *map)
{
    struct id_shard_map grown = *map;
    grown.capacity = map->capacity ? map->capacity * 2 : CAPACITY_FIRST;
    grown.entries = calloc(grown.capacity, sizeof *grown.entries);
    if (!grown.entries)
        return false;
    hash_table_rehash(table_of(&grown), table_of(map));
    free(map->entries);
    *map = grown;
    return true;
}

/* Evicts the entry nearest to the new id's bucket, so that the table stays evenly filled. */
static void evict_near(struct id_shard_map *map, uint64_t id)
{
    size_t at = hash_table_bucket(table_of(map), id);
    while (!map->entries[at].id)
        at = (at + 1) & (map->capacity - 1);
    id_shard_map_remove(map, &map->entries[at]);
}

struct id_shard_entry *id_shard_map_add(struct id_shard_map *map, uint64_t id)
{
    struct id_shard_entry *entry = id_shard_map_find(map, id);
    if (entry || !id)
        return entry;
    if (map->count_max && map->count == map->count_max)
        evict_near(map, id);
    if (map->count * 2 >= map->capacity && !grow(map))
        return NULL;
    entry = hash_table_probe(table_of(map), id);
    *entry = (struct id_shard_entry){.id = id};
    map->count++;
    return entry;
}

void id_shard_map_remove(struct id_shard_map *map, struct id_shard_entry *entry)
{
    if (!entry)
        return;
    hash_table_remove(table_of(map), entry);
    map->count--;
}
