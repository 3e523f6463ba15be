#include "kvcore/client/route/ring.h"

#include <assert.h>
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <xxhash.h>

static_assert(ADDRESS_NODES_MAX < 32, "a bit for each node");

struct ring_node {
    char text[sizeof(struct address_node) + 16];
};

struct point {
    uint64_t hash;
    uint16_t shard;
};

static void format_node(const char *host, int port, struct ring_node *ret_node)
{
    snprintf(ret_node->text, sizeof ret_node->text, strchr(host, ':') ? "[%s]:%d" : "%s:%d", host, port);
    for (char *at = ret_node->text; *at && *at != '%'; at++) /* the zone of an IPv6 address keeps its case */
        *at = (char)tolower((unsigned char)*at);
}

static int compare_nodes(const void *a, const void *b) { return strcmp(a, b); }

static int compare_points(const void *a, const void *b)
{
    const struct point *x = a, *y = b;
    return x->hash != y->hash ? (x->hash > y->hash) - (x->hash < y->hash) : x->shard - y->shard;
}

static uint16_t owner_of(const struct point *points, size_t count, unsigned slot)
{
    char text[16];
    uint64_t hash = XXH3_64bits(text, (size_t)snprintf(text, sizeof text, "%u", slot));
    size_t low = 0, high = count;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (points[middle].hash < hash)
            low = middle + 1;
        else
            high = middle;
    }
    return points[low == count ? 0 : low].shard;
}

static void assign_slots(struct slot_map *map, uint32_t ejected)
{
    struct point points[ADDRESS_NODES_MAX * RING_POINTS] = {0};
    char text[sizeof(struct ring_node) + 16];
    size_t count = 0;
    uint32_t all = (1u << map->shard_count) - 1, taken = all & ~ejected ? all & ~ejected : all;
    for (uint32_t i = 0; i < map->shard_count; i++)
        for (int n = 0; n < RING_POINTS && taken >> i & 1; n++) {
            int len = snprintf(text, sizeof text, "%s-%d", map->shards[i].addresses, n);
            points[count++] = (struct point){XXH3_64bits(text, (size_t)len), (uint16_t)map->shards[i].number};
        }
    qsort(points, count, sizeof *points, compare_points);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        map->owners[slot] = owner_of(points, count, slot);
}

struct slot_map *ring_new(const struct address *address, uint32_t ejected)
{
    struct ring_node nodes[ADDRESS_NODES_MAX];
    size_t count = (size_t)address->other_count + 1;
    format_node(address->host, address->port, &nodes[0]);
    for (size_t i = 1; i < count; i++)
        format_node(address->others[i - 1].host, address->others[i - 1].port, &nodes[i]);
    qsort(nodes, count, sizeof *nodes, compare_nodes);
    struct slot_map *map = slot_map_new(0);
    if (!map)
        return NULL;
    for (size_t i = 0; i < count; i++)
        if (slot_map_add(map, nodes[i].text) < 0) {
            slot_map_free(map);
            return NULL;
        }
    assign_slots(map, ejected);
    return map;
}
