#include "kvcore/client/route/places.h"

#include <stdbool.h>
#include <stdlib.h>

enum { CAPACITY_FIRST = 64 };

static size_t home_of(const struct places *places, uint64_t id)
{
    return (size_t)((id ^ id >> 32) * 0x9e3779b97f4a7c15ull >> 32) & (places->capacity - 1);
}

static size_t next_of(const struct places *places, size_t at) { return (at + 1) & (places->capacity - 1); }

/* The entry of the id, or the free one that it would get. */
static struct place *probe(const struct places *places, uint64_t id)
{
    size_t at = home_of(places, id);
    while (places->entries[at].id && places->entries[at].id != id)
        at = next_of(places, at);
    return &places->entries[at];
}

void places_clear(struct places *places)
{
    free(places->entries);
    *places = (struct places){.count_max = places->count_max};
}

struct place *places_find(const struct places *places, uint64_t id)
{
    struct place *place = places->count ? probe(places, id) : NULL;
    return place && place->id ? place : NULL;
}

static bool grow(struct places *places)
{
    struct places grown = *places;
    grown.capacity = places->capacity ? places->capacity * 2 : CAPACITY_FIRST;
    grown.entries = calloc(grown.capacity, sizeof *grown.entries);
    if (!grown.entries)
        return false;
    for (size_t i = 0; i < places->capacity; i++)
        if (places->entries[i].id)
            *probe(&grown, places->entries[i].id) = places->entries[i];
    free(places->entries);
    *places = grown;
    return true;
}

/* The victim is the newcomer's neighbour, so that the table stays evenly filled. */
static void evict_near(struct places *places, uint64_t id)
{
    size_t at = home_of(places, id);
    while (!places->entries[at].id)
        at = next_of(places, at);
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
    place = probe(places, id);
    *place = (struct place){.id = id};
    places->count++;
    return place;
}

/* Entries behind the gap move up unless that would put them before their home. */
void places_remove(struct places *places, struct place *place)
{
    if (!place)
        return;
    size_t gap = (size_t)(place - places->entries), mask = places->capacity - 1;
    for (size_t at = next_of(places, gap); places->entries[at].id; at = next_of(places, at))
        if (((at - home_of(places, places->entries[at].id)) & mask) >= ((at - gap) & mask)) {
            places->entries[gap] = places->entries[at];
            gap = at;
        }
    places->entries[gap].id = 0;
    places->count--;
}
