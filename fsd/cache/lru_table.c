#include "fsd/cache/lru_table.h"

#include "kvcore/base/hash_table.h"

#include <stdlib.h>

enum { CAPACITY_FIRST = 64 };

struct lru_bucket {
    uint64_t key;
    struct lru_entry *entry;
};

static struct hash_table buckets_of(const struct lru_table *table)
{
    return HASH_TABLE(table->buckets, table->capacity);
}

void lru_table_clear(struct lru_table *table)
{
    for (size_t i = 0; i < table->capacity; i++)
        free(table->buckets[i].entry);
    free(table->buckets);
    *table = (struct lru_table){0};
}

void *lru_table_find(struct lru_table *table, uint64_t key)
{
    const struct lru_bucket *bucket = hash_table_find(buckets_of(table), key);
    if (!bucket)
        return NULL;
    TAILQ_REMOVE(&table->entries, bucket->entry, list);
    TAILQ_INSERT_TAIL(&table->entries, bucket->entry, list);
    return bucket->entry;
}

static bool grow(struct lru_table *table)
{
    size_t capacity = table->capacity ? 2 * table->capacity : CAPACITY_FIRST;
    struct lru_bucket *buckets = calloc(capacity, sizeof *buckets);
    if (!buckets)
        return false;
    if (!table->capacity)
        TAILQ_INIT(&table->entries);
    hash_table_rehash(HASH_TABLE(buckets, capacity), buckets_of(table));
    free(table->buckets);
    table->buckets = buckets;
    table->capacity = capacity;
    return true;
}

void *lru_table_add(struct lru_table *table, uint64_t key, size_t bytes)
{
    bool has_space = 4 * (table->count + 1) <= 3 * table->capacity || grow(table);
    struct lru_entry *entry = has_space ? calloc(1, bytes) : NULL;
    if (!entry)
        return NULL;
    entry->key = key;
    *(struct lru_bucket *)hash_table_probe(buckets_of(table), key) = (struct lru_bucket){key, entry};
    TAILQ_INSERT_TAIL(&table->entries, entry, list);
    table->count++;
    return entry;
}

void lru_table_demote(struct lru_table *table, struct lru_entry *entry)
{
    TAILQ_REMOVE(&table->entries, entry, list);
    TAILQ_INSERT_HEAD(&table->entries, entry, list);
}

void lru_table_remove(struct lru_table *table, void *entry)
{
    struct lru_entry *removed = entry;
    if (!removed)
        return;
    hash_table_remove(buckets_of(table), hash_table_probe(buckets_of(table), removed->key));
    TAILQ_REMOVE(&table->entries, removed, list);
    table->count--;
    free(removed);
}
