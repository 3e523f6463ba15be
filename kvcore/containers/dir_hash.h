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
    uint64_t (*name_hash)(uint64_t seed, struct bytes name); /* NULL for XXH3 */
    size_t count;
    uint32_t deepest; /* number of buckets as deep as the table; the table halves when this reaches 0 */
    uint8_t depth;
};

/* Initializes an empty index. Uses XXH3 if `name_hash` is NULL. */
void dir_hash_init(struct dir_hash *hash, uint64_t seed, uint64_t (*name_hash)(uint64_t seed, struct bytes name));
void dir_hash_close(struct dir_hash *hash, struct mem *mem);

/* See the corresponding functions in dir.h. dir_hash_find_many skips a lookup whose hash index is NULL. */
struct dentry *dir_hash_find(const struct dir_hash *hash, struct bytes name);
void dir_hash_find_many(const struct dir_hash *const *hashes, struct dir_lookup *lookups, size_t count);
int dir_hash_insert(struct dir_hash *hash, struct mem *mem, struct dentry *dentry);
void dir_hash_remove(struct dir_hash *hash, struct mem *mem, struct dentry *dentry);
void dir_hash_replace(struct dir_hash *hash, const struct dentry *old, struct dentry *replacement);
void dir_hash_move(struct dir_hash *hash, const struct dentry *dentry, struct mem_mover *mover);
uint64_t dir_hash_cookie(const struct dir_hash *hash, struct bytes name);
size_t dir_hash_scan(const struct dir_hash *hash, uint64_t after, struct dir_scan_entry *found, size_t max);
struct dentry *dir_hash_next(const struct dir_hash *hash, const struct dentry *previous);

/* Returns the top `bits` bits of the dentry's cookie. */
size_t dir_hash_prefix(const struct dir_hash *hash, const struct dentry *dentry, unsigned bits);
/* Counts the dentries with this prefix, and stores them in `list`, in no particular order, unless `list` is NULL. */
size_t dir_hash_collect(const struct dir_hash *hash, unsigned bits, size_t prefix, struct dentry **list);

/* Like dir_init, but with a hash index from the start, so that tests can make cookies collide. Returns -ENOMEM on
 * failure. */
int dir_init_with_hash(struct dir *dir, struct mem *mem, uint64_t hash_seed,
                       uint64_t (*name_hash)(uint64_t seed, struct bytes name));

#endif
