#include "kvcore/tree/mutate/defrag.h"

#include "kvcore/tree/file_counts.h"
#include "kvcore/tree/id_map.h"
#include "kvcore/tree/mutate/value.h"

enum { MOVABLE_ENTRIES_MAX = 256 }; /* moving a directory updates all its entries */

static bool is_movable(const struct inode *inode)
{
    return inode_is_dir(inode) ? dir_count(inode_dir(inode)) <= MOVABLE_ENTRIES_MAX
                               : inode_nlink(inode) <= INODE_MOVABLE_LINKS_MAX;
}

static struct inode *move_inode(struct tree *tree, struct inode *old, struct mem_mover *mover)
{
    struct inode *inode = is_movable(old) ? mover->move(mover, old) : old;
    value_update_pointers(tree, old, inode);
    if (inode == old || !inode_is_dir(inode))
        return inode;
    dir_path_invalidate(tree);
    for (struct dentry *entry = NULL; (entry = dir_next(inode_dir(inode), entry));)
        entry->dir = inode;
    return inode;
}

bool defrag_step(struct tree *tree, struct tree_cursor *cursor, struct mem_mover *mover)
{
    struct inode *inodes[TREE_CURSOR_BATCH];
    size_t count = tree_cursor_next(tree, cursor, TREE_CURSOR_BATCH, inodes);
    file_counts_flush(tree);
    for (size_t i = 0; i < count; i++) {
        struct inode *inode = move_inode(tree, inodes[i], mover);
        inode_move_parts(inode, &tree->mem, mover);
        id_map_move(tree, inode->id, mover);
        const struct dentry *name = inode_first_dentry(inode);
        if (name)
            dir_move(inode_dir(name->dir), name, mover);
        if (inode->flags & INODE_EXPIRES)
            expiry_index_move(expiry_index_for(&tree->expiry, inode), inode, mover);
    }
    return count;
}
