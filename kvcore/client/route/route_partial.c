/* Keeps a mount usable while one shard is down or unresponsive.
 *
 * The kernel reads the attributes of the root, and of each directory on a path, on every lookup. For a mount, the
 * router therefore skips a shard that is down, and waits only once for an unresponsive shard. Until that shard replies,
 * its last known result is used. A request that cannot do without the shard fails after root_wait_ms if the kernel
 * holds the lock of a directory that has names on other shards.
 */
#include "kvcore/client/route/router_internal.h"

/* --- partial results without unresponsive shards --- */

static void on_probed(struct route *route, const struct kv_reply *reply)
{
    (void)reply;
    route->pinned->unresponsive = false;
}

void partial_mark_unresponsive(struct router_shard *shard)
{
    static const struct kv_request stat = {.op = KV_OP_STAT};
    if (shard_is_responsive(shard))
        shard->down_since_ms = router_now_ms(shard->router);
    router_wake_soon(shard->router);
    if (!shard->unresponsive)
        shard->unresponsive = route_send_internal(shard, &stat, on_probed, 0);
}

static bool any_is_responsive(const struct router *router)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->slots && shard_is_responsive(shard))
            return true;
    return false;
}

bool partial_add_subrequests(struct route *parent, const struct kv_request *request, partial_filter *wanted)
{
    struct router *router = parent->router;
    struct router_shard *shard;
    bool takes_all = !router->options.for_mount || !any_is_responsive(router);
    TAILQ_FOREACH(shard, &router->shards, list)
        if (wanted(parent, shard) && (takes_all || shard_is_responsive(shard)) &&
            !route_dir_add_subrequest(parent, request, shard))
            return false;
    return true;
}

bool partial_is_complete(struct route *parent, const struct route *sub, bool has_some)
{
    bool allows_partial = parent->router->options.for_mount, awaits = false;
    const struct route *each;
    TAILQ_FOREACH(each, &parent->subrequests, sibling) {
        if (!sub && allows_partial && each->state == ROUTE_SENT)
            partial_mark_unresponsive(each->pinned);
        if (each->state == ROUTE_DONE)
            has_some = has_some || !each->result.reply.error;
        else
            awaits = awaits || shard_is_responsive(each->pinned);
    }
    const struct kv_reply *error = route_subrequest_error(parent);
    if (error && (!allows_partial || (!has_some && !parent->outstanding))) {
        route_finish(parent, error);
        return false;
    }
    return !parent->outstanding || (allows_partial && has_some && !awaits);
}

/* --- limiting the wait (root_wait_ms) --- */

static int64_t overdue_ms(const struct router_shard *shard)
{
    uint32_t wait_ms = shard->router->options.root_wait_ms;
    return wait_ms && shard->in_map && !shard_is_responsive(shard) ? shard->down_since_ms + wait_ms : INT64_MAX;
}

static bool is_overdue(const struct router_shard *shard)
{
    return overdue_ms(shard) != INT64_MAX && overdue_ms(shard) <= router_now_ms(shard->router) &&
           any_is_responsive(shard->router);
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

uint32_t partial_overdue_shard(const struct route *route, const struct router_shard *shard)
{
    const struct kv_ref *target = route_target(&route->request);
    if (!route->router->options.root_wait_ms || !route->router->map || !locks_divided_dir(route))
        return 0;
    if (!is_overdue(shard) && target)
        shard = route_shard_of(route->router, target);
    return is_overdue(shard) ? shard->number : 0;
}

void partial_tick(struct router *router)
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
            if (!route->cancel_code && (route->overdue_shard = partial_overdue_shard(route, shard)))
                route_cancel(route, -ETIMEDOUT);
}
