/* A copy-on-write hook, through which a snapshot in progress saves inodes before they are modified. A tree has one
 * hook for each such snapshot. Without a hook, the cost is one branch per change.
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
    struct cow_hook *next;
};

static inline void cow_hook_notify(const struct tree *tree, const struct inode *inode)
{
    for (struct cow_hook *hook = tree->cow_hook; __builtin_expect(hook != NULL, 0); hook = hook->next)
        hook->before_change(hook, inode);
}

#endif
