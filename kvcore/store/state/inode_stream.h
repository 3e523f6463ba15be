/* Writes a node as effects that make an equal one in another tree, with its id, times and version. Pure.
 *
 * A value of more than one piece is only given its size; its bytes follow by parcel_put_bytes, as far apart as the
 * caller likes. None of these effects changes the times of another node.
 */
#ifndef KV_STORE_STATE_INODE_STREAM_H
#define KV_STORE_STATE_INODE_STREAM_H

#include "kvcore/base/buf.h"
#include "kvcore/tree/tree.h"

/* Each appends to `out`. -ENOMEM. */

int parcel_put(struct buf *out, const struct effect *effect);

/* Makes the node under this name; without one it is held. 1: the bytes of its value have to follow. */
int parcel_put_node(struct buf *out, const struct node *node, const struct dentry *name);
int parcel_put_name(struct buf *out, const struct node *node, const struct dentry *name);
int parcel_put_xattrs(struct buf *out, const struct node *node);
/* Gives the node its present times and version. */
int parcel_put_stamp(struct buf *out, const struct node *node);
/* Writes the next data from *offset on, at most a chunk, and moves *offset behind them. 1: none are left before
 * `end`. */
int parcel_put_bytes(struct buf *out, const struct node *node, uint64_t *offset, uint64_t end);

/* As effect_decode. */
int parcel_next(struct bytes bytes, size_t *at, struct effect *ret_effect);

#endif
