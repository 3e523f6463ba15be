/* Modifies an inode's value, whether inline or in a rope, on behalf of tree_apply. Internal to this folder.
 *
 * Each function returns 0, or a negative error with the value unchanged: -ENOMEM if out of memory, or -EFBIG if the
 * value would exceed VALUE_BYTES_MAX. If the inode is reallocated, the function updates the id map and the parent
 * directory, and stores the new address in *inode.
 */
#ifndef KV_TREE_MUTATE_VALUE_H
#define KV_TREE_MUTATE_VALUE_H

#include "kvcore/tree/tree.h"

/* Adds optional fields or the extension (inode_add_fields), unless the inode has them. */
int value_add_fields(struct tree *tree, struct inode **inode, unsigned fields);

/* Updates the id map and the expiry index after an inode was copied from `old` to `moved`. Never dereferences `old`. */
void value_update_indexes(struct tree *tree, const struct inode *old, struct inode *moved);
/* Like value_update_indexes, and also updates the inode's names. */
void value_update_pointers(struct tree *tree, const struct inode *old, struct inode *moved);

/* Replaces the whole value. */
int value_set(struct tree *tree, struct inode **inode, struct bytes value);

/* Applies an effect on the value of a file. The source of a copy must be a file too. Returns -EINVAL if that is too
 * short, if the ranges of a copy within one file overlap, or if an extent is invalid. */
int value_apply(struct tree *tree, struct inode **inode, const struct effect *effect);

#endif
