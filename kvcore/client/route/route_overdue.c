/* Enforces root_wait_ms (router.h): fails a mount's request that has waited that long for one shard while the kernel
 * holds the lock of a directory that has names on other shards.
 */
#include "kvcore/client/route/router_internal.h"

bool router_any_is_responsive(const struct router *router)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->slots && shard_is_responsive(shard))
            return true;
    return false;
}

static int64_t overdue_ms(const struct router_shard *shard)
{
    uint32_t wait_ms = shard->router->options.root_wait_ms;
    return wait_ms && shard->in_map && !shard_is_responsive(shard) ? shard->down_since_ms + wait_ms : INT64_MAX;
}

static bool is_overdue(const struct router_shard *shard)
{
    return overdue_ms(shard) != INT64_MAX && overdue_ms(shard) <= router_now_ms(shard->router) &&
           router_any_is_responsive(shard->router);
}

static bool is_name_in_divided_dir(struct router *router, const struct kv_ref *ref)
{
    return ref && ref->kind == KV_REF_NAME && route_dir_by_id(router, ref->id);
}

static bool locks_divided_dir(const struct route *route)
{
    const struct kv_request *request = &route->request;
    const struct kv_ref *inode = route_inode(request);
    if (request->op == KV_OP_PING && route->parent)
        return locks_divided_dir(route->parent);
    if (is_name_in_divided_dir(route->router, inode) || is_name_in_divided_dir(route->router, route_target(request)))
        return true;
    return inode && route_dir_by_ref(route->router, inode) &&
           (request->op == KV_OP_READDIR || kv_op_info(request->op)->flags & KV_OP_W);
}

uint32_t route_overdue_shard(const struct route *route, const struct router_shard *shard)
{
    const struct kv_ref *target = route_target(&route->request);
    if (!route->router->options.root_wait_ms || !route->router->map || !locks_divided_dir(route))
        return 0;
    if (!is_overdue(shard) && target)
        shard = route_shard_of(route->router, target);
    return is_overdue(shard) ? shard->number : 0;
}

void route_overdue_tick(struct router *router)
{
    const struct router_shard *shard;
    struct route *route;
    bool any_overdue = false;
    TAILQ_FOREACH(shard, &router->shards, list) {
        if (overdue_ms(shard) > router_now_ms(router))
            router_wake_by(router, overdue_ms(shard));
        else
            any_overdue = true;
    }
    if (!any_overdue)
        return;
    TAILQ_FOREACH(shard, &router->shards, list)
        TAILQ_FOREACH(route, &shard->in_flight, by_state)
            if (!route->cancel_code && (route->overdue_shard = route_overdue_shard(route, shard)))
                route_cancel(route, -ETIMEDOUT);
}
