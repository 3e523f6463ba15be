/* Counts the regular files and the bytes below each directory, so that the size of a Redis database and the usage of a
 * directory limit are known without a walk.
 *
 * Each name of a file counts, and an expired file counts until it is removed. A change updates all ancestors, and a
 * directory that is renamed or detached takes its counts along. The counts are derived data, and are not stored.
 *
 * The charge of a name is NAME_CHARGE_BYTES plus the inode's data and xattrs. Unlike the inode's memory, that does not
 * depend on the allocator, so a replica and a restarted node get the same sums. Only the charge of a sparse file may
 * differ between them, by the spare capacity of its chunks.
 *
 * Creating or removing a chain of 4,096 directories would take quadratic time if each one updated all its ancestors.
 * Changes of the bytes alone therefore collect in tree->pending_bytes, which moves to a parent or a child in constant
 * time.
 *
 * A write to a file with a million hard links must not visit them all. Its growth collects in tree->deferred_bytes
 * until a limit or a client needs an exact sum.
 */
#ifndef KV_TREE_FILE_COUNTS_H
#define KV_TREE_FILE_COUNTS_H

#include "kvcore/tree/tree.h"

enum { NAME_CHARGE_BYTES = 96 }; /* about the memory of an empty file */

/* Returns the charge for the value of anything but a directory: its size without the holes. */
static inline uint64_t file_counts_value_bytes(const struct inode *inode)
{
    if (!(inode->flags & INODE_ROPE))
        return inode_inline_len(inode);
    const struct rope *rope = &inode_ext(inode)->rope;
    uint64_t stored = rope_stored_bytes(rope) + inode_cold_bytes(inode);
    return rope->size < stored ? rope->size : stored;
}

/* Returns the charge for the inode's xattrs. A directory's flags are free, so that eviction can always set them. */
uint64_t file_counts_xattr_bytes(const struct inode *inode);

/* Returns the charge for one name of the inode, without the contents of a directory. */
static inline uint64_t file_counts_charge(const struct inode *inode)
{
    return NAME_CHARGE_BYTES + (inode_is_dir(inode) ? 0 : file_counts_value_bytes(inode)) +
           (inode->flags & INODE_EXT ? file_counts_xattr_bytes(inode) : 0);
}

/* Returns what one name of the inode contributes to the counts of its ancestors. For a directory, `bytes` is valid only
 * after file_counts_flush. */
static inline struct file_counts file_counts_of(const struct inode *inode)
{
    bool is_file = inode_is_file(inode);
    struct file_counts counts = {is_file, is_file && inode->flags & INODE_EXPIRES, 0};
    if (inode_is_dir(inode))
        counts = inode_dir_part(inode)->below;
    counts.bytes += file_counts_charge(inode);
    return counts;
}

/* Adds `counts` times `sign`, which is 1 or -1, to `dir` and its ancestors. */
static inline void file_counts_add(struct inode *dir, struct file_counts counts, int sign)
{
    while (dir) {
        const struct dentry *name = inode_first_dentry(dir);
        struct file_counts *below = &inode_dir_part(dir)->below;
        below->files += (uint64_t)sign * counts.files;
        below->expiring += (uint64_t)sign * counts.expiring;
        below->bytes += (uint64_t)sign * counts.bytes;
        inode_dir_part(dir)->is_unchanged = false;
        dir = name ? name->dir : NULL;
    }
}

/* Adds `bytes`, which wraps around for a decrease, to `dir` and its ancestors. */
void file_counts_add_bytes(struct tree *tree, struct inode *dir, uint64_t bytes);
/* Like file_counts_add_bytes, for the directory of each of the inode's names. */
void file_counts_resize(struct tree *tree, const struct inode *inode, uint64_t bytes);
/* Applies tree->deferred_bytes. */
void file_counts_apply_deferred(const struct tree *tree);
/* Returns the part of the file's charge that its names do not count yet. Wraps around for a decrease. */
static inline uint64_t file_counts_deferred(const struct tree *tree, const struct inode *inode)
{
    return tree->deferred_bytes.count ? (uintptr_t)radix_find(&tree->deferred_bytes, inode->id) : 0;
}
/* Applies tree->pending_bytes. Must be called before a directory is freed, or moves in the tree or in memory. */
void file_counts_flush(const struct tree *tree);

/* Returns the charges of all names below the directory, without tree->deferred_bytes. */
uint64_t file_counts_bytes(const struct tree *tree, const struct inode *dir);
/* Returns the charge for one name of the inode, with the contents of a directory. */
uint64_t file_counts_subtree_bytes(const struct tree *tree, const struct inode *inode);

/* Returns the counts of a Redis database. Database N is the directory @dbN, and database 0 is the rest of the tree. */
struct file_counts file_counts_of_database(const struct tree *tree, unsigned database);

#endif
