/* Maps inode ids to inodes. The root is not in the map; it is tree->root.
 *
 * Each hash slot has a radix map, keyed by the id's sequence number minus tree->base_sequence. The base may be a large
 * random number (tree_set_base_sequence), and small keys are found in fewer steps.
 */
#ifndef KV_TREE_ID_MAP_H
#define KV_TREE_ID_MAP_H

#include "kvcore/tree/tree.h"

/* Inserts an inode, or updates the address of a reallocated one. Returns -EEXIST if the id is the root's or is below
 * the base sequence, and -ENOMEM if out of memory. An update never fails. */
int id_map_set(struct tree *tree, struct inode *inode);
struct inode *id_map_remove(struct tree *tree, uint64_t id);
void id_map_move(struct tree *tree, uint64_t id, struct mem_mover *mover);
void id_map_close(struct tree *tree);

#endif
