/* An ordered map from 64-bit integers to pointers. It maps inode ids to inodes, and a file's chunk numbers to its data.
 * An inode id consists of a hash slot and a sequence number (kvcore/base/id.h).
 *
 * The map is a trie with 6 bits per level. Each branch has a 64-bit bitmap of the children present and a dense array of
 * those children, indexed by popcount, which grows by allocator size class. A full branch at the lowest level omits the
 * bitmap. Sequential ids therefore cost little more than 8 bytes each, and the last survivor of a deleted range costs a
 * few small branches rather than a page.
 *
 * Levels whose digit is zero are skipped, so looking up an id takes one step per digit of its hash slot and sequence
 * number, regardless of the zero bits between them. An incremental scan, such as a snapshot, needs only the last key as
 * its cursor.
 */
#ifndef KV_CONTAINERS_RADIX_H
#define KV_CONTAINERS_RADIX_H

#include "kvcore/base/mem.h"

struct radix {
    void *root;   /* private; NULL if the map is empty */
    size_t count; /* number of keys */
};

/* Frees the branches, but not the values. A zeroed struct is an empty map. */
void radix_close(struct radix *radix, struct mem *mem);

/* Returns the key's value, or NULL if the key is absent. */
void *radix_find(const struct radix *radix, uint64_t key);

struct radix_lookup {
    const struct radix *radix;
    uint64_t key; /* overwritten by the lookup */
    void *value;  /* the result */
};

/* Performs up to 64 lookups level by level, so that their cache misses overlap. */
void radix_find_many(struct radix_lookup *lookups, size_t count);

/* Inserts or replaces the key's value, which must not be NULL. Returns -ENOMEM, with the map unchanged, on failure.
 * Replacing never fails. */
int radix_set(struct radix *radix, struct mem *mem, uint64_t key, void *value);

/* Removes a key and returns its value, or NULL if the key was absent. Never fails. */
void *radix_remove(struct radix *radix, struct mem *mem, uint64_t key);

/* Returns the value with the lowest key >= `from` and stores that key in *ret_key. Returns NULL if there is none. */
void *radix_next(const struct radix *radix, uint64_t from, uint64_t *ret_key);

/* Stores the values of up to `max` keys in [*from, end) in `values`, in key order, and advances *from past them.
 * Returns their number. */
size_t radix_next_many(const struct radix *radix, uint64_t *from, uint64_t end, void **values, size_t max);

/* Prefetches the root branch or, with `children`, reads that branch and prefetches the first branches below it. */
void radix_prefetch(const struct radix *radix, bool children);

/* Offers the branches on the path to an existing key to the mover. */
void radix_move(struct radix *radix, uint64_t key, struct mem_mover *mover);

#endif
