/* A per-request cache of path prefixes, with which a multi-key request skips the directories that an earlier key has
 * already traversed. No I/O.
 *
 * An entry maps a starting directory and a text to the directory that the first n bytes of the text lead to. The text
 * is a chunk of a key, or a symlink's target. An entry never spans a symlink, a missing name or the last component, so
 * the walk itself still produces every result and error. Creating names and removing files invalidates no entries.
 */
#ifndef KV_TREE_WALK_CACHE_H
#define KV_TREE_WALK_CACHE_H

#include "kvcore/tree/tree.h"

struct walk_cache {
    struct walk_cache_entry *entries; /* allocated on first use; if that fails, nothing is skipped */
    uint64_t generation;
    const struct slot_set *slots;
    int64_t now_ns;
    uint64_t misses; /* for tests */
};

void walk_cache_close(struct walk_cache *cache);

/* Drops all entries, and sets the arguments for the following walks. Until the next reset, the keys of these walks must
 * remain in memory, and no directory that they traverse may be removed or renamed. */
void walk_cache_reset(struct walk_cache *cache, const struct slot_set *slots, int64_t now_ns);

/* Advances *dir and *rest over leading directories. *rest must be equal to a suffix of `key`, but may be a copy. */
void walk_cache_skip_key(struct walk_cache *cache, const struct tree *tree, struct bytes key, struct inode **dir,
                         struct bytes *rest);

/* Like walk_cache_skip_key, where *rest is the target of the symlink `link` in *dir. */
void walk_cache_skip_target(struct walk_cache *cache, const struct tree *tree, const struct inode *link,
                            struct inode **dir, struct bytes *rest);

#endif
