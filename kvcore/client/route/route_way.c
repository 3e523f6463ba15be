/* Where a route goes, and whether it may go now. */
#include "kvcore/client/route/router_parts.h"

/* --- where things are ------------------------------------------------------------------------------------------- */

const struct kv_ref *route_node(const struct kv_request *request)
{
    const char *args = kv_op_info(request->op)->args;
    if (args[args[0] == '?'] == 'n')
        return &request->node;
    return request->node_count ? &request->nodes[0] : NULL;
}

const struct kv_ref *route_target(const struct kv_request *request)
{
    bool has_two = request->op == KV_OP_RENAME || request->op == KV_OP_LINK || request->op == KV_OP_COPY;
    return has_two ? &request->target : NULL;
}

static uint16_t lane_of(const struct kv_ref *ref)
{
    if (ref_goes_by_id(ref))
        return (uint16_t)(SLOTS + (ref->id * 0x9e3779b97f4a7c15ull >> 40) % SLOTS);
    return ref->kind == KV_REF_ID ? 0 : (uint16_t)key_slot(ref->name);
}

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
    if (route->lane_count && route->lanes[0] < SLOTS)
        return router_shard(router, router->map->owners[route->lanes[0]]);
    if (!node)
        return router_any_shard(router, router->origin);
    struct router_shard *shard = route_shard_of(router, node);
    bool any_knows = ref_is_root(node) && (op == KV_OP_GETXATTR || op == KV_OP_LISTXATTR);
    return any_knows ? router_any_shard(router, shard) : shard;
}

/* --- lanes ------------------------------------------------------------------------------------------------------ */

bool route_takes_long(const struct kv_request *request)
{
    const struct kv_op_info *info = kv_op_info(request->op);
    return info->flags & KV_OP_T && (request->options & KV_OPT_WAIT || !(info->options & KV_OPT_WAIT));
}

/* A request that may wait for long is in no lane, since it would hold up the others. Nor is one for the root, which is
 * on every shard. */
void lanes_find(struct route *route)
{
    const struct kv_request *request = &route->request;
    const struct kv_ref *node = route_node(request), *target = route_target(request);
    route->lane_count = 0;
    if (!node || route_takes_long(request) || request->op == KV_OP_KEEP || request->op == KV_OP_RELEASE)
        return;
    for (size_t i = 0; i < request->node_count; i++)
        route->lanes[route->lane_count++] = lane_of(&request->nodes[i]);
    if (request->node_count || ref_is_root(node))
        return;
    route->lanes[route->lane_count++] = lane_of(node);
    if (target)
        route->lanes[route->lane_count++] = lane_of(target);
}

void lanes_use(struct route *route, enum lane_use use)
{
    struct router *router = route->router;
    for (uint32_t i = 0; i < route->lane_count; i++) {
        struct lane *lane = &router->lanes[route->lanes[i]];
        lane->held += (use == LANE_HELD) - (route->lane_use == LANE_HELD);
        lane->flying += (use == LANE_FLYING) - (route->lane_use == LANE_FLYING);
        if (use == LANE_FLYING)
            lane->shard = (uint16_t)route->at->number;
    }
    route->lane_use = use;
}

void lanes_leave(struct route *route)
{
    struct router *router = route->router;
    for (uint32_t i = 0; i < route->lane_count && route->lane_use != LANE_NONE; i++)
        if (router->lanes[route->lanes[i]].held)
            router_wake_soon(router);
    lanes_use(route, LANE_NONE);
}

void lanes_set_careful(const struct route *route, bool careful)
{
    for (uint32_t i = 0; i < route->lane_count; i++)
        route->router->lanes[route->lanes[i]].careful = careful;
}

bool lanes_are_free(const struct route *route, const struct router_shard *shard)
{
    for (uint32_t i = 0; i < route->lane_count; i++) {
        const struct lane *lane = &route->router->lanes[route->lanes[i]];
        if (lane->held || (lane->flying && (lane->careful || lane->shard != (uint16_t)shard->number)))
            return false;
    }
    return true;
}
