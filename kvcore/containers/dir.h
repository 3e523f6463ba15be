/* The index of one directory: looks up dentries by name, and lists them in hash order or in name order.
 *
 *   hash index   Extendible hashing: a table of 2^depth pointers to unsorted buckets of up to DIR_BUCKET_MAX
 *                dentries, each with a one-byte tag. A lookup reads one bucket and, thanks to the tag, usually one
 *                dentry. The top bits of the hash select the bucket, so buckets are in hash order and a readdir
 *                cookie is a hash, as in ext4's htree: it stays valid across insertions and removals, and needs no
 *                state on the server. A full bucket splits on its own, which bounds the longest pause.
 *   name order   A B+tree of dentry pointers, for sorted listings that start at any name. A mount never needs it, so a
 *                directory gets one only when it exceeds DIR_UNORDERED_MAX entries and sorting it for each listing
 *                would take too long. The directory then keeps it until it is empty.
 *
 * Buckets and leaves grow one size class at a time, to minimize the memory per key: each index takes about 10 bytes per
 * entry.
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

enum { DIR_FIND_MANY_MAX = 16, DIR_UNORDERED_MAX = 1024 };

/* Allocates an empty directory index. Returns NULL if out of memory. */
struct dir *dir_new(struct mem *mem, uint64_t hash_seed);
/* Frees the index, not the dentries. Accepts NULL. */
void dir_free(struct dir *dir, struct mem *mem);

size_t dir_count(const struct dir *dir);
/* Returns the memory of the indexes, without the dentries. For more than one bucket, it is an estimate. */
uint64_t dir_memory_bytes(const struct dir *dir);

/* Returns the dentry with this name, or NULL if absent. */
struct dentry *dir_find(const struct dir *dir, struct bytes name);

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

bool dir_has_order(const struct dir *dir);
/* Returns the memory that the existing entries need in the name order if `added` more names make the directory build
 * it, otherwise 0. */
uint64_t dir_order_cost(const struct dir *dir, size_t added);
/* Builds the name order, if there is none, to speed up dir_list. Returns -ENOMEM, with the directory unchanged, if out
 * of memory. */
int dir_build_order(struct dir *dir, struct mem *mem);

/* Bulk loading: between begin and end, the directory has no name order whatever its size, and dir_list fails an
 * assertion. One sort at the end is much cheaper than inserting the names one by one. If dir_load_end returns -ENOMEM,
 * the load is still in progress. */
void dir_load_begin(struct dir *dir, struct mem *mem);
bool dir_is_loading(const struct dir *dir);
int dir_load_end(struct dir *dir, struct mem *mem);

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
 * the end of the directory. Starts at the first name if after.data is NULL. Without a name order, each call reads all
 * names. */
size_t dir_list(const struct dir *dir, struct bytes after, struct dentry **found, size_t max);

/* Returns the dentry after `previous`, the first one if that is NULL, or NULL at the end. The order is unspecified, and
 * changes when the directory does. */
struct dentry *dir_next(const struct dir *dir, const struct dentry *previous);

#endif
