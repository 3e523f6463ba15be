/* The router's entry points: submit, cancel, tick and lifecycle. See router_internal.h for an overview. */
#include "kvcore/client/route/route_kinds.h"
#include "kvcore/client/route/subtree_root.h"

#include <stdlib.h>

/* --- the backend ------------------------------------------------------------------------------------------------ */

static const struct kv_reply *reject(struct router *router, int code, const char *reason)
{
    router->error_reply = (struct kv_reply){0};
    kv_reply_fail(&router->error_reply, code, "%s", reason);
    return &router->error_reply;
}

static bool is_full(const struct router *router, uint64_t shares)
{
    uint64_t bytes_max = router->options.for_mount ? MOUNT_HELD_BYTES_MAX : CLIENT_HELD_BYTES_MAX;
    return router->call_count >= shares * CLIENT_REQUESTS_MAX || router->request_bytes > shares * bytes_max;
}

static void attach_call(struct route *route, struct kv_call *call, int64_t deadline_ms)
{
    route->call = call;
    route->shard_call.no_deadline = call->no_deadline;
    route->shard_call.fails_in_outage = call->fails_in_outage;
    route->router->call_count++;
    call->backend_state = route;
    route_start_deadline(route, deadline_ms);
    if (route->request.op == KV_OP_LOCK) /* a lock migrates with its file, to a session that must be connected */
        router_connect_all(route->router);
}

/* The limits apply to each shard's backend, so that the requests for a shard that is down leave space for the others.
 * A blocked route is in no backend, and is therefore accepted only within the limits for one shard. */
static const struct kv_reply *start(struct router *router, const struct kv_request *request, struct kv_call *call,
                                    struct router_shard *pinned)
{
    if (router->stopped)
        return reject(router, router->stopped, "the connections are being closed");
    if (is_full(router, router->map ? router->map->shard_count : 1))
        return reject(router, KV_BUSY, "too many outstanding requests");
    if (request->inode_count > REFS_MAX)
        return reject(router, -E2BIG, "the request exceeds the maximum message size");
    struct kv_request rooted;
    if (router->root) {
        rooted = subtree_root_request(router->root, request);
        request = &rooted;
    }
    bool may_block = !is_full(router, 1);
    struct route *route = route_new(router, NULL, request);
    if (!route)
        return reject(router, -ENOMEM, "out of memory for the request");
    attach_call(route, call, 0);
    if (pinned)
        route_pin(route, pinned);
    route_admit(route);
    if (route->state == ROUTE_BLOCKED && !may_block)
        route_fail(route, KV_BUSY, "too many outstanding requests");
    return NULL;
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    return start((struct router *)backend, request, call, NULL);
}

const struct kv_reply *router_submit_to(struct router *router, uint32_t number, const struct kv_request *request,
                                        struct kv_call *call)
{
    if (!is_shard_number(number))
        return reject(router, -EINVAL, "invalid shard number");
    struct router_shard *shard = router_find_or_add_shard(router, number);
    return shard ? start(router, request, call, shard) : reject(router, -ENOMEM, "out of memory for the request");
}

int router_adopt(struct router *router, const struct kv_request *request, struct kv_call *call,
                 const struct router_adoption *adoption, struct kv_call **ret_shard_call)
{
    struct route *route = route_new(router, NULL, request);
    if (!route)
        return -ENOMEM;
    attach_call(route, call, adoption->deadline_ms);
    route->withdrawn = adoption->withdrawn;
    if (adoption->is_sent) {
        route_mark_sent(route, router->origin);
        route->connects = UINT32_MAX;
    } else {
        route_admit(route);
    }
    *ret_shard_call = adoption->is_sent ? &route->shard_call : NULL;
    return 0;
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    (void)backend;
    route_cancel(call->backend_state, code);
}

static void withdraw(struct backend *backend, struct kv_call *call)
{
    (void)backend;
    route_withdraw(call->backend_state);
}

/* The router counts as connected if any shard is. */
static bool connected(struct backend *backend)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &((struct router *)backend)->shards, list)
        if (shard->backend && backend_connected(shard->backend))
            return true;
    return false;
}

static const struct backend_ops backend_ops = {
    .submit = submit, .cancel = cancel, .withdraw = withdraw, .connected = connected};

struct backend *router_backend(struct router *router) { return &router->backend; }

void router_set_watch_backend(struct router *router, struct backend *watcher) { router->watch_backend = watcher; }

void router_set_root(struct router *router, uint64_t id) { router->root = id; }

/* --- ticks --- */

/* Returns whether the shard's backend enforces the deadline, because only it knows whether the request waits for a
 * good reason: it blocks at the server, or is a mount's request that is queued after writes. */
static bool backend_has_deadline(const struct route *route)
{
    if (route->state != ROUTE_SENT)
        return false;
    return route->router->options.for_mount || route_may_block(route->request.op, route->request.options);
}

static void expire(struct router *router, int64_t now_ms)
{
    struct route *route;
    while ((route = TAILQ_FIRST(&router->deadlines)) && route->deadline_ms <= now_ms) {
        route_stop_deadline(route);
        if (!backend_has_deadline(route))
            route_cancel(route, -ETIMEDOUT);
    }
    if (route)
        router_wake_by(router, route->deadline_ms);
}

/* Processes only the routes that are ready now, because callbacks could add more indefinitely. */
static void process_ready(struct router *router)
{
    size_t count = 0;
    struct route *route;
    TAILQ_FOREACH(route, &router->ready, by_state)
        count++;
    while (count-- && (route = TAILQ_FIRST(&router->ready)))
        if (route->is_final)
            route_finish(route, &route->result.reply);
        else
            route_handle_reply(route, &route->result.reply);
}

/* A callback may finish any other parent, so the scan restarts after each one. */
static void call_due_parents(struct router *router, int64_t now_ms)
{
    struct route *route = TAILQ_FIRST(&router->timed);
    while (route) {
        if (route->due_ms > now_ms || route->sequence > router->tick_sequence) {
            router_wake_by(router, route->due_ms);
            route = TAILQ_NEXT(route, by_state);
            continue;
        }
        route_dequeue(route);
        route->state = ROUTE_PARENT;
        route->kind->on_subrequest(route, NULL);
        route = TAILQ_FIRST(&router->timed);
    }
}

/* Takes all blocked routes out of their ordering queues, and readmits them in order of submission. */
static void admit_blocked(struct router *router)
{
    struct route_list blocked = TAILQ_HEAD_INITIALIZER(blocked);
    struct route *route;
    TAILQ_CONCAT(&blocked, &router->blocked, by_state);
    TAILQ_FOREACH(route, &blocked, by_state)
        order_queue_set_state(route->router->queues, &route->queues, ORDER_NONE, 0);
    while ((route = TAILQ_FIRST(&blocked))) {
        TAILQ_REMOVE(&blocked, route, by_state);
        route->state = ROUTE_NEW;
        route_admit(route);
    }
}

void router_tick(struct router *router)
{
    int64_t now_ms = router_now_ms(router);
    router->wake_ms = INT64_MAX;
    router->tick_sequence = router->sequence;
    expire(router, now_ms);
    process_ready(router);
    call_due_parents(router, now_ms);
    admit_blocked(router);
    route_overdue_tick(router);
    keyless_tick(router);
    router_map_tick(router);
}

/* --- lifecycle --- */

int router_new(const struct router_ops *ops, void *user, const struct router_options *options,
               struct router **ret_router)
{
    struct router *router = calloc(1, sizeof *router);
    struct order_queue *queues = calloc(ORDER_QUEUES, sizeof *queues);
    if (!router || !queues) {
        free(router);
        free(queues);
        return -ENOMEM;
    }
    *router = (struct router){.backend = {.ops = &backend_ops, .shared = true},
                              .ops = ops,
                              .user = user,
                              .options = *options,
                              .connects_all = options->for_mount,
                              .wake_ms = INT64_MAX,
                              .kinds = &route_kinds,
                              .queues = queues,
                              .dirs[0] = {.is_divided = true, .entry = &spread_root},
                              .dir_count = 1,
                              .locations.count_max = CLIENT_ID_CACHE_MAX};
    TAILQ_INIT(&router->shards);
    TAILQ_INIT(&router->routes);
    TAILQ_INIT(&router->blocked);
    TAILQ_INIT(&router->ready);
    TAILQ_INIT(&router->timed);
    TAILQ_INIT(&router->deadlines);
    *ret_router = router;
    return 0;
}

void router_stop(struct router *router, int code)
{
    struct route *route;
    router->stopped = code;
    TAILQ_FOREACH(route, &router->routes, sibling)
        route_cancel(route, code);
}

void router_free(struct router *router)
{
    static const struct kv_reply cancelled = {.error = -ECANCELED};
    struct router_shard *shard;
    struct route *route;
    if (!router)
        return;
    router->stopped = -ECANCELED;
    router->closing = true;
    while ((route = TAILQ_FIRST(&router->routes))) {
        route->on_done = NULL;
        route_finish(route, &cancelled);
    }
    while ((shard = TAILQ_FIRST(&router->shards))) {
        TAILQ_REMOVE(&router->shards, shard, list);
        reply_copy_close(&shard->statfs);
        free(shard->parts);
        free(shard);
    }
    session_mux_close(&router->sessions);
    id_shard_map_clear(&router->locations);
    slot_map_free(router->map);
    free(router->by_number);
    free(router->queues);
    free(router);
}
