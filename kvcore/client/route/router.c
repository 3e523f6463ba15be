/* The router's shards and its map. router_internal.h has the whole picture.
 *
 * READING THE MAP. The router reads it when a shard has a newer one, and each FETCH_DOWN_MS while a shard that is
 * needed is down: that shard may have other addresses by now, or be gone. It asks one shard at a time, and the next one
 * if there is no answer within FETCH_PATIENCE_MS.
 *
 * A REMOVED SHARD stays connected while it answers, since files without a name remain there. If it is down, only
 * it knows what has become of a change that it was sent, so such a change waits CLIENT_REMOVED_MS for its return.
 */
#include "kvcore/base/check.h"
#include "kvcore/client/route/router_internal.h"
#include "kvcore/client/route/subtree_root.h"

#include <stdlib.h>

enum { FETCH_PATIENCE_MS = 250, FETCH_DOWN_MS = 1000 };

void router_wake_by(struct router *router, int64_t at_ms)
{
    if (at_ms >= router->wake_ms || router->closing)
        return;
    int64_t now_ms = router_now_ms(router);
    router->wake_ms = at_ms > now_ms ? at_ms : 0;
    router->ops->wake(router->user, at_ms > now_ms ? at_ms : now_ms);
}

/* --- shards ----------------------------------------------------------------------------------------------------- */

static bool is_a_number(uint32_t number) { return number != ROUTER_NO_SHARD && number <= SHARD_NUMBER_MAX; }

/* False: out of memory. */
static bool give_number(struct router_shard *shard, uint32_t number)
{
    struct router *router = shard->router;
    if (is_a_number(number) && number >= router->number_count) {
        struct router_shard **grown = realloc(router->by_number, (number + 1) * sizeof *grown);
        if (!grown)
            return false;
        memset(grown + router->number_count, 0, (number + 1 - router->number_count) * sizeof *grown);
        router->by_number = grown;
        router->number_count = number + 1;
    }
    if (router_shard(router, shard->number) == shard)
        router->by_number[shard->number] = NULL;
    if (is_a_number(number))
        router->by_number[number] = shard;
    shard->number = number;
    return true;
}

/* Finds the shard, or adds it. NULL: out of memory. */
static struct router_shard *shard_meet(struct router *router, uint32_t number)
{
    struct router_shard *shard = router_shard(router, number);
    if (shard || !(shard = calloc(1, sizeof *shard)))
        return shard;
    shard->router = router;
    TAILQ_INIT(&shard->legs);
    if (!give_number(shard, number)) {
        free(shard);
        return NULL;
    }
    TAILQ_INSERT_TAIL(&router->shards, shard, list);
    return shard;
}

uint32_t router_shard_number(const struct router_shard *shard) { return shard->number; }

int router_open(struct router_shard *shard)
{
    struct router *router = shard->router;
    if (shard->backend)
        return 0;
    if (router->stopped)
        return router->stopped;
    return router->ops->open(router->user, shard, slot_map_shard(router->map, shard->number), &shard->backend);
}

static void open_all(struct router *router)
{
    struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->in_map)
            (void)router_open(shard); /* the first request for it tries again, and reports */
}

void router_connect_all(struct router *router)
{
    if (!router->eager)
        open_all(router);
    router->eager = true;
}

struct router_shard *router_any_shard(const struct router *router, struct router_shard *first)
{
    struct router_shard *shard, *unopened = NULL;
    if (first && first->in_map && shard_is_lively(first))
        return first;
    TAILQ_FOREACH(shard, &router->shards, list) {
        if (shard->slots && shard->backend && shard_is_lively(shard))
            return shard;
        if (shard->slots && !shard->backend && !unopened)
            unopened = shard;
    }
    return unopened ? unopened : router_shard(router, router->map->owners[0]);
}

struct router_shard *router_attach(struct router *router, uint32_t number, struct backend *backend)
{
    struct router_shard *shard = shard_meet(router, number);
    if (!shard)
        return NULL;
    CHECK(!shard->backend);
    shard->backend = backend;
    router->origin = shard;
    router_wake_soon(router);
    return shard;
}

void router_shard_up(struct router_shard *shard)
{
    if (shard->down)
        router_wake_soon(shard->router); /* others may be overdue now that one answers */
    shard->down = false;
    shard->given_up_ms = 0;
    shard->ups++;
    if (shard->router->options.for_mount && shard->number != ROUTER_NO_SHARD && !shard->figures.items)
        all_ask_figures(shard);
}

void router_shard_down(struct router_shard *shard)
{
    if (!shard->down)
        router_wake_soon(shard->router);
    if (shard_is_lively(shard))
        shard->lively_ms = router_now_ms(shard->router);
    shard->down = true;
    root_forget(shard);
}

/* Has a removed shard that is down still time to return? That time begins with the first call. */
static bool is_awaited(struct router_shard *shard)
{
    int64_t now_ms = router_now_ms(shard->router);
    if (shard->number == ROUTER_NO_SHARD || !shard->leg_count)
        return false;
    if (!shard->given_up_ms)
        shard->given_up_ms = now_ms + CLIENT_REMOVED_MS;
    if (now_ms >= shard->given_up_ms)
        return false;
    router_wake_by(shard->router, shard->given_up_ms);
    return true;
}

/* Requests at a shard that is down go elsewhere if the map says so. A removed shard that is down is closed. */
static void tend(struct router_shard *shard, bool map_is_new)
{
    struct router *router = shard->router;
    struct route *route;
    bool is_over = !shard->in_map && (shard->down || shard->number == ROUTER_NO_SHARD);
    if (!shard->backend || !router->map)
        return;
    bool may_return = is_over && is_awaited(shard);
    if (is_over || (shard->down && map_is_new))
        TAILQ_FOREACH(route, &shard->legs, queue)
            if (!may_return || route_may_go_elsewhere(route))
                route_take_back(route, is_over);
    if (!is_over || shard->leg_count)
        return;
    router_shard_lapsed(shard);
    router->ops->close(router->user, shard->backend);
    shard->backend = NULL;
    shard->given_up_ms = 0;
    shard->down = false;
}

/* --- the map ---------------------------------------------------------------------------------------------------- */

const struct slot_map *router_map(const struct router *router) { return router->map; }

static void go_by(struct router *router, struct slot_map *map)
{
    struct slot_map *old = router->map;
    struct router_shard *shard;
    struct route *route;
    for (uint32_t i = 0; i < map->shard_count; i++)
        if (!shard_meet(router, map->shards[i].number)) {
            slot_map_free(map);
            return;
        }
    router->map = map;
    TAILQ_FOREACH(shard, &router->shards, list) {
        shard->in_map = router_shard(router, shard->number) == shard && slot_map_shard(map, shard->number);
        shard->slots = 0;
    }
    bool moved = !old;
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        router_shard(router, map->owners[slot])->slots++;
        if (old && old->owners[slot] != map->owners[slot])
            moved = router->lanes[slot].careful = true;
    }
    slot_map_free(old);
    TAILQ_FOREACH(shard, &router->shards, list) {
        if (moved)
            root_forget(shard);
        if (shard->in_map || shard->down)
            tend(shard, true);
    }
    TAILQ_FOREACH(route, &router->held, queue)
        route->due_ms = 0;
    if (router->eager)
        open_all(router);
    router_wake_soon(router);
    if (router->ops->on_map)
        router->ops->on_map(router->user, moved);
}

void router_set_map(struct router *router, struct slot_map *map)
{
    const struct slot_map *old = router->map;
    if (router->stopped || (old && (map->cluster != old->cluster || map->version <= old->version)))
        slot_map_free(map);
    else
        go_by(router, map);
}

static void fetch_soon(struct router *router)
{
    router->fetch.tries = 0;
    router->fetch.due_ms = 0;
    router_wake_soon(router);
}

void router_refresh(struct router *router, uint64_t version)
{
    if (!version) {
        router->fetch.owed = true;
        router->fetch.generation++;
        fetch_soon(router);
    } else if (version > router->fetch.version && (!router->map || version > router->map->version)) {
        router->fetch.version = version;
        fetch_soon(router);
    }
}

void router_heard_of(struct router_shard *shard, uint64_t version)
{
    struct router *router = shard->router;
    if (!version || !router->map || version > router->map->version)
        router->fetch.hint = shard;
    router_refresh(router, version);
}

bool router_is_behind(const struct router *router)
{
    return !router->map ||
           (router->map->cluster && (router->fetch.owed || router->fetch.version > router->map->version));
}

/* Is a shard down or silent that somebody waits for? */
static bool misses_shard(const struct router *router)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->in_map && !shard_is_lively(shard) &&
            (router->eager || shard->leg_count > (size_t)shard->fetching + shard->silent))
            return router_in_cluster(router);
    return false;
}

static void on_fetched(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    struct slot_map *map;
    route->pinned->fetching = false;
    if (!reply->error && slot_map_decode(kv_reply_bytes(reply), &map) == 0) {
        router->fetch.owed = router->fetch.owed && route->generation != router->fetch.generation;
        router_set_map(router, map);
    }
    if (!router_is_behind(router))
        router->fetch.tries = 0;
    int64_t wait_ms = router_is_behind(router) && router->fetch.tries < 10 ? 1 << router->fetch.tries : FETCH_DOWN_MS;
    router->fetch.due_ms = router_now_ms(router) + wait_ms;
    router_wake_by(router, router->fetch.due_ms);
}

/* The shard to ask, in turn. The first try makes no new connection if it can do without. NULL: all have been asked. */
static struct router_shard *fetch_source(struct router *router)
{
    struct router_shard *hint = router->fetch.hint, *best = NULL;
    int best_rank = 0;
    router->fetch.hint = NULL;
    if (!router->map)
        return router->origin && router->origin->number != ROUTER_UNNAMED && !router->origin->fetching ? router->origin
                                                                                                       : NULL;
    if (hint && hint->backend && !hint->fetching)
        return hint;
    uint32_t count = router->map->shard_count, first = router->fetch.turn;
    for (uint32_t i = 0; i < count; i++) {
        struct router_shard *shard = router_shard(router, router->map->shards[(first + i) % count].number);
        int rank = shard->fetching ? 0 : !shard_is_lively(shard) ? 1 : !shard->backend && !router->fetch.tries ? 2 : 3;
        if (rank > best_rank) {
            best = shard;
            best_rank = rank;
            router->fetch.turn = (first + i + 1) % count;
        }
    }
    return best;
}

static void fetch(struct router *router)
{
    static const struct kv_request request = {.op = KV_OP_SLOT_MAP};
    if (router->stopped || (!router_is_behind(router) && !misses_shard(router)))
        return;
    if (router_now_ms(router) >= router->fetch.due_ms) {
        struct router_shard *shard = fetch_source(router);
        struct route *route = shard ? route_errand(shard, &request, on_fetched, 0) : NULL;
        if (route) {
            shard->fetching = true;
            route->generation = router->fetch.generation;
        }
        router->fetch.tries++;
        router->fetch.due_ms = router_now_ms(router) + FETCH_PATIENCE_MS;
    }
    router_wake_by(router, router->fetch.due_ms);
}

/* --- joining and leaving ---------------------------------------------------------------------------------------- */

/* Is the store one node that may become part of a cluster? */
static bool is_single(const struct router *router)
{
    return !router->map || (!router->map->cluster && router->map->shard_count == 1);
}

static bool others_are_down(const struct router_shard *but)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &but->router->shards, list)
        if (shard != but && shard->in_map && !shard->down)
            return false;
    return true;
}

/* A cluster ends when its last shard leaves it. A client that has missed the steps before finds no shard any more, and
 * keeps to the node at the address that it was given, as a new client would. */
bool router_shard_accepts(const struct router_shard *shard, const struct router_claim *claim, bool is_same_node)
{
    const struct router *router = shard->router;
    if (!router_in_cluster(router))
        return !router->map || shard->in_map;
    if (claim->cluster)
        return claim->cluster == router->map->cluster && claim->number == shard->number;
    return shard->slots == SLOTS ||
           (shard == router->origin && shard->in_map && is_same_node && others_are_down(shard));
}

/* Goes by a map in which the shard has all slots. Version 0 is older than any that a cluster has. */
static void go_alone(struct router_shard *shard, uint64_t cluster, uint32_t number)
{
    struct router *router = shard->router;
    const struct map_shard *entry = router->map ? slot_map_shard(router->map, shard->number) : NULL;
    struct slot_map *map = slot_map_new(cluster);
    if (!map)
        return;
    map->version = !cluster;
    map->next_number = number;
    if (slot_map_add(map, entry ? entry->addresses : "") < 0 || !give_number(shard, number)) {
        slot_map_free(map);
        return;
    }
    places_clear(&router->places);
    router->origin = shard;
    router->fetch.version = 0;
    go_by(router, map);
}

void router_shard_is(struct router_shard *shard, const struct router_claim *claim)
{
    struct router *router = shard->router;
    bool is_member = claim->cluster && is_a_number(claim->number);
    if (shard->number == ROUTER_NO_SHARD || router->stopped)
        return;
    if (!is_member && (!router->map || router->map->cluster))
        go_alone(shard, 0, is_a_number(shard->number) ? shard->number : 1);
    else if (is_member && !router->map && give_number(shard, claim->number))
        fetch_soon(router);
    else if (is_member && router->map && is_single(router))
        go_alone(shard, claim->cluster, claim->number);
    if (is_member && router_in_cluster(router) && claim->version)
        router_heard_of(shard, claim->version);
}

/* --- the backend ------------------------------------------------------------------------------------------------ */

static const struct kv_reply *refuse(struct router *router, int code, const char *why)
{
    router->refusal = (struct kv_reply){0};
    kv_reply_fail(&router->refusal, code, "%s", why);
    return &router->refusal;
}

static const struct kv_reply *start(struct router *router, const struct kv_request *request, struct kv_call *call,
                                    struct router_shard *pinned)
{
    if (router->stopped)
        return refuse(router, router->stopped, "the connections are being closed");
    if (router->call_count >= CLIENT_REQUESTS_MAX || router->held_bytes > CLIENT_HELD_BYTES_MAX)
        return refuse(router, KV_BUSY, "too many requests wait for an answer already");
    if (request->node_count > REFS_MAX)
        return refuse(router, -E2BIG, "the request is longer than a message may be");
    struct kv_request rooted;
    if (router->root) {
        rooted = root_request(router->root, request);
        request = &rooted;
    }
    struct route *route = route_new(router, NULL, request);
    if (!route)
        return refuse(router, -ENOMEM, "no memory for the request");
    route_start(route, call, pinned);
    return NULL;
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    return start((struct router *)backend, request, call, NULL);
}

const struct kv_reply *router_submit_to(struct router *router, uint32_t number, const struct kv_request *request,
                                        struct kv_call *call)
{
    if (!is_a_number(number))
        return refuse(router, -EINVAL, "that is no number of a shard");
    struct router_shard *shard = shard_meet(router, number);
    return shard ? start(router, request, call, shard) : refuse(router, -ENOMEM, "no memory for the request");
}

int router_adopt(struct router *router, const struct kv_request *request, struct kv_call *call,
                 const struct router_adoption *adoption, struct kv_call **ret_leg)
{
    struct route *route = route_new(router, NULL, request);
    if (!route)
        return -ENOMEM;
    *ret_leg = route_adopt(route, call, adoption);
    return 0;
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    (void)backend;
    route_end(call->backend_state, code);
}

static void withdraw(struct backend *backend, struct kv_call *call)
{
    (void)backend;
    route_withdraw(call->backend_state);
}

/* Any shard will do. */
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

void router_set_watcher(struct router *router, struct backend *watcher) { router->watcher = watcher; }

void router_set_root(struct router *router, uint64_t id) { router->root = id; }

/* --- life ------------------------------------------------------------------------------------------------------- */

void router_tick(struct router *router)
{
    struct router_shard *shard;
    router->wake_ms = INT64_MAX;
    routes_tick(router);
    root_tick(router);
    TAILQ_FOREACH(shard, &router->shards, list)
        if (!shard->in_map && !router->stopped)
            tend(shard, false);
    fetch(router);
}

int router_new(const struct router_ops *ops, void *user, const struct router_options *options,
               struct router **ret_router)
{
    struct router *router = calloc(1, sizeof *router);
    struct lane *lanes = calloc(LANES, sizeof *lanes);
    if (!router || !lanes) {
        free(router);
        free(lanes);
        return -ENOMEM;
    }
    *router = (struct router){.backend = {.ops = &backend_ops, .shared = true},
                              .ops = ops,
                              .user = user,
                              .options = *options,
                              .eager = options->for_mount,
                              .wake_ms = INT64_MAX,
                              .lanes = lanes,
                              .places.count_max = CLIENT_PLACES_MAX};
    TAILQ_INIT(&router->shards);
    TAILQ_INIT(&router->routes);
    TAILQ_INIT(&router->held);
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
        route_end(route, code);
}

void router_free(struct router *router)
{
    struct router_shard *shard;
    if (!router)
        return;
    router->stopped = -ECANCELED;
    routes_close(router);
    while ((shard = TAILQ_FIRST(&router->shards))) {
        TAILQ_REMOVE(&router->shards, shard, list);
        reply_copy_close(&shard->figures);
        free(shard);
    }
    relay_close(&router->relay);
    places_clear(&router->places);
    slot_map_free(router->map);
    free(router->by_number);
    free(router->lanes);
    free(router);
}
