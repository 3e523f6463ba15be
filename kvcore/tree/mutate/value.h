/* Changes one node's value, wherever that lies. Internal to this folder: tree_apply calls these functions.
 *
 * Each returns 0, or a negative error with nothing changed. If the node had to move in memory, the function updates the
 * id map and the directory, and puts the new address into *node.
 */
#ifndef KV_TREE_MUTATE_VALUE_H
#define KV_TREE_MUTATE_VALUE_H

#include "kvcore/tree/tree.h"

/* Gives the node an ext. -ENOMEM. */
int value_extend(struct tree *tree, struct node **node);

/* Replaces the whole value. -ENOMEM. */
int value_set(struct tree *tree, struct node **node, struct bytes value);

/* Writes at an offset, growing the value if needed. -ENOMEM; -EFBIG: beyond VALUE_BYTES_MAX. */
int value_write(struct tree *tree, struct node **node, uint64_t offset, struct bytes data);

/* Cuts the value, or extends it by a hole. -ENOMEM; -EFBIG. */
int value_truncate(struct tree *tree, struct node **node, uint64_t size);

/* Makes a range a hole; with `extend` the size becomes at least the range's end. -ENOMEM; -EFBIG. */
int value_punch(struct tree *tree, struct node **node, uint64_t offset, uint64_t length, bool extend);

/* Copies bytes from another file or within this one. -ENOMEM; -EFBIG; -EINVAL: the source is too short, or the two
 * ranges overlap. */
int value_copy(struct tree *tree, struct node **node, uint64_t offset, const struct node *source,
               uint64_t source_offset, uint64_t length);

#endif
