/* Writes a tree as text: everything that any function can read from it, in a fixed order. So two trees are compared by
 * comparing text. This includes what the model does not know: holes, the order of a node's names, readdir positions,
 * sequences. */
#ifndef KV_TESTS_SUPPORT_TREE_DUMP_H
#define KV_TESTS_SUPPORT_TREE_DUMP_H

#include "kvcore/tree/tree.h"

/* To be freed. */
char *tree_dump(const struct tree *tree);

/* Prints the first line that differs; 0 where there is none. */
int tree_dump_compare(const char *expected, const char *found);

#endif
