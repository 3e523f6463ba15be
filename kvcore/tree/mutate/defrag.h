/* Moves a tree's allocations, so that the allocator can return partly used pages. The mover decides which blocks move.
 * Nothing changes but addresses, so this needs no effect and also runs on a replica and during a snapshot. No I/O.
 */
#ifndef KV_TREE_MUTATE_DEFRAG_H
#define KV_TREE_MUTATE_DEFRAG_H

#include "kvcore/tree/tree.h"

/* Offers the next few inodes to the mover, with their values and index entries. Invalidates all pointers into the tree,
 * so it must not run during a request. Returns false at the end of a pass, and rewinds the cursor. */
bool defrag_step(struct tree *tree, struct tree_cursor *cursor, struct mem_mover *mover);

#endif
