#include "kvcore/topology/sentinel_count.h"

uint32_t sentinel_count_for_members(uint32_t members)
{
    if (members >= SENTINELS_MANY)
        return SENTINELS_MANY;
    return members < SENTINELS_FEW ? members : SENTINELS_FEW;
}

bool sentinel_count_includes(const struct slot_map *map, uint32_t shard)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (map->owners[slot] == shard)
            return true;
    return false;
}

uint32_t sentinel_count_for_map(const struct slot_map *map)
{
    uint32_t members = 0;
    for (uint32_t i = 0; i < map->shard_count && members < SENTINELS_MANY; i++)
        if (sentinel_count_includes(map, map->shards[i].number))
            for (const char *at = map->shards[i].addresses; at && *at; at = strchr(at + 1, ' '))
                members++;
    return sentinel_count_for_members(members);
}
