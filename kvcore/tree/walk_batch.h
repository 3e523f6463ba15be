/* Resolves the keys of several pipelined requests together, before the first of them is executed. No I/O.
 *
 * Each component of a key takes about seven dependent loads, most of which miss the CPU cache in a large store. A batch
 * performs each load for all keys before the next one, so that the misses overlap.
 *
 * The tree remembers the inodes that were found, so the requests need not validate and walk their keys again. It does
 * so only for keys without a symlink or an expiring directory on their path, and forgets all results when an effect may
 * have changed one. The other requests walk their keys as usual, through memory that is now cached.
 */
#ifndef KV_TREE_WALK_BATCH_H
#define KV_TREE_WALK_BATCH_H

#include "kvcore/base/bytes.h"

struct inode;
struct lookup_result;
struct tree;

enum { WALK_BATCH_MAX = 16 };

struct walk_batch {
    struct walk_batch_entry {
        struct bytes key, name;
        struct inode *dir;
        struct inode *inode; /* NULL if the key must be walked again */
    } entries[WALK_BATCH_MAX];
    size_t count;
    size_t next; /* the entry that was last used; requests run in order, so earlier ones are not searched */
};

/* Resolves up to WALK_BATCH_MAX keys, which need not be valid. Borrows their bytes, which must not change, until the
 * next call or walk_batch_clear. */
void walk_batch_run(struct tree *tree, const struct bytes *keys, size_t count);

/* Prefetches the parts of the id map that writes to the batch's keys would change. An overwrite rarely changes the
 * map, so only missing top-level names are considered. */
void walk_batch_prefetch_writes(const struct tree *tree);

/* Prefetches up to WALK_BATCH_MAX inodes, which need not exist, and the names of their directories. A replica calls
 * this for the effects that it is about to apply. */
void walk_batch_prefetch_ids(const struct tree *tree, const uint64_t *ids, size_t count);

/* Forgets the results. Must be called when an inode loses a name, or a directory's expiry is set. */
static inline void walk_batch_clear(struct walk_batch *batch) { batch->count = batch->next = 0; }

/* Must be called when an inode is reallocated. Never dereferences `old`. */
void walk_batch_replace(struct walk_batch *batch, const struct inode *old, struct inode *moved);

/* If the batch has a result for the key at this address, fills *ret_result as tree_walk would, and returns true. The
 * key is then known to be valid. */
bool walk_batch_find(struct walk_batch *batch, struct bytes key, int64_t now_ns, struct lookup_result *ret_result);

#endif
