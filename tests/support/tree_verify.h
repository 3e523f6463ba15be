/* Checks the invariants of a tree that kvcore/tree/tree.h lists. */
#ifndef KV_TESTS_SUPPORT_TREE_VERIFY_H
#define KV_TESTS_SUPPORT_TREE_VERIFY_H

#include "kvcore/tree/tree.h"

/* Aborts if an invariant does not hold. Visits every inode. */
void tree_verify(const struct tree *tree);

#endif
