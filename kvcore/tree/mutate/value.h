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

/* Writes at an offset, extending the value if needed. */
int value_write(struct tree *tree, struct inode **inode, uint64_t offset, struct bytes data);

/* Truncates the value, or extends it with a hole. */
int value_truncate(struct tree *tree, struct inode **inode, uint64_t size);

/* Punches a hole. If `extend` is set, also extends the value to at least the end of the range. */
int value_punch(struct tree *tree, struct inode **inode, uint64_t offset, uint64_t length, bool extend);

/* Copies bytes from another file or within this one. Returns -EINVAL if the source is too short or the ranges
 * overlap. */
int value_copy(struct tree *tree, struct inode **inode, uint64_t offset, const struct inode *source,
               uint64_t source_offset, uint64_t length);

#endif
