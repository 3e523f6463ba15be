/* Dumps all observable state of a tree as text, in a fixed order, so that two trees can be compared. Unlike
 * tree_model.h, the dump covers holes, the order of an inode's links, readdir cookies and id sequences.
 */
#ifndef KV_TESTS_SUPPORT_TREE_DUMP_H
#define KV_TESTS_SUPPORT_TREE_DUMP_H

#include "kvcore/tree/tree.h"

/* Returns the dump, which the caller must free. */
char *tree_dump(const struct tree *tree);

/* Returns 0 if the dumps are equal. Otherwise prints the first differing line and returns 1. */
int tree_dump_compare(const char *expected, const char *found);

#endif
