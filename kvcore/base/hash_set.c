/* The set is a hash table (hash_table.h) of keys without values, with a maximum load factor of 3/4. */
#include "kvcore/base/hash_set.h"

#include "kvcore/base/hash_table.h"

#include <stdlib.h>

enum { CAPACITY_FIRST = 4 };

static struct hash_table table_of(const struct hash_set *set) { return HASH_TABLE(set->hashes, set->capacity); }

static bool resize(struct hash_set **set, uint32_t capacity)
{
    struct hash_set *old = *set, *resized = calloc(1, sizeof *resized + capacity * sizeof resized->hashes[0]);
    if (!resized)
        return false;
    resized->capacity = capacity;
    if (old)
        hash_table_rehash(table_of(resized), table_of(old));
    resized->count = old ? old->count : 0;
    free(old);
    *set = resized;
    return true;
}

bool hash_set_has(const struct hash_set *set, uint64_t hash) { return set && hash_table_find(table_of(set), hash); }

bool hash_set_add(struct hash_set **set, uint64_t hash)
{
    if (hash_set_has(*set, hash))
        return true;
    if (!*set && !resize(set, CAPACITY_FIRST))
        return false;
    if (((*set)->count + 1) * 4ull > (*set)->capacity * 3ull && !resize(set, (*set)->capacity * 2))
        return false;
    *(uint64_t *)hash_table_probe(table_of(*set), hash) = hash;
    (*set)->count++;
    return true;
}

void hash_set_remove(struct hash_set **ref, uint64_t hash)
{
    struct hash_set *set = *ref;
    uint64_t *entry = set ? hash_table_find(table_of(set), hash) : NULL;
    if (!entry)
        return;
    hash_table_remove(table_of(set), entry);
    if (--set->count == 0)
        hash_set_free(ref);
}

void hash_set_free(struct hash_set **set)
{
    free(*set);
    *set = NULL;
}

size_t hash_set_bytes(const struct hash_set *set)
{
    return set ? sizeof *set + set->capacity * sizeof set->hashes[0] : 0;
}
