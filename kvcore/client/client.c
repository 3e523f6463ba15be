#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/client_internal.h"
#include "kvcore/client/route/ring.h"
#include "kvcore/client/route/subtree_root.h"
#include "kvcore/os/clock.h"

#include <stdlib.h>

/* --- the backend ---------------------------------------------------------------------------------------------- */

static struct backend *present_backend(const struct client *client)
{
    return client->router ? router_backend(client->router) : channel_backend(client->seed->channel);
}

static void mind_locks(struct client *client)
{
    const struct member *member;
    client->has_locked = true;
    TAILQ_FOREACH(member, &client->members, list)
        if (!member->closing)
            channel_mind_locks(member->channel);
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct client *client = (struct client *)backend;
    CHECK(!client->closing);
    if (request->op == KV_OP_LOCK && !client->has_locked)
        mind_locks(client);
    if (request->op == KV_OP_KEEP && request->ticket >= client->open_question)
        client->open_question = 0;
    return backend_submit(present_backend(client), request, call);
}

const struct kv_reply *client_submit_to(struct client *client, uint32_t shard, const struct kv_request *request,
                                        struct kv_call *call)
{
    const struct slot_map *map = client->router ? router_map(client->router) : NULL;
    bool is_single = !client->router || (map && !client_map(client));
    return is_single ? submit(&client->backend, request, call) : router_submit_to(client->router, shard, request, call);
}

static struct backend *backend_of(const struct client *client, const struct kv_call *call)
{
    if (client->router && client->seed && channel_is_ending(client->seed->channel, call))
        return channel_backend(client->seed->channel);
    return present_backend(client);
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    backend_cancel(backend_of((struct client *)backend, call), call, code);
}

static void withdraw(struct backend *backend, struct kv_call *call)
{
    backend_withdraw(backend_of((struct client *)backend, call), call);
}

static bool connected(struct backend *backend)
{
    const struct client *client = (struct client *)backend;
    return !client->closing && backend_connected(present_backend(client));
}

static const struct backend_ops backend_ops = {
    .submit = submit, .cancel = cancel, .withdraw = withdraw, .connected = connected};

struct backend *client_backend(struct client *client) { return &client->backend; }

void client_set_root(struct client *client, uint64_t id)
{
    client->root = id;
    if (client->router)
        router_set_root(client->router, id);
    else
        channel_set_root(client->seed->channel, id);
}

/* --- leases --------------------------------------------------------------------------------------------------- */

void client_recalled(struct client *client, uint64_t ticket)
{
    if (ticket >= client->open_ticket)
        client->open_ticket = 0;
    if (client->closing)
        return;
    if (client->router)
        router_recalled(client->router, ticket);
    else
        channel_recalled(client->seed->channel, ticket);
}

static void claim_at(const struct member *member, struct kv_request claim)
{
    struct buf copy = {0};
    if (member->shard && buf_append(&copy, claim.nodes, claim.node_count * sizeof *claim.nodes) == 0) {
        struct kv_ref *nodes = (struct kv_ref *)(void *)copy.data;
        claim.node_count = router_filter_reclaim(member->shard, nodes, claim.node_count);
        claim.nodes = nodes;
    }
    if (claim.node_count) /* an empty claim would end the list */
        channel_tell(member->channel, &claim);
    buf_close(&copy);
}

void client_tell(struct client *client, const struct kv_request *request)
{
    if (client->closing)
        return;
    if (!client->router) {
        channel_tell(client->seed->channel, request);
        return;
    }
    struct kv_request rooted = subtree_root_request(client->root, request);
    if (client->restarted && rooted.op == KV_OP_CLAIM && rooted.node_count)
        claim_at(client->restarted, rooted);
    else if (client->restarted)
        channel_tell(client->restarted->channel, &rooted);
    else
        router_notify(client->router, &rooted);
}

int client_report_inuse(struct client *client, const struct kv_request *report)
{
    const struct member *member;
    client->inuse.len = 0;
    int rc = buf_reserve(&client->inuse, report->node_count * sizeof *report->nodes);
    client->reports_inuse = rc == 0;
    for (size_t i = 0; rc == 0 && i < report->node_count; i++) {
        struct kv_ref ref = report->nodes[i];
        ref.id = subtree_root_swap(client->root, ref.id);
        rc = buf_append(&client->inuse, &ref, sizeof ref);
    }
    TAILQ_FOREACH(member, &client->members, list)
        member_report_inuse(member);
    return rc;
}

void client_confirm_locks(struct client *client)
{
    const struct member *member;
    TAILQ_FOREACH(member, &client->members, list)
        if (!member->closing)
            channel_confirm_locks(member->channel);
}

void client_check_lease(struct client *client)
{
    const struct member *member;
    if (!client->until_ms || clock_now_ms() < client->until_ms)
        return;
    TAILQ_FOREACH(member, &client->members, list)
        channel_check_lease(member->channel);
}

/* --- shards --------------------------------------------------------------------------------------------------- */

const struct slot_map *client_map(const struct client *client)
{
    const struct slot_map *map = client->router ? router_map(client->router) : NULL;
    return map && (map->cluster || map->shard_count > 1 || client->address.by_hash) ? map : NULL;
}

bool client_in_cluster(const struct client *client) { return client->in_cluster; }

bool client_is_routed(const struct client *client) { return client->router; }

static int deal_slots(struct client *client, uint32_t left_out)
{
    const struct slot_map *before = router_map(client->router);
    struct slot_map *map = ring_new(&client->address, left_out);
    if (!map)
        return -ENOMEM;
    map->version = before ? before->version + 1 : 1;
    client->left_out = left_out;
    router_set_map(client->router, map);
    return router_map(client->router) ? 0 : -ENOMEM;
}

/* The router takes requests back only from a shard that is down, and this one may just be silent. */
static void let_go(const struct client *client, uint32_t shard)
{
    const struct member *member;
    TAILQ_FOREACH(member, &client->members, list)
        if (!member->closing && router_shard_number(member->shard) == shard) {
            channel_break(member->channel, "it is left out");
            router_shard_down(member->shard);
        }
}

int client_leave_out(struct client *client, uint32_t shard, bool left_out)
{
    if (!client->address.by_hash || !client->router || !slot_map_shard(router_map(client->router), shard))
        return -EINVAL;
    uint32_t bit = 1u << (shard - 1), all = left_out ? client->left_out | bit : client->left_out & ~bit;
    if (all == client->left_out)
        return 0;
    if (left_out)
        let_go(client, shard);
    return deal_slots(client, all);
}

bool client_node(const struct client *client, struct address_node *ret_node)
{
    const struct member *member;
    TAILQ_FOREACH(member, &client->members, list)
        if (channel_node(member->channel, ret_node))
            return true;
    return false;
}

bool client_lacks_primary(const struct client *client)
{
    const struct member *member;
    TAILQ_FOREACH(member, &client->members, list)
        if (!member->closing && channel_lacks_primary(member->channel))
            return true;
    return false;
}

/* --- life ----------------------------------------------------------------------------------------------------- */

int client_route(struct client *client)
{
    const struct client_options *options = &client->options;
    const struct router_options router_options = {.timeout_ms = options->timeout_ms,
                                                  .for_mount = options->for_mount || options->on_lease,
                                                  .root_wait_ms = options->root_wait_ms};
    int rc = router_new(&members_router_ops, client, &router_options, &client->router);
    if (rc < 0)
        return rc;
    client->watchers = watch_mux_new(client->loop, client->router);
    if (!client->watchers) {
        router_free(client->router);
        client->router = NULL;
        return -ENOMEM;
    }
    router_set_watch_backend(client->router, watch_mux_backend(client->watchers));
    router_set_root(client->router, client->root);
    return 0;
}

static void client_discard(struct client *client)
{
    router_free(client->router);
    buf_close(&client->inuse);
    reply_copy_close(&client->answer);
    free(client->name);
    free(client);
}

void client_settle(struct client *client)
{
    if (!client->timer_closed || client->watchers || client->map_search.is_open || !TAILQ_EMPTY(&client->members))
        return;
    void (*on_closed)(void *user) = client->on_closed;
    void *user = client->on_closed_user;
    client_discard(client);
    if (on_closed)
        on_closed(user);
}

static void on_timer_closed(uv_handle_t *timer)
{
    struct client *client = timer->data;
    client->timer_closed = true;
    client_settle(client);
}

static void on_watchers_closed(void *user)
{
    struct client *client = user;
    client->watchers = NULL;
    client_settle(client);
}

/* The user hears of no map before it has the client. */
static int begin_by_hash(struct client *client)
{
    void (*on_map)(void *user) = client->options.on_map;
    client->options.on_map = NULL;
    int rc = client_route(client);
    if (rc == 0)
        rc = deal_slots(client, 0);
    client->options.on_map = on_map;
    return rc;
}

int client_new(uv_loop_t *loop, const struct address *address, const struct client_options *options,
               struct client **ret_client)
{
    struct client *client = calloc(1, sizeof *client);
    if (!client)
        return -ENOMEM;
    client->backend = (struct backend){.ops = &backend_ops, .shared = true};
    client->loop = loop;
    client->address = *address;
    client->options = *options;
    client->options.name = client->name = options->name ? strdup(options->name) : NULL;
    TAILQ_INIT(&client->members);
    bool by_hash = address->by_hash && !options->this_node;
    int rc = options->name && !client->name ? -ENOMEM : by_hash ? 0 : members_seed(client);
    if (rc < 0) {
        client_discard(client);
        return rc;
    }
    uv_update_time(loop);
    uv_timer_init(loop, &client->timer);
    client->timer.data = client;
    rc = by_hash ? begin_by_hash(client) : 0;
    if (rc < 0) {
        client_free(client, NULL, NULL);
        return rc;
    }
    *ret_client = client;
    return 0;
}

void client_give_up(struct client *client)
{
    const struct member *member;
    client->given_up = true;
    if (client->router)
        router_stop(client->router, -ENOTCONN);
    TAILQ_FOREACH(member, &client->members, list)
        if (!member->closing)
            channel_give_up(member->channel);
}

void client_free(struct client *client, void (*on_closed)(void *user), void *user)
{
    struct member *member;
    CHECK(!client->closing);
    client->closing = true;
    client->on_closed = on_closed;
    client->on_closed_user = user;
    if (client->router) {
        router_stop(client->router, -ECANCELED);
        watch_mux_free(client->watchers, on_watchers_closed, client);
    }
    TAILQ_FOREACH(member, &client->members, list)
        member_close(member);
    map_search_close(client);
    uv_close((uv_handle_t *)&client->timer, on_timer_closed);
}

/* --- the first attempt ------------------------------------------------------------------------------------------ */

struct patience {
    uv_timer_t timer;
    bool over, closed;
};

static void on_patience_over(uv_timer_t *timer)
{
    ((struct patience *)timer)->over = true;
    uv_stop(timer->loop);
}

static void on_patience_closed(uv_handle_t *handle) { ((struct patience *)handle)->closed = true; }

static bool awaits_map(const struct client *client)
{
    return client->router && !router_map(client->router) && backend_connected(present_backend(client));
}

static bool has_tried(const struct client *client)
{
    const struct member *member;
    TAILQ_FOREACH(member, &client->members, list)
        if (!member->closing && !channel_has_tried(member->channel))
            return false;
    return !awaits_map(client);
}

/* A refusal by any shard counts. Else one shard that is connected is enough. */
static int first_outcome(const struct client *client, uint32_t timeout_ms, struct errmsg *errmsg)
{
    const struct member *member;
    bool is_connected = false;
    int outcome = -ETIMEDOUT;
    errmsg_set(errmsg, outcome, "%s: the slot map has not come within %g s", client->address.text, timeout_ms / 1000.0);
    if (awaits_map(client))
        return outcome;
    TAILQ_FOREACH(member, &client->members, list) {
        if (member->closing ||
            (member->shard && router_shard_number(member->shard) == ROUTER_NO_SHARD && router_map(client->router)))
            continue;
        int rc = channel_outcome(member->channel, timeout_ms, errmsg);
        if (rc < 0 && rc != -ETIMEDOUT && rc != -ECONNREFUSED)
            return rc;
        is_connected = is_connected || rc == 0;
        outcome = rc;
    }
    return is_connected ? 0 : outcome;
}

int client_await(struct client *client, uint32_t timeout_ms, struct errmsg *errmsg)
{
    struct patience patience = {0};
    uv_timer_init(client->loop, &patience.timer);
    uv_update_time(client->loop);
    uv_timer_start(&patience.timer, on_patience_over, timeout_ms, 0);
    if (client->router && client->address.by_hash)
        router_connect_all(client->router);
    while (!has_tried(client) && !patience.over)
        uv_run(client->loop, UV_RUN_ONCE);
    int rc = first_outcome(client, timeout_ms, errmsg);
    uv_close((uv_handle_t *)&patience.timer, on_patience_closed);
    while (!patience.closed) /* the next attempt may have another outcome */
        uv_run(client->loop, UV_RUN_NOWAIT);
    return rc;
}

/* --- one request at a time -------------------------------------------------------------------------------------- */

struct waiting_call {
    struct kv_call call;
    uv_loop_t *loop;
    struct reply_copy *answer;
    bool done;
};

static void on_waited_for(struct kv_call *call, const struct kv_reply *reply)
{
    struct waiting_call *waiting = (struct waiting_call *)call;
    reply_copy_set(waiting->answer, reply);
    waiting->done = true;
    uv_stop(waiting->loop); /* after a timer the turn would go on to wait for the sockets */
}

const struct kv_reply *client_call_at(struct client *client, uint32_t shard, const struct kv_request *request)
{
    struct waiting_call waiting = {.call.on_reply = on_waited_for, .loop = client->loop, .answer = &client->answer};
    uv_update_time(client->loop);
    const struct kv_reply *reply = shard ? client_submit_to(client, shard, request, &waiting.call)
                                         : submit(&client->backend, request, &waiting.call);
    if (reply)
        return reply;
    while (!waiting.done)
        uv_run(client->loop, UV_RUN_ONCE);
    return &client->answer.reply;
}

const struct kv_reply *client_call(struct client *client, const struct kv_request *request)
{
    return client_call_at(client, 0, request);
}
