/* Locates an inode that is not at the shard where its id was expected (docs/dev/protocol.md, "Ids"). All shards
 * are queried in parallel, and the first that has the inode ends the search. A shard that is down therefore delays only
 * the search for an inode that no other shard has.
 *
 * An inode may migrate from a shard that has not been queried yet to one that has. It counts as deleted only after two
 * rounds between which no shard has imported anything. Nothing migrates between independent nodes, so one round is
 * enough for them.
 */
#include "kvcore/client/route/route_kinds.h"

enum { RETRIES_MAX = 4 }; /* retries if a shard replies -ESTALE for an inode that the search finds there */

struct search {
    bool is_for_target; /* the search is for the request's target, not its first inode */
    unsigned round;     /* starts at 1 */
    unsigned retries;   /* searches that found the inodes at the expected shards */
    uint64_t versions_hash;
};

static struct search *search_of(const struct route *route) { return route->kind_state; }

static const struct kv_ref *wanted_ref(const struct route *route)
{
    return search_of(route)->is_for_target ? route_target(&route->request) : route_inode(&route->request);
}

static void query_all(struct route *route)
{
    struct router *router = route->router;
    struct router_shard *shard;
    struct kv_request stat = {.op = KV_OP_STAT,
                              .options = router_in_cluster(router) ? KV_OPT_MAP : 0,
                              .inode = kv_ref_id(wanted_ref(route)->id),
                              .map_version = router->map->version};
    search_of(route)->round++;
    route_drop_subrequests(route);
    TAILQ_FOREACH(shard, &router->shards, list)
        if ((shard->in_map || (shard->backend && !shard->down && shard->number)) &&
            !route_add_subrequest(route, &stat, shard))
            return;
    route_await_subrequests(route, 0);
}

/* Finishes the route with the reply that a single node gives for an unknown id. */
static void finish_not_found(struct route *route)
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

/* Returns whether the request or its target would now be routed differently than in the last attempt. */
static bool has_new_destination(const struct route *route)
{
    const struct kv_ref *inode = route_inode(&route->request), *target = route_target(&route->request);
    return route_shard_of(route->router, inode) != route->shard ||
           (target && route_shard_of(route->router, target)->number != route->target_shard);
}

/* Starts the search for the request's inode, or for its target if `target` is set. Returns false if that reference is
 * without an id. */
static bool start_search(struct route *route, bool target)
{
    search_of(route)->is_for_target = target;
    search_of(route)->round = 0;
    if (!wanted_ref(route) || !ref_has_id(wanted_ref(route)))
        return false;
    query_all(route);
    return true;
}

/* The search found the inodes where the last attempt expected them. They may have arrived there since, so retry. */
static void retry_unchanged(struct route *route)
{
    const struct kv_reply denied = {.error = -ESTALE, .text = "a shard reported an existing inode as stale"};
    if (route->request.op == KV_OP_COPY && route->target_shard != route->shard->number)
        route_fail(route, -EXDEV, "copy: the two files are on different shards");
    else if (router_map_is_stale(route->router) || search_of(route)->retries++ < RETRIES_MAX)
        route_retry_later(route, NULL, &denied);
    else
        finish_not_found(route);
}

static void finish_round(struct route *route)
{
    const struct route *sub;
    uint64_t versions_hash = 0;
    TAILQ_FOREACH(sub, &route->subrequests, sibling) {
        const struct kv_reply *reply = &sub->result.reply;
        if (!sub->pinned->in_map)
            continue;
        if (reply->error != -ESTALE) {
            route_finish(route, reply);
            return;
        }
        versions_hash = (versions_hash + reply->routing_version + sub->pinned->number) * 0x9e3779b97f4a7c15ull;
    }
    bool is_certain = !router_in_cluster(route->router) ||
                      (search_of(route)->round > 1 && versions_hash == search_of(route)->versions_hash);
    search_of(route)->versions_hash = versions_hash;
    if (is_certain)
        finish_not_found(route);
    else
        query_all(route);
}

static void on_subrequest(struct route *route, struct route *sub)
{
    const struct kv_reply *reply = &sub->result.reply;
    if (reply->error == KV_MOVED && reply->routing_version)
        route_retry_later(route, sub->pinned, reply);
    else if (reply->error && !route->outstanding)
        finish_round(route);
    else if (reply->error)
        return;
    else if (has_new_destination(route))
        route_retry(route);
    else if (search_of(route)->is_for_target || !start_search(route, true))
        retry_unchanged(route);
}

static void start(struct route *route)
{
    if (!route_inode(&route->request))
        finish_not_found(route);
    else if (!route->router->map || route->withdrawn || has_new_destination(route))
        route_retry(route);
    else if (!start_search(route, false) && !start_search(route, true))
        finish_not_found(route);
}

const struct route_kind route_locate_kind = {
    .start = start, .on_subrequest = on_subrequest, .state_bytes = sizeof(struct search)};
