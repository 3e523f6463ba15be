/* A compact set of non-zero 64-bit hashes. A NULL pointer is the empty set. */
#ifndef KV_BASE_HASH_SET_H
#define KV_BASE_HASH_SET_H

#include <stddef.h>
#include <stdint.h>

struct hash_set {
    uint32_t count, capacity;
    uint64_t hashes[];
};

bool hash_set_has(const struct hash_set *set, uint64_t hash);
/* Adds a hash unless it is already present. Returns false if out of memory, with the set unchanged. */
bool hash_set_add(struct hash_set **set, uint64_t hash);
/* Removes a hash if it is present. Removing the last hash frees the set. */
void hash_set_remove(struct hash_set **set, uint64_t hash);
void hash_set_free(struct hash_set **set);
/* Returns the memory used by the set, in bytes. */
size_t hash_set_bytes(const struct hash_set *set);

#endif
