/* The index of one directory: looks up dentries by name, and lists them in hash order or in name order.
 *
 *   no index     Up to two entries are stored in struct dir itself, so a small directory needs no allocation.
 *   hash index   Extendible hashing: a table of 2^depth pointers to unsorted buckets of up to DIR_BUCKET_MAX
 *                dentries, each with a one-byte tag. A lookup reads one bucket and, thanks to the tag, usually one
 *                dentry. The top bits of the hash select the bucket, so buckets are in hash order and a readdir
 *                cookie is a hash, as in ext4's htree: it stays valid across insertions and removals, and needs no
 *                state on the server. A full bucket splits on its own, which bounds the longest pause.
 *   name index   For sorted listings that start at any name (dir_runs.h). Few other requests need it, so it is a
 *                cache: a directory of more than DIR_UNORDERED_MAX entries builds it when it is listed, and drops it
 *                when half of the entries have changed without a listing. A smaller one is sorted for each listing.
 *
 * Buckets and leaves grow one size class at a time, to minimize the memory per key: each index takes 8 to 10 bytes per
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
struct dir_index;

/* The members are private. */
struct dir {
    uint64_t seed;
    struct dentry *first;
    union {
        struct dentry *second;   /* if `first` is set; may be NULL */
        struct dir_index *index; /* otherwise; may be NULL */
    };
};

/* Cookies 0, 1 and 2 are reserved for the start of a listing and for the mount's "." and "..". */
#define DIR_COOKIE_FIRST 3u

enum { DIR_FIND_MANY_MAX = 16, DIR_UNORDERED_MAX = 1024 };

void dir_init(struct dir *dir, uint64_t hash_seed);
/* Frees the indexes, not the dentries. */
void dir_close(struct dir *dir, struct mem *mem);

size_t dir_count(const struct dir *dir);
/* Returns the memory of the hash index, without the dentries. For more than one bucket, it is an estimate. */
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

/* Removes a dentry. Asserts that it is in the directory. Never fails. */
void dir_remove(struct dir *dir, struct mem *mem, struct dentry *dentry);

/* Replaces `old` with a dentry of the same name, because an inode was reallocated or another inode takes over the name.
 * Never dereferences `old`, which may already be freed. Never fails. */
void dir_replace(struct dir *dir, const struct dentry *old, struct dentry *replacement);

/* Offers a part of the hash index to the mover. Calls for all entries together offer each bucket. */
void dir_move(struct dir *dir, const struct dentry *dentry, struct mem_mover *mover);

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

/* Makes dir_list available until the directory changes. If that needs the name index, sorts about `step_entries` more
 * entries into it, and borrows `mem` for as long as the index exists. Returns 0, -EINPROGRESS if more steps remain, or
 * -ENOMEM. The directory may change between steps. */
int dir_prepare_list(struct dir *dir, struct mem *mem, size_t step_entries);
/* Returns whether the name index is complete. */
bool dir_has_order(const struct dir *dir);

/* Stores up to `max` dentries with a name greater than `after` in `found`, in name order. Returns their number, or 0 at
 * the end of the directory. Starts at the first name if after.data is NULL. Requires dir_prepare_list. */
size_t dir_list(const struct dir *dir, struct bytes after, struct dentry **found, size_t max);

/* Returns the dentry after `previous`, the first one if that is NULL, or NULL at the end. The order is unspecified, and
 * changes when the directory does. */
struct dentry *dir_next(const struct dir *dir, const struct dentry *previous);

#endif
