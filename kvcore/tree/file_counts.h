/* Counts the regular files below each directory, so that the size of a Redis database is known without a walk.
 *
 * Each name of a file counts, and an expired file counts until it is removed. A change updates all ancestors, and a
 * directory that is renamed or detached takes its counts along. The counts are derived data, and are not stored.
 */
#ifndef KV_TREE_FILE_COUNTS_H
#define KV_TREE_FILE_COUNTS_H

#include "kvcore/tree/tree.h"

/* Returns what one name of the inode contributes to the counts of its ancestors. */
static inline struct file_counts file_counts_of(const struct inode *inode)
{
    if (inode_is_dir(inode))
        return inode_dir_part(inode)->below;
    bool is_file = inode_is_file(inode);
    return (struct file_counts){is_file, is_file && inode->flags & INODE_EXPIRES};
}

/* Adds `counts` times `sign`, which is 1 or -1, to `dir` and its ancestors. */
static inline void file_counts_add(struct inode *dir, struct file_counts counts, int sign)
{
    if (!counts.files && !counts.expiring)
        return;
    while (dir) {
        const struct dentry *name = inode_first_dentry(dir);
        struct file_counts *below = &inode_dir_part(dir)->below;
        below->files += (uint64_t)sign * counts.files;
        below->expiring += (uint64_t)sign * counts.expiring;
        dir = name ? name->dir : NULL;
    }
}

/* Returns the counts of a Redis database. Database N is the directory @dbN, and database 0 is the rest of the tree. */
struct file_counts file_counts_of_database(const struct tree *tree, unsigned database);

#endif
