/* Measures the memory of one inode or name, as struct mem counts it. Allocations are taken at their real size. The
 * indexes are estimated from their number of entries, because walking them would take too long.
 */
#ifndef KV_TREE_FOOTPRINT_H
#define KV_TREE_FOOTPRINT_H

#include "kvcore/tree/tree.h"

/* Includes an inline value, the xattrs, a directory's hash index, and a share of the id map and the expiry index.
 * Excludes a rope (rope_add_memory) and separately allocated names. */
uint64_t footprint_of_inode(const struct tree *tree, const struct inode *inode);

/* Returns 0 for NULL, and for a name that is embedded in its inode. */
uint64_t footprint_of_name(const struct dentry *name);

#endif
