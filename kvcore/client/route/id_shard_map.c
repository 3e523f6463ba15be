#include "kvcore/client/route/id_shard_map.h"

#include "kvcore/base/hash_table.h"

#include <stdbool.h>
#include <stdlib.h>

enum { CAPACITY_FIRST = 64 };

static struct hash_table table_of(const struct places *places) { return HASH_TABLE(places->entries, places->capacity); }

void places_clear(struct places *places)
{
    free(places->entries);
    *places = (struct places){.count_max = places->count_max};
}

struct place *places_find(const struct places *places, uint64_t id)
{
    return places->count ? hash_table_find(table_of(places), id) : NULL;
}

static bool grow(struct places *places)
{
    struct places grown = *places;
    grown.capacity = places->capacity ? places->capacity * 2 : CAPACITY_FIRST;
    grown.entries = calloc(grown.capacity, sizeof *grown.entries);
    if (!grown.entries)
        return false;
    hash_table_rehash(table_of(&grown), table_of(places));
    free(places->entries);
    *places = grown;
    return true;
}

/* The victim is the newcomer's neighbour, so that the table stays evenly filled. */
static void evict_near(struct places *places, uint64_t id)
{
    size_t at = hash_table_bucket(table_of(places), id);
    while (!places->entries[at].id)
        at = (at + 1) & (places->capacity - 1);
    places_remove(places, &places->entries[at]);
}

struct place *places_add(struct places *places, uint64_t id)
{
    struct place *place = places_find(places, id);
    if (place || !id)
        return place;
    if (places->count_max && places->count == places->count_max)
        evict_near(places, id);
    if (places->count * 2 >= places->capacity && !grow(places))
        return NULL;
    place = hash_table_probe(table_of(places), id);
    *place = (struct place){.id = id};
    places->count++;
    return place;
}

void places_remove(struct places *places, struct place *place)
{
    if (!place)
        return;
    hash_table_remove(table_of(places), place);
    places->count--;
}
