/* Extracts the properties by which a client routes a request to a shard: its inodes, and whether it may block. No I/O.
 */
#ifndef KV_CLIENT_ROUTE_ROUTE_REQUEST_H
#define KV_CLIENT_ROUTE_ROUTE_REQUEST_H

#include "kvcore/base/id.h"
#include "kvcore/rpc/request.h"

/* Returns whether the request may block indefinitely at a shard. */
bool route_may_block(const struct kv_request *request);
/* Returns the request's first inode, which determines its shard, or NULL if it has none. */
const struct kv_ref *route_inode(const struct kv_request *request);
/* Returns the request's second inode, or NULL if it has none. */
const struct kv_ref *route_target(const struct kv_request *request);

static inline bool ref_is_root(const struct kv_ref *ref)
{
    return ref->kind == KV_REF_ID ? ref->id == ROOT_ID : ref->kind == KV_REF_KEY && !ref->name.len;
}

/* Returns whether the reference is routed by inode id rather than by slot. */
static inline bool ref_routes_by_id(const struct kv_ref *ref) { return ref->kind != KV_REF_KEY && ref->id != ROOT_ID; }

#endif
