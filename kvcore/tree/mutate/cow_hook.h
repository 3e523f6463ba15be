/* Lets a snapshot see nodes as they are before they change. A tree has at most one watcher. Without one, this costs
 * each change one branch.
 */
#ifndef KV_TREE_MUTATE_COW_HOOK_H
#define KV_TREE_MUTATE_COW_HOOK_H

#include "kvcore/tree/tree.h"

struct tree_watcher {
    /* The node may be about to change or to go; the change can still fail. Called at least once for each existing node
     * whose attributes, names, value or xattrs a change touches. Must not change the tree. */
    void (*before_change)(struct tree_watcher *watcher, const struct node *node);
    /* A node from another shard may be about to be created. Its id may be older than others in this tree. */
    void (*before_arrival)(struct tree_watcher *watcher, uint64_t id);
};

static inline void watcher_before(const struct tree *tree, const struct node *node)
{
    if (__builtin_expect(tree->cow_hook != NULL, 0))
        tree->cow_hook->before_change(tree->cow_hook, node);
}

#endif
