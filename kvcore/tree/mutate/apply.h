/* Applies effects, the primitive mutations of kvcore/tree/effect.h. They are the only way to modify a loaded tree. No
 * I/O.
 */
#ifndef KV_TREE_MUTATE_APPLY_H
#define KV_TREE_MUTATE_APPLY_H

#include "kvcore/tree/tree.h"

/* Applies an effect. Returns 0, or a negative error if the effect cannot be applied, in which case nothing has
 * changed. */
int tree_apply(struct tree *tree, struct effect *effect);

#endif
