/* A hash table with 64-bit keys that uses open addressing and linear probing, in an array that the caller owns.
 *
 * Each entry begins with a uint64_t key; key 0 marks a free entry. The caller allocates and counts the entries, and
 * grows the array before it is full: a probe ends only at its key or at a free entry. A removal shifts later entries
 * back, so there are no tombstones. The functions are inline so that the entry size is a compile-time constant.
 */
#ifndef KV_BASE_HASH_TABLE_H
#define KV_BASE_HASH_TABLE_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

struct hash_table {
    void *entries;
    size_t capacity; /* a power of two; only hash_table_find and the source of hash_table_rehash accept 0 */
    size_t entry_bytes;
};

#define HASH_TABLE(entries, capacity) ((struct hash_table){(void *)(entries), (capacity), sizeof *(entries)})

static inline uint64_t *hash_table_entry(struct hash_table table, size_t index)
{
    return (uint64_t *)(void *)((char *)table.entries + index * table.entry_bytes);
}

/* Returns the index at which probing for a key starts. Inode ids differ either in their low bits (ids under one
 * top-level name are sequential) or only in their high bits (top-level names are spread over the hash slots).
 * Multiplication carries only upwards, so the high half is folded down before and after it. */
static inline size_t hash_table_bucket(struct hash_table table, uint64_t key)
{
    key = (key ^ key >> 32) * 0x9e3779b97f4a7c15ull;
    return (size_t)(key ^ key >> 32) & (table.capacity - 1);
}

/* Returns the entry with this key, or else the free entry in which to insert the key. */
static inline void *hash_table_probe(struct hash_table table, uint64_t key)
{
    for (size_t i = hash_table_bucket(table, key);; i = (i + 1) & (table.capacity - 1)) {
        uint64_t *entry = hash_table_entry(table, i);
        if (*entry == key || !*entry)
            return entry;
    }
}

/* Returns the entry with this key, or NULL if the key is absent. */
static inline void *hash_table_find(struct hash_table table, uint64_t key)
{
    uint64_t *entry = table.capacity ? hash_table_probe(table, key) : NULL;
    return entry && *entry ? entry : NULL;
}

/* Removes an entry. Other entries may move, which invalidates pointers to them. */
static inline void hash_table_remove(struct hash_table table, void *entry)
{
    size_t mask = table.capacity - 1, gap = (size_t)((char *)entry - (char *)table.entries) / table.entry_bytes;
    for (size_t i = (gap + 1) & mask; *hash_table_entry(table, i); i = (i + 1) & mask) {
        const uint64_t *later = hash_table_entry(table, i);
        if (((i - hash_table_bucket(table, *later)) & mask) < ((i - gap) & mask))
            continue; /* probing for this entry starts after the gap, and would not find it there */
        memcpy(hash_table_entry(table, gap), later, table.entry_bytes);
        gap = i;
    }
    memset(hash_table_entry(table, gap), 0, table.entry_bytes);
}

/* Copies all entries of `from` into the zeroed table `to`. */
static inline void hash_table_rehash(struct hash_table to, struct hash_table from)
{
    for (size_t i = 0; i < from.capacity; i++) {
        const uint64_t *entry = hash_table_entry(from, i);
        if (*entry)
            memcpy(hash_table_probe(to, *entry), entry, from.entry_bytes);
    }
}

#endif
