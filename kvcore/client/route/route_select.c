/* Selects the shard for a routed request, and caches the locations of inodes that are not at their origin slot's
 * owner. */
#include "kvcore/client/route/router_internal.h"

struct router_shard *route_shard_of(const struct router *router, const struct kv_ref *ref)
{
    if (!ref_routes_by_id(ref))
        return router_shard(router, router->map->owners[order_queue_index(ref)]);
    const struct id_shard_entry *location = id_shard_map_find(&router->locations, ref->id);
    struct router_shard *seen = location ? router_shard(router, location->shard) : NULL;
    if (seen && (seen->in_map || (seen->backend && !seen->down))) /* a removed shard keeps its unlinked inodes */
        return seen;
    return router_shard(router, router->map->owners[id_slot(ref->id) % SLOTS]);
}

void route_record_location(const struct router_shard *shard, uint64_t id)
{
    struct router *router = shard->router;
    if (!router->map || id == ROOT_ID)
        return;
    if (router->map->owners[id_slot(id) % SLOTS] == shard->number) {
        id_shard_map_remove(&router->locations, id_shard_map_find(&router->locations, id));
        return;
    }
    struct id_shard_entry *location = id_shard_map_add(&router->locations, id);
    if (location)
        location->shard = shard->number;
}

struct router_shard *route_destination(const struct route *route)
{
    const struct router *router = route->router;
    const struct kv_ref *inode = route_inode(&route->request);
    enum kv_op op = route->request.op;
    if (route->queues.count && route->queues.indexes[0] < SLOTS)
        return router_shard(router, router->map->owners[route->queues.indexes[0]]);
    if (!inode)
        return router_any_shard(router, router->origin);
    struct router_shard *shard = route_shard_of(router, inode);
    bool any_can_reply = ref_is_root(inode) && (op == KV_OP_GETXATTR || op == KV_OP_LISTXATTR);
    return any_can_reply ? router_any_shard(router, shard) : shard;
}
