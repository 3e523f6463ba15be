/* The index of one directory: looks up dentries by name, and lists them in hash order or in name order.
 *
 *   hash index   Extendible hashing: a table of 2^depth pointers to unsorted buckets of up to DIR_BUCKET_MAX
 *                dentries, each with a one-byte tag. A lookup reads one bucket and, thanks to the tag, usually one
 *                dentry. The top bits of the hash select the bucket, so buckets are in hash order and a readdir
 *                cookie is a hash, as in ext4's htree: it stays valid across insertions and removals, and needs no
 *                state on the server. A full bucket splits on its own, which bounds the longest pause.
 *   name order   A B+tree of dentry pointers, for sorted listings that start at any name.
 *
 * A small directory has one bucket and one leaf. Both grow one size class at a time, to minimize the memory per key:
 * the two indexes together take about 20 bytes per entry.
 *
 * The hash is XXH3 (xxhash.h) with a per-tree seed. The seed is replicated with the data, so a cookie is valid on every
 * node. Two names may have the same cookie; dir_scan returns them in the same page.
 */
#ifndef KV_CONTAINERS_DIR_H
#define KV_CONTAINERS_DIR_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"

struct dentry;
struct dir;

/* Cookies 0, 1 and 2 are reserved for the start of a listing and for the mount's "." and "..". */
#define DIR_COOKIE_FIRST 3u

/* Allocates an empty directory index. Returns NULL if out of memory. */
struct dir *dir_new(struct mem *mem, uint64_t hash_seed);
/* Frees the index, not the dentries. Accepts NULL. */
void dir_free(struct dir *dir, struct mem *mem);

size_t dir_count(const struct dir *dir);

/* Returns the dentry with this name, or NULL if absent. */
struct dentry *dir_find(const struct dir *dir, struct bytes name);

enum { DIR_FIND_MANY_MAX = 16 };

struct dir_lookup {
    const struct dir *dir;
    struct bytes name;
    struct dentry *dentry; /* the result */
};

/* Like dir_find for up to DIR_FIND_MANY_MAX names, each in its own directory. The lookups advance together, one load at
 * a time, so that their cache misses overlap. */
void dir_find_many(struct dir_lookup *lookups, size_t count);

/* Adds a dentry, which is borrowed until dir_remove. Asserts that the name is new. Returns -ENOMEM, with the directory
 * unchanged, if out of memory. */
int dir_insert(struct dir *dir, struct mem *mem, struct dentry *dentry);

/* Bulk loading: dir_drop_order discards the name order, and dir_insert, dir_remove and dir_replace stop maintaining it.
 * dir_build_order rebuilds it with one sort, which is much cheaper than inserting the names one by one. Calling
 * dir_list in between fails an assertion. */
void dir_drop_order(struct dir *dir, struct mem *mem);
bool dir_has_order(const struct dir *dir);
/* Returns -ENOMEM if out of memory; the directory then still has no name order. */
int dir_build_order(struct dir *dir, struct mem *mem);

/* Removes a dentry. Asserts that it is in the directory. Never fails. */
void dir_remove(struct dir *dir, struct mem *mem, struct dentry *dentry);

/* Replaces `old` with a dentry of the same name, because an inode was reallocated or another inode takes over the name.
 * Never dereferences `old`, which may already be freed. Never fails. */
void dir_replace(struct dir *dir, const struct dentry *old, struct dentry *replacement);

/* Returns the position of a name in hash order, in the range DIR_COOKIE_FIRST..INT64_MAX. */
uint64_t dir_cookie(const struct dir *dir, struct bytes name);

/* One result of dir_scan. */
struct dir_scan_entry {
    uint64_t cookie;
    struct dentry *dentry;
};

/* Stores up to `max` entries with a cookie greater than `after` in `found`, in cookie order. Returns their number, or 0
 * at the end of the directory. Entries with equal cookies are returned together, unless there are more than `max` of
 * them. `max` must be at least 64. */
size_t dir_scan(const struct dir *dir, uint64_t after, struct dir_scan_entry *found, size_t max);

/* Stores up to `max` dentries with a name greater than `after` in `found`, in name order. Returns their number, or 0 at
 * the end of the directory. Starts at the first name if after.data is NULL. */
size_t dir_list(const struct dir *dir, struct bytes after, struct dentry **found, size_t max);

#endif
