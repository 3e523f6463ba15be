/* Adds, removes and renames directory entries, on behalf of tree_apply. Internal to this folder.
 *
 * The arguments must already be resolved and checked. Each function is atomic: on -ENOMEM nothing has changed. The
 * caller updates times and versions.
 */
#ifndef KV_TREE_MUTATE_NAMES_H
#define KV_TREE_MUTATE_NAMES_H

#include "kvcore/tree/tree.h"

/* Inserts a new inode (inode_new) into the id map and, if it has a name, into its directory. Returns -EEXIST if the id
 * is in use. On error the caller still owns the inode. */
int names_insert(struct tree *tree, struct inode *inode);

/* Adds a hard link to a non-directory. */
int names_link(struct tree *tree, struct inode **inode, struct inode *dir, struct bytes name);

/* Removes a name. After its last name the inode is freed, or is kept with a hold if `hold` is set.
 * A non-empty directory requires `hold`. */
int names_remove(struct tree *tree, struct dentry *dentry, bool hold);

/* Renames `source` to `to_name` in `to_dir`. `target` is the dentry that currently has that name, or NULL; it is
 * removed as by names_remove. This function and the next give the renamed inodes a ctime field if they need one. */
int names_move(struct tree *tree, struct dentry *source, struct inode *to_dir, struct bytes to_name,
               struct dentry *target, bool hold, int64_t ctime_ns, struct inode **ret_inode);

/* Exchanges the inodes of two dentries. */
int names_exchange(struct tree *tree, struct dentry *a, struct dentry *b, int64_t ctime_ns);

/* Drops one hold. Frees the inode if it is unlinked and no holds remain. */
void names_release(struct tree *tree, struct inode *inode);

#endif
