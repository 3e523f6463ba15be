#include "kvcore/tree/dir_limit.h"

#include "kvcore/base/error.h"
#include "kvcore/containers/size_class.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

struct dir_limit *dir_limit_above(const struct tree *tree, const struct inode *inode)
{
    while (inode && tree->limits.count) {
        struct dir_limit *limit = dir_limit_of(tree, inode);
        if (limit)
            return limit;
        const struct dentry *name = inode_first_dentry(inode);
        inode = name ? name->dir : NULL;
    }
    return NULL;
}

struct dir_limit *dir_limit_outer(const struct tree *tree, const struct dir_limit *limit)
{
    return dir_limit_above(tree, inode_dir_parent(tree_find(tree, limit->id)));
}

struct dir_limit *dir_limit_next(const struct tree *tree, uint64_t after_id)
{
    uint64_t id;
    return radix_next(&tree->limits, after_id + 1, &id);
}

bool dir_limit_is_removed(const struct tree *tree, const struct dir_limit *limit)
{
    return !inode_is_within(tree_find(tree, limit->id), tree->root);
}

uint64_t dir_limit_used(const struct tree *tree, const struct dir_limit *limit)
{
    file_counts_apply_deferred(tree);
    return file_counts_bytes(tree, tree_find(tree, limit->id));
}

uint64_t dir_limit_cost(const struct tree *tree, const struct inode *dir)
{
    enum { INDEX_BYTES = 256 }; /* new branches of tree->limits */
    return dir_limit_of(tree, dir) ? 0 : size_class_ceil(sizeof(struct dir_limit)) + INDEX_BYTES;
}

int dir_limit_reserve(struct tree *tree, const struct inode *dir)
{
    if (radix_find(&tree->limits, dir->id))
        return 0;
    struct dir_limit *limit = mem_calloc(&tree->mem, sizeof *limit);
    if (!limit)
        return -ENOMEM;
    limit->id = dir->id;
    int rc = radix_set(&tree->limits, &tree->mem, dir->id, limit);
    if (rc < 0)
        mem_free(&tree->mem, limit);
    return rc;
}

void dir_limit_update(struct tree *tree, struct inode *dir)
{
    struct dir_limit *limit = radix_find(&tree->limits, dir->id);
    if (!limit)
        return;
    uint64_t max_bytes = dir_policy_limit_bytes(dir);
    dir_limit_count(dir, (max_bytes > 0) - (limit->max_bytes > 0));
    limit->max_bytes = max_bytes;
    limit->exhausted_steps = 0;
    if (!max_bytes)
        dir_limit_remove(tree, dir);
}

void dir_limit_remove(struct tree *tree, const struct inode *dir)
{
    if (tree->limits.count)
        mem_free(&tree->mem, radix_remove(&tree->limits, &tree->mem, dir->id));
}

void dir_limit_count(const struct inode *dir, int change)
{
    for (; change && dir; dir = inode_dir_parent(dir))
        inode_dir_part(dir)->limits += (uint16_t)change;
}
