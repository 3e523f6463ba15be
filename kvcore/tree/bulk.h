/* Tracks the directories whose sorted name index is dropped during a bulk load, so that it can be rebuilt afterwards.
 * See tree_bulk_begin.
 */
#ifndef KV_TREE_BULK_H
#define KV_TREE_BULK_H

struct inode;
struct tree;

/* Must be called before a name is inserted into `dir`. During a bulk load, may drop the directory's name index. */
void bulk_before_insert(struct tree *tree, struct inode *dir);

void bulk_free(struct tree *tree);

#endif
