/* Lets the keys of one request skip the directories that an earlier key has passed. Pure.
 *
 * An entry says: from this directory, the first n bytes of this text lead to that directory. The text is a chunk of a
 * key, or the target of a symlink. An entry never passes a symlink, a missing name or the last component, so the walk
 * itself still finds every result and every error. Creating names and removing files leaves all entries valid.
 */
#ifndef KV_TREE_WALK_CACHE_H
#define KV_TREE_WALK_CACHE_H

#include "kvcore/tree/tree.h"

struct walk_cache {
    struct walk_cache_entry *entries; /* allocated on first use; without memory, nothing is skipped */
    uint64_t generation;
    const struct slot_set *slots;
    int64_t now_ns;
    uint64_t misses; /* for tests */
};

void walk_cache_close(struct walk_cache *cache);

/* Drops all entries, and sets the arguments of the walks that follow. Until the next reset their keys must stay in
 * memory, and no directory that they pass may be removed or renamed. */
void walk_cache_reset(struct walk_cache *cache, const struct slot_set *slots, int64_t now_ns);

/* Advances *dir and *rest over leading directories. *rest must equal the end of `key`, but may be a copy of it. */
void walk_cache_skip_key(struct walk_cache *cache, const struct tree *tree, struct bytes key, struct node **dir,
                         struct bytes *rest);

/* The same for the target of the symlink `link` in *dir, which is *rest. */
void walk_cache_skip_target(struct walk_cache *cache, const struct tree *tree, const struct node *link,
                            struct node **dir, struct bytes *rest);

#endif
