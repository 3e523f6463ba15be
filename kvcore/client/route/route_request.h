/* Extracts the properties by which a client routes a request to a shard: its inodes, and whether it may block. Also
 * copies a request. No I/O.
 */
#ifndef KV_CLIENT_ROUTE_ROUTE_REQUEST_H
#define KV_CLIENT_ROUTE_ROUTE_REQUEST_H

#include "kvcore/base/id.h"
#include "kvcore/base/spread.h"
#include "kvcore/rpc/request.h"

/* Returns whether the request may block indefinitely at a shard. */
static inline bool route_may_block(enum kv_op op, enum kv_option options)
{
    const struct kv_op_info *info = kv_op_info(op);
    return info->flags & KV_OP_T && (options & KV_OPT_WAIT || !(info->options & KV_OPT_WAIT));
}

/* Returns the request's first inode, which determines its shard, or NULL if it has none. */
const struct kv_ref *route_inode(const struct kv_request *request);
/* Returns the request's second inode, or NULL if it has none. */
const struct kv_ref *route_target(const struct kv_request *request);

/* Returns the total length of the request's byte strings. */
size_t route_request_bytes(const struct kv_request *request);
/* Copies the data that the request borrows, and points the request at the copies. `refs` and `values` have room for
 * inode_count elements, and `at` for route_request_bytes. */
void route_request_copy(struct kv_request *request, struct kv_ref *refs, struct bytes *values, char *at);

static inline bool ref_is_root(const struct kv_ref *ref)
{
    return ref->kind == KV_REF_ID ? ref->id == ROOT_ID : ref->kind == KV_REF_KEY && !ref->name.len;
}

/* Returns the root or the spread directory that the reference names, or NULL if it names another inode. */
const struct spread_dir *ref_spread_dir(const struct spread_table *spreads, const struct kv_ref *ref);
/* Returns the slot by which the reference is routed, or -1 if it is routed by inode id. */
int ref_slot(const struct spread_table *spreads, const struct kv_ref *ref);

/* Returns whether the reference has an id that a shard may not know. */
static inline bool ref_has_id(const struct kv_ref *ref) { return ref->kind != KV_REF_KEY && ref->id != ROOT_ID; }

#endif
