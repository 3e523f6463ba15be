/* Modifies a tree by one effect (kvcore/tree/effect.h). */
#ifndef KV_TREE_MUTATE_APPLY_H
#define KV_TREE_MUTATE_APPLY_H

#include "kvcore/tree/tree.h"

/* Applies an effect. Returns 0, or a negative error for the rule that the effect breaks; then nothing has changed. */
int tree_apply(struct tree *tree, struct effect *effect);

#endif
