/* A copy-on-write hook, through which a snapshot in progress saves inodes before they are modified. A tree has at most
 * one hook. Without a hook, the cost is one branch per change.
 */
#ifndef KV_TREE_MUTATE_COW_HOOK_H
#define KV_TREE_MUTATE_COW_HOOK_H

#include "kvcore/tree/tree.h"

struct cow_hook {
    /* Called before an inode is modified or freed, although the change may still fail. Called at least once for each
     * existing inode whose attributes, names, value or xattrs are affected. Must not modify the tree. */
    void (*before_change)(struct cow_hook *hook, const struct inode *inode);
    /* Called before an inode from another shard is created. Its id may be lower than existing ids in this tree. */
    void (*before_import)(struct cow_hook *hook, uint64_t id);
};

static inline void cow_hook_notify(const struct tree *tree, const struct inode *inode)
{
    if (__builtin_expect(tree->cow_hook != NULL, 0))
        tree->cow_hook->before_change(tree->cow_hook, inode);
}

#endif
