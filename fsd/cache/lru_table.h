/* A hash table that allocates its entries, and keeps them in the order of their last use. Entries never move.
 *
 * The caller's entry type begins with a struct lru_entry. The caller enforces its own limit, by removing the oldest
 * entry. A zeroed table is empty.
 */
#ifndef KV_FSD_CACHE_LRU_TABLE_H
#define KV_FSD_CACHE_LRU_TABLE_H

#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

struct lru_entry {
    uint64_t key;
    TAILQ_ENTRY(lru_entry) list;
};

struct lru_table {
    size_t count;
    /* The fields below are private. */
    struct lru_bucket *buckets;
    size_t capacity;
    TAILQ_HEAD(, lru_entry) entries; /* least recently used first */
};

/* Frees all entries, and leaves the table empty. */
void lru_table_clear(struct lru_table *table);

/* Returns the entry with this key and marks it as used, or returns NULL. */
void *lru_table_find(struct lru_table *table, uint64_t key);
/* Adds a zeroed entry of `bytes` under a key that is absent and not 0. Returns NULL if out of memory. */
void *lru_table_add(struct lru_table *table, uint64_t key, size_t bytes);
/* Makes an entry the least recently used one. */
void lru_table_demote(struct lru_table *table, struct lru_entry *entry);
/* Removes and frees an entry. Accepts NULL. */
void lru_table_remove(struct lru_table *table, void *entry);
/* Returns the least recently used entry, or NULL if the table is empty. */
static inline void *lru_table_oldest(const struct lru_table *table) { return TAILQ_FIRST(&table->entries); }

#endif
