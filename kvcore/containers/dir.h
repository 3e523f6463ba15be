/* The entries of a directory: its dentries, found by name and listed in two orders.
 *
 *   by hash   extendible hashing: a table of 2^depth pointers to segments of at most DIR_SEGMENT_MAX dentries
 *             each, unsorted, with a one-byte tag per entry; lookup reads a segment and, by the tag, one
 *             dentry. The top bits of the hash choose the segment, so segments lie in hash order and a readdir
 *             position ("cookie") is a hash: it stays valid whatever is inserted and deleted, and needs no
 *             state in the server (as ext4's htree). A full segment splits, which bounds the longest pause.
 *   by name   a B+tree of dentry pointers, for sorted listings from any name.
 *
 * A small directory is one segment and one leaf. Segments and leaves grow by steps, not to their maximum at once,
 * because memory per key is what a store is measured by: both indexes together take about 20 bytes an entry.
 *
 * The hash is XXH3 (xxhash.h), seeded per tree: the seed travels with the data, so a cookie holds on every node. Equal
 * cookies are possible; dir_scan never parts them.
 */
#ifndef KV_CONTAINERS_DIR_H
#define KV_CONTAINERS_DIR_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"

struct dentry;
struct dir;

/* Cookies 0, 1 and 2 are never given to an entry: "from the start" and the mount's "." and "..". */
#define DIR_COOKIE_FIRST 3u

/* NULL: out of memory. */
struct dir *dir_new(struct mem *mem, uint64_t hash_seed);
/* Frees the index, not the dentries. Accepts NULL. */
void dir_free(struct dir *dir, struct mem *mem);

size_t dir_count(const struct dir *dir);

/* NULL: there is no such name. */
struct dentry *dir_find(const struct dir *dir, struct bytes name);

/* Begins to load the memory that dir_find will read for this name into the processor's cache. Three calls, with
 * steps_left 3, 2 and 1 and some work between them, load one thing after the other: tags, pointer, dentry. Changes
 * nothing. */
void dir_fetch(const struct dir *dir, struct bytes name, unsigned steps_left);

/* Adds a dentry, borrowed until dir_remove. CHECKs that the name is new. -ENOMEM: the directory is unchanged. */
int dir_insert(struct dir *dir, struct mem *mem, struct dentry *dentry);

/* BULK: for many new names at once. dir_drop_order drops the order by name. dir_insert, dir_remove and dir_replace then
 * leave it alone, and dir_build_order makes it anew by one sort, which costs a fraction of as many insertions. Until
 * then dir_list must not be called (a CHECK). */
void dir_drop_order(struct dir *dir, struct mem *mem);
bool dir_has_order(const struct dir *dir);
/* -ENOMEM: the directory still has no order. */
int dir_build_order(struct dir *dir, struct mem *mem);

/* Removes a dentry. CHECKs that it is in the directory. Never fails. */
void dir_remove(struct dir *dir, struct mem *mem, struct dentry *dentry);

/* Puts `now` in the place of `was`, which has the same name: a node has moved in memory, or another node takes the
 * name. Compares only pointers, so `was` may point to freed memory. Never fails. */
void dir_replace(struct dir *dir, const struct dentry *was, struct dentry *now);

/* The position of a name in hash order: DIR_COOKIE_FIRST..INT64_MAX. */
uint64_t dir_cookie(const struct dir *dir, struct bytes name);

/* An entry with its position, as hashing found it. */
struct dir_found {
    uint64_t cookie;
    struct dentry *dentry;
};

/* Writes up to `max` dentries with a cookie > `after` to `found`, in cookie order. Returns their number; 0: the end.
 * Entries with the same cookie are never separated, unless they alone exceed `max`, which must be at least 64. */
size_t dir_scan(const struct dir *dir, uint64_t after, struct dir_found *found, size_t max);

/* Writes up to `max` dentries with a name > `after` to `found`, in name order. Returns their number; 0: the end.
 * `after` without data: from the first name. */
size_t dir_list(const struct dir *dir, struct bytes after, struct dentry **found, size_t max);

#endif
