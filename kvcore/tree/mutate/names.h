/* Gives, removes and moves names. Internal to this folder: tree_apply calls these functions.
 *
 * They take resolved and checked arguments, and do either the whole change or, on -ENOMEM, nothing. The caller updates
 * times and versions.
 */
#ifndef KV_TREE_MUTATE_NAMES_H
#define KV_TREE_MUTATE_NAMES_H

#include "kvcore/tree/tree.h"

/* Enters a new node under its name in `dir`, and in the id map. The node comes from node_new, with its name inside; a
 * directory has its ext and index already. -EEXIST: the id is taken; -ENOMEM. After an error the node still belongs to
 * the caller. */
int names_enter(struct tree *tree, struct node *node, struct node *dir, struct bytes name);

/* Enters a new node without a name, which gets one hold. Not for directories. After an error the node still belongs to
 * the caller, but may have moved. */
int names_enter_unnamed(struct tree *tree, struct node **node);

/* Gives one more name to a node that is not a directory. */
int names_link(struct tree *tree, struct node **node, struct node *dir, struct bytes name);

/* Removes a name. A node without names left is freed, or with `hold` kept; a node to be kept must have an ext, as every
 * node with several names has. A directory with entries must be held. */
int names_remove(struct tree *tree, struct dentry *dentry, bool hold);

/* Moves `source` to (to_dir, to_name). `target` is the dentry that has this name now, or NULL; it is removed as by
 * names_remove. */
int names_move(struct tree *tree, struct dentry *source, struct node *to_dir, struct bytes to_name,
               struct dentry *target, bool hold, struct node **ret_node);

/* Exchanges the nodes of two dentries. */
int names_exchange(struct tree *tree, struct dentry *a, struct dentry *b);

/* Removes one hold of a node. A nameless node without holds is freed. */
void names_release(struct tree *tree, struct node *node);

#endif
