/* Sends a request that any shard can execute, such as SCRIPT LOAD, to another shard if the first does not reply. */
#include "kvcore/client/route/router_internal.h"

enum { KEYLESS_WAIT_MS = 500 };

static void start_wait(struct router_shard *shard)
{
    shard->keyless_due_ms = router_now_ms(shard->router) + KEYLESS_WAIT_MS;
    shard->keyless_sequence = shard->router->sequence;
    router_wake_by(shard->router, shard->keyless_due_ms);
}

/* With several shards, a Redis command that covers the keyspace is sent as subrequests. The other commands without keys
 * cannot write, not even a script. */
void keyless_on_send(struct route *route, struct router_shard *shard)
{
    route->suits_any_shard = (kv_op_is_resp(route->request.op) || route->request.op == KV_OP_SLOT_MAP) &&
                             !route->pinned && !route->parent && route->router->map->shard_count > 1;
    if (route->suits_any_shard && !shard->keyless_due_ms)
        start_wait(shard);
}

static void reroute_overdue(struct router_shard *shard)
{
    struct route *route;
    bool has_keyless = false, is_overdue = false;
    TAILQ_FOREACH(route, &shard->in_flight, by_state) {
        has_keyless |= route->suits_any_shard;
        is_overdue |= route->suits_any_shard && route->sequence <= shard->keyless_sequence;
    }
    shard->keyless_due_ms = 0;
    if (has_keyless)
        start_wait(shard);
    if (!is_overdue)
        return;
    route_probe_unresponsive(shard);
    TAILQ_FOREACH(route, &shard->in_flight, by_state)
        if (route->suits_any_shard)
            route_reroute(route, false);
}

void keyless_tick(struct router *router)
{
    struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->keyless_due_ms > router_now_ms(router))
            router_wake_by(router, shard->keyless_due_ms);
        else if (shard->keyless_due_ms)
            reroute_overdue(shard);
}
