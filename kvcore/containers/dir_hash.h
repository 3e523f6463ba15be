/* The hash index of a directory (dir.h): lookup by name, and readdir in hash order. */
#ifndef KV_CONTAINERS_DIR_HASH_H
#define KV_CONTAINERS_DIR_HASH_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"

struct dentry;
struct dir;
struct dir_lookup;
struct dir_scan_entry;
struct dir_bucket;

struct dir_hash {
    union {
        struct dir_bucket *only;   /* the single bucket at depth 0; NULL if the index is empty */
        struct dir_bucket **table; /* 2^depth cells */
    };
    uint64_t seed;
    uint64_t (*name_hash)(uint64_t seed, struct bytes name);
    size_t count;
    uint32_t deepest; /* number of buckets as deep as the table; the table halves when this reaches 0 */
    uint8_t depth;
};

/* Initializes an empty index. Uses XXH3 if `name_hash` is NULL. */
void dir_hash_init(struct dir_hash *hash, uint64_t seed, uint64_t (*name_hash)(uint64_t seed, struct bytes name));
void dir_hash_close(struct dir_hash *hash, struct mem *mem);

/* See the corresponding functions in dir.h. */
struct dentry *dir_hash_find(const struct dir_hash *hash, struct bytes name);
void dir_hash_find_many(const struct dir_hash *const *hashes, struct dir_lookup *lookups, size_t count);
int dir_hash_insert(struct dir_hash *hash, struct mem *mem, struct dentry *dentry);
void dir_hash_remove(struct dir_hash *hash, struct mem *mem, struct dentry *dentry);
void dir_hash_replace(struct dir_hash *hash, const struct dentry *old, struct dentry *replacement);
uint64_t dir_hash_cookie(const struct dir_hash *hash, struct bytes name);
size_t dir_hash_scan(const struct dir_hash *hash, uint64_t after, struct dir_scan_entry *found, size_t max);
struct dentry *dir_hash_next(const struct dir_hash *hash, const struct dentry *previous);
/* Stores all hash->count dentries in ret_list, in no particular order. */
void dir_hash_collect(const struct dir_hash *hash, struct dentry **ret_list);

/* Like dir_new, but with a custom hash function, so that tests can make cookies collide. */
struct dir *dir_new_with_hash(struct mem *mem, uint64_t hash_seed,
                              uint64_t (*name_hash)(uint64_t seed, struct bytes name));

#endif
