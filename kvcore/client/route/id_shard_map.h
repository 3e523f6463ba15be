/* A table from the ids of nodes to the shards at which they are. Open addressing; pure. */
#ifndef KV_CLIENT_ROUTE_ID_SHARD_MAP_H
#define KV_CLIENT_ROUTE_ID_SHARD_MAP_H

#include <stddef.h>
#include <stdint.h>

struct place {
    uint64_t id; /* 0: the entry is free */
    uint32_t shard;
    uint16_t count, released; /* for the tables of session_mux.c */
};

/* Zeroed: empty, and without a bound. */
struct places {
    struct place *entries;
    size_t count, capacity;
    size_t count_max; /* not 0: at this count a new entry takes the room of some other one */
};

void places_clear(struct places *places);

/* NULL: the id is not in the table. Entries are borrowed until the table changes. */
struct place *places_find(const struct places *places, uint64_t id);
/* Finds the entry, or adds a zeroed one. NULL: out of memory, or the id is 0. */
struct place *places_add(struct places *places, uint64_t id);
/* Accepts NULL. */
void places_remove(struct places *places, struct place *place);

#endif
