/* Seeks a node that is not at the shard where its id was expected (docs/reference/protocol.md, "Ids"). All shards are
 * asked at once, and the first that has the node ends the search. So a shard that is down holds up only the search for
 * a node that no other has.
 *
 * A node may pass from a shard that has not been asked yet to one that has. So it is gone only after two rounds between
 * which nothing has arrived anywhere. Between independent nodes nothing moves, and one round is enough.
 */
#include "kvcore/client/route/router_internal.h"

enum { VAIN_MAX = 4 }; /* so often a shard may deny a node that it has when it is asked again */

static void on_part(struct route *route, struct route *part);

static const struct kv_ref *sought_of(const struct route *route)
{
    return route->seek.target ? route_target(&route->request) : route_node(&route->request);
}

static void ask_all(struct route *route)
{
    struct router *router = route->router;
    struct router_shard *shard;
    struct kv_request stat = {.op = KV_OP_STAT,
                              .options = router_in_cluster(router) ? KV_OPT_MAP : 0,
                              .node = kv_ref_id(sought_of(route)->id),
                              .map_version = router->map->version};
    route->seek.round++;
    route_drop_parts(route);
    TAILQ_FOREACH(shard, &router->shards, list)
        if ((shard->in_map || (shard->backend && !shard->down && shard->number)) &&
            !route_add_part(route, &stat, shard))
            return;
    route_await_parts(route, on_part, 0);
}

/* Ends the route as a single node does that has no such id. */
static void gone(struct route *route)
{
    static const struct kv_entry nil;
    enum kv_op op = route->request.op;
    if (op == KV_OP_EXISTS)
        route_finish_soon(route, &(struct kv_reply){.kind = KV_REPLY_UINT});
    else if (op == KV_OP_MGET)
        route_finish_soon(route, &(struct kv_reply){.kind = KV_REPLY_VALUES, .entries = &nil, .count = 1});
    else
        route_fail(route, -ESTALE, "%s: %s", kv_op_info(op)->name, error_text(-ESTALE));
}

/* Would the request take another way now than the last time? */
static bool has_new_way(const struct route *route)
{
    const struct kv_ref *node = route_node(&route->request), *target = route_target(&route->request);
    return route_shard_of(route->router, node) != route->at ||
           (target && route_shard_of(route->router, target)->number != route->target_at);
}

/* Seeks the node, or with `target` the target. False: that has no id. */
static bool begin(struct route *route, bool target)
{
    route->seek.target = target;
    route->seek.round = 0;
    if (!sought_of(route) || !ref_goes_by_id(sought_of(route)))
        return false;
    ask_all(route);
    return true;
}

/* All is where the last attempt took it to be. It may have arrived there since. */
static void in_vain(struct route *route)
{
    const struct kv_reply denied = {.error = -ESTALE, .text = "a shard denies a node that it has"};
    if (route->request.op == KV_OP_COPY && route->target_at != route->at->number)
        route_fail(route, -EXDEV, "copy: the two files lie on different shards");
    else if (route->seek.vain++ < VAIN_MAX)
        route_again_later(route, NULL, &denied);
    else
        gone(route);
}

static void round_over(struct route *route)
{
    const struct route *part;
    uint64_t stamps = 0;
    TAILQ_FOREACH(part, &route->parts, sibling) {
        const struct kv_reply *reply = &part->answer.reply;
        if (!part->pinned->in_map)
            continue;
        if (reply->error != -ESTALE) {
            route_finish(route, reply);
            return;
        }
        stamps = (stamps + reply->stamp + part->pinned->number) * 0x9e3779b97f4a7c15ull;
    }
    bool is_certain = !router_in_cluster(route->router) || (route->seek.round > 1 && stamps == route->seek.stamps);
    route->seek.stamps = stamps;
    if (is_certain)
        gone(route);
    else
        ask_all(route);
}

static void on_part(struct route *route, struct route *part)
{
    const struct kv_reply *reply = &part->answer.reply;
    if (reply->error == KV_MOVED && reply->stamp)
        route_again_later(route, part->pinned, reply);
    else if (reply->error && !route->open)
        round_over(route);
    else if (reply->error)
        return;
    else if (has_new_way(route))
        route_again(route);
    else if (route->seek.target || !begin(route, true))
        in_vain(route);
}

void seek_start(struct route *route)
{
    if (!route_node(&route->request))
        gone(route);
    else if (!route->router->map || route->withdrawn || has_new_way(route))
        route_again(route);
    else if (!begin(route, false) && !begin(route, true))
        gone(route);
}
