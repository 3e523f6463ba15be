/* Makes a route wait for its next attempt: for earlier routes, for a newer map, or for the end of a backoff. */
#include "kvcore/client/route/router_internal.h"

enum { REDIRECT_WAIT_MAX_MS = 64 }; /* the delay after an unhelpful redirect doubles from 1 ms up to this */

void route_block(struct route *route)
{
    struct router *router = route->router;
    struct route *before = TAILQ_LAST(&router->blocked, route_list);
    while (before && before->sequence > route->sequence)
        before = TAILQ_PREV(before, route_list, by_state);
    if (before)
        TAILQ_INSERT_AFTER(&router->blocked, before, route, by_state);
    else
        TAILQ_INSERT_HEAD(&router->blocked, route, by_state);
    route->state = ROUTE_BLOCKED;
    order_queue_set_state(route->router->queues, &route->queues, ORDER_BLOCKED, 0);
    if (route->due_ms)
        router_wake_by(router, route->due_ms);
}

/* Earlier routes may be blocked too, so the route is readmitted only by a tick, which processes them all in order. */
static void block_until(struct route *route, int64_t due_ms)
{
    route_dequeue(route);
    route_drop_subrequests(route);
    route->due_ms = due_ms;
    if (route->withdrawn && !route->cancel_code)
        route->cancel_code = -EINTR;
    route_start_deadline(route, 0);
    route_block(route);
    router_wake_soon(route->router);
}

void route_retry(struct route *route) { block_until(route, 0); }

static int64_t redirect_wait_ms(struct route *route)
{
    int64_t wait_ms = route->redirects < 16 ? 1 << route->redirects++ : REDIRECT_WAIT_MAX_MS;
    return wait_ms < REDIRECT_WAIT_MAX_MS ? wait_ms : REDIRECT_WAIT_MAX_MS;
}

void route_retry_later(struct route *route, struct router_shard *shard, const struct kv_reply *reply)
{
    if (reply != &route->result.reply)
        memcpy(route->result.reply.text, reply->text, sizeof reply->text);
    if (shard && reply->routing_version && reply->error != -ESTALE)
        router_hint_map(shard, reply->routing_version);
    block_until(route, router_now_ms(route->router) + redirect_wait_ms(route));
}

void route_recheck(struct route *route, const struct kv_reply *reply)
{
    route->rechecked = true;
    router_refresh(route->router, 0);
    route->redirects = 16;
    route_retry_later(route, NULL, reply);
}

bool route_can_reroute(const struct route *route)
{
    return route_is_unsent(route) || route->suits_any_shard || !(kv_op_info(route->request.op)->flags & KV_OP_W);
}

void route_reroute(struct route *route, bool force)
{
    if (route->cancel_code || route->is_rerouting)
        return;
    if (!force && (route->pinned || !route_can_reroute(route) || route_destination(route) == route->shard))
        return;
    route->is_rerouting = true;
    route->is_uncertain = !route_can_reroute(route); /* the shard may connect before the backend reports */
    backend_cancel(route->shard->backend, &route->shard_call, KV_MOVED);
}

static void requeue_all(struct route_list *routes)
{
    struct route *route;
    TAILQ_FOREACH(route, routes, sibling) {
        enum order_state state = route->queues.state;
        requeue_all(&route->subrequests);
        if (!route->queues.count)
            continue;
        order_queue_set_state(route->router->queues, &route->queues, ORDER_NONE, 0);
        route_assign_queues(route);
        order_queue_set_state(route->router->queues, &route->queues, state, route->shard ? route->shard->number : 0);
    }
}

/* A key may have changed its owner between the two maps although its new slot has not. */
void routes_requeue(struct router *router)
{
    requeue_all(&router->routes);
    for (unsigned i = 0; i < ORDER_QUEUES; i++)
        router->queues[i].serialized = true;
}
