/* An ordered map from 64-bit numbers to pointers: node ids to nodes, chunk numbers to chunks.
 *
 * A trie with 6 bits a level. Each branch has a 64-bit bitmap of its children and an array of only those (popcount
 * finds the place), which grows by the allocator's size classes. A full branch at the bottom needs no bitmap. So each
 * id of a sequence costs little more than 8 bytes, and a lone survivor of a deleted run costs a few small branches, not
 * a page. Runs of zero bits take no levels: an id is found in as many steps as its slot and sequence have digits,
 * however far apart these are. A walk in slices (snapshots) needs no cursor but the last key.
 */
#ifndef KV_CONTAINERS_RADIX_H
#define KV_CONTAINERS_RADIX_H

#include "kvcore/base/mem.h"

#include <stdbool.h>

struct radix {
    void *root;   /* internal; NULL when empty */
    size_t count; /* keys present */
};

/* A zeroed struct is an empty map. Frees the branches, not what the pointers point to. */
void radix_close(struct radix *radix, struct mem *mem);

/* NULL: there is no such key. */
void *radix_find(const struct radix *radix, uint64_t key);

/* Sets the value (not NULL) of a key, new or not. -ENOMEM: the map is unchanged; never for an existing key. */
int radix_set(struct radix *radix, struct mem *mem, uint64_t key, void *value);

/* Removes a key and returns its value; NULL: there was none. Never fails. */
void *radix_remove(struct radix *radix, struct mem *mem, uint64_t key);

/* The value with the lowest key >= `from`, and that key in *ret_key. NULL: there is none. */
void *radix_next(const struct radix *radix, uint64_t from, uint64_t *ret_key);

#endif
