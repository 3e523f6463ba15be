/* The table of shards, their backends, and the scheduling of ticks and of reads of the map. */
#include "kvcore/base/check.h"
#include "kvcore/client/route/router_internal.h"

#include <stdlib.h>

void router_wake_by(struct router *router, int64_t at_ms)
{
    if (at_ms >= router->wake_ms || router->closing)
        return;
    int64_t now_ms = router_now_ms(router);
    router->wake_ms = at_ms > now_ms ? at_ms : 0;
    router->ops->wake(router->user, at_ms > now_ms ? at_ms : now_ms);
}

bool router_set_number(struct router_shard *shard, uint32_t number)
{
    struct router *router = shard->router;
    if (is_shard_number(number) && number >= router->number_count) {
        struct router_shard **grown = realloc(router->by_number, (number + 1) * sizeof *grown);
        if (!grown)
            return false;
        memset(grown + router->number_count, 0, (number + 1 - router->number_count) * sizeof *grown);
        router->by_number = grown;
        router->number_count = number + 1;
    }
    if (router_shard(router, shard->number) == shard)
        router->by_number[shard->number] = NULL;
    if (is_shard_number(number))
        router->by_number[number] = shard;
    shard->number = number;
    return true;
}

struct router_shard *router_find_or_add_shard(struct router *router, uint32_t number)
{
    struct router_shard *shard = router_shard(router, number);
    if (shard || !(shard = calloc(1, sizeof *shard)))
        return shard;
    shard->router = router;
    TAILQ_INIT(&shard->in_flight);
    if (!route_dir_reserve_parts(shard, router->dir_count) || !router_set_number(shard, number)) {
        free(shard->parts);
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

int router_open_removed(struct router *router, const struct map_shard *entry)
{
    struct router_shard *shard = router_find_or_add_shard(router, entry->number);
    return shard ? router->ops->open(router->user, shard, entry, &shard->backend) : -ENOMEM;
}

void router_open_all(struct router *router)
{
    struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->in_map)
            (void)router_open(shard); /* the first request for the shard retries, and reports the error */
}

void router_connect_all(struct router *router)
{
    if (!router->connects_all)
        router_open_all(router);
    router->connects_all = true;
}

struct router_shard *router_attach(struct router *router, uint32_t number, struct backend *backend)
{
    struct router_shard *shard = router_find_or_add_shard(router, number);
    if (!shard)
        return NULL;
    CHECK(!shard->backend);
    shard->backend = backend;
    router->origin = shard;
    router_wake_soon(router);
    return shard;
}

void router_fetch_soon(struct router *router)
{
    router->fetch.tries = 0;
    router->fetch.due_ms = 0;
    router_wake_soon(router);
}

void router_refresh(struct router *router, uint64_t version)
{
    if (!version) {
        router->fetch.is_forced = true;
        router->fetch.generation++;
        router_fetch_soon(router);
    } else if (version > router->fetch.version && (!router->map || version > router->map->version)) {
        router->fetch.version = version;
        router_fetch_soon(router);
    }
}

void router_hint_map(struct router_shard *shard, uint64_t version)
{
    struct router *router = shard->router;
    if (!version || !router->map || version > router->map->version)
        router->fetch.hint = shard;
    router_refresh(router, version);
}
