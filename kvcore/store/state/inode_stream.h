/* Encodes an inode as a sequence of tree mutations (effects) that recreate it in another tree, with the same id, times
 * and version. Used by slot migrations and cross-shard renames. Does no I/O.
 *
 * For a value of more than one piece only the size is encoded at first. The caller sends the data with
 * inode_stream_put_bytes, at any later time. None of these effects changes the times of another inode.
 */
#ifndef KV_STORE_STATE_INODE_STREAM_H
#define KV_STORE_STATE_INODE_STREAM_H

#include "kvcore/base/buf.h"
#include "kvcore/tree/tree.h"

/* Each inode_stream_put function appends to `out`, and returns -ENOMEM on failure. */

int inode_stream_put(struct buf *out, const struct effect *effect);

/* Creates the inode under this name, or as a held, unlinked inode if `name` is NULL. Returns 1 if its data must follow,
 * otherwise 0. */
int inode_stream_put_inode(struct buf *out, const struct inode *inode, const struct dentry *name);
int inode_stream_put_name(struct buf *out, const struct inode *inode, const struct dentry *name);
/* Appends the mode, owner and xattrs. */
int inode_stream_put_attrs(struct buf *out, const struct inode *inode);
/* Sets the inode's current times and version. */
int inode_stream_put_stamp(struct buf *out, const struct inode *inode);
/* Encodes at most one chunk of data from *offset on, and advances *offset. Returns 1 if no data is left before
 * `end`. */
int inode_stream_put_bytes(struct buf *out, const struct inode *inode, uint64_t *offset, uint64_t end);

/* Decodes the next effect; see effect_decode. */
int inode_stream_next(struct bytes bytes, size_t *at, struct effect *ret_effect);

#endif
