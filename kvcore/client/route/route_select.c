/* Where a route goes. */
#include "kvcore/client/route/router_internal.h"

struct router_shard *route_shard_of(const struct router *router, const struct kv_ref *ref)
{
    if (!ref_goes_by_id(ref))
        return router_shard(router, router->map->owners[lane_of(ref)]);
    const struct place *place = places_find(&router->places, ref->id);
    struct router_shard *seen = place ? router_shard(router, place->shard) : NULL;
    if (seen && (seen->in_map || (seen->backend && !seen->down))) /* a removed shard keeps its nameless files */
        return seen;
    return router_shard(router, router->map->owners[id_slot(ref->id) % SLOTS]);
}

void route_learn(const struct router_shard *shard, uint64_t id)
{
    struct router *router = shard->router;
    if (!router->map || id == ROOT_ID)
        return;
    if (router->map->owners[id_slot(id) % SLOTS] == shard->number) {
        places_remove(&router->places, places_find(&router->places, id));
        return;
    }
    struct place *place = places_add(&router->places, id);
    if (place)
        place->shard = shard->number;
}

struct router_shard *route_destination(const struct route *route)
{
    const struct router *router = route->router;
    const struct kv_ref *node = route_node(&route->request);
    enum kv_op op = route->request.op;
    if (route->lanes.count && route->lanes.indexes[0] < SLOTS)
        return router_shard(router, router->map->owners[route->lanes.indexes[0]]);
    if (!node)
        return router_any_shard(router, router->origin);
    struct router_shard *shard = route_shard_of(router, node);
    bool any_knows = ref_is_root(node) && (op == KV_OP_GETXATTR || op == KV_OP_LISTXATTR);
    return any_knows ? router_any_shard(router, shard) : shard;
}
