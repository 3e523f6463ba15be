/* The properties of a request that determine its route. Pure. */
#ifndef KV_CLIENT_ROUTE_ROUTE_REQUEST_H
#define KV_CLIENT_ROUTE_ROUTE_REQUEST_H

#include "kvcore/base/id.h"
#include "kvcore/rpc/request.h"

/* May a shard take any time to answer? */
bool route_takes_long(const struct kv_request *request);
/* The node by which a request is routed: its first. NULL: it has none. */
const struct kv_ref *route_node(const struct kv_request *request);
/* Its second node. NULL: it has none. */
const struct kv_ref *route_target(const struct kv_request *request);

static inline bool ref_is_root(const struct kv_ref *ref)
{
    return ref->kind == KV_REF_ID ? ref->id == ROOT_ID : ref->kind == KV_REF_KEY && !ref->name.len;
}

/* Does an id decide where the node is, and not a slot? */
static inline bool ref_goes_by_id(const struct kv_ref *ref) { return ref->kind != KV_REF_KEY && ref->id != ROOT_ID; }

#endif
