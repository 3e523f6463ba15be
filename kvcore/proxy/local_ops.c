/* Executes the requests that the proxy handles itself, such as `hello` and `info`. */
#include "kvcore/proxy/downstream.h"

#include "kvcore/base/error.h"
#include "kvcore/base/version.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/config_op.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/topology/readiness.h"

bool local_ops_check_hello(struct reply_target target, const struct kv_request *hello)
{
    if (target.downstream->proxy->settings->ejects && hello->options & (KV_OPT_SHARD | KV_OPT_LEASE | KV_OPT_SESSION)) {
        downstream_reject(target, -ENOTSUP,
                          "hello: this proxy ejects nodes that are down (--eject), and they come back with old values, "
                          "so it serves no mounts or resumable sessions; use a proxy without --eject");
        return false;
    }
    return true;
}

static void add_hello(const struct downstream *downstream, const struct kv_request *hello, struct kv_fields *fields)
{
    fields_text(fields, "server", "kvproxy");
    fields_text(fields, "version", KVFS_VERSION);
    fields_number(fields, "protocol", 1);
    fields_number(fields, "spread", 1);
    fields_number(fields, "closes", 1);
    /* the client would mistake the number for the key of a resumable session */
    if (!(hello->options & KV_OPT_SESSION))
        fields_number(fields, "session", downstream->number);
}

void local_ops_add_info(const struct proxy *proxy, struct kv_fields *fields)
{
    struct errmsg reason;
    fields_add_server(fields, "proxy", uv_now(proxy->loop) - proxy->started_ms, local_ops_is_ready(proxy, &reason));
    fields_text(fields, "proxy.store", "%s", proxy->settings->store.text);
    fields_gauge(fields, "proxy.connected", backend_connected(client_backend(proxy->pool)),
                 "1 if the proxy is connected to the store.");
    fields_gauge(fields, "proxy.shards", proxy->trackers.map ? proxy->trackers.map->shard_count : 0,
                 "Shards of the store.");
    if (proxy->settings->ejects)
        fields_gauge(fields, "proxy.ejected", probes_down_count(&proxy->probes), "Nodes currently ejected.");
    fields_counter(fields, "proxy.passed", proxy->forwarded, "Requests forwarded.");
    fields_export_as(fields, "proxy.forwarded");
    fields_counter(fields, "proxy.unanswered", proxy->unanswered,
                   "Forwarded requests that timed out or have an unknown outcome.");
    fields_gauge(fields, "proxy.under_way", proxy->in_flight, "Requests in flight to the store.");
    fields_export_as(fields, "proxy.in_flight");
    fields_gauge(fields, "proxy.waiting", proxy->waiting, "Requests blocked in lock or watch.");
    fields_gauge(fields, "proxy.own_sessions", proxy->dedicated_clients,
                 "Client connections that have a dedicated session on the store.");
    fields_gauge(fields, "proxy.tunnels", proxy->tunnels.count, "Open tunnels.");
    fields_counter(fields, "proxy.tunnels_opened", proxy->tunnels.opened, "Tunnels opened.");
    fields_counter(fields, "proxy.tunnel_bytes", proxy->tunnels.bytes, "Bytes forwarded through tunnels.");
    fields_counter(fields, "stats.requests", proxy->requests, "Requests received.");
    fields_export_as(fields, "requests");
    fields_counter(fields, "clients.accepted", proxy->accepted, "Connections accepted.");
    auth_add_info(proxy->auth, proxy->connections + proxy->tunnels.count, proxy->settings->connections_max, fields);
    conn_group_add_info(&proxy->group, fields);
    refusals_add_info(&proxy->refusals, clock_now_ms(), fields);
    unknown_commands_add_info(&proxy->unknown_commands, clock_now_ms(), fields);
    http_server_add_info(proxy->http, fields);
    op_stats_add_info(&proxy->ops, NULL, fields);
}

bool local_ops_is_ready(const struct proxy *proxy, struct errmsg *reason)
{
    const struct client_condition condition = {.is_stopping = proxy->stop_by_ms,
                                               .is_connected = backend_connected(client_backend(proxy->pool)),
                                               .is_responsive = client_probe(proxy->pool)};
    return readiness_of_client(&condition, reason);
}

/* Replies to `hello`, `ready` or `info`. Returns false for a section that only the store has. */
static bool reply_with_fields(struct reply_target target, const struct kv_request *request)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    if (request->op == KV_OP_HELLO) {
        add_hello(target.downstream, request, &fields);
    } else if (request->op == KV_OP_READY) {
        struct errmsg reason;
        readiness_add_fields(&fields, local_ops_is_ready(target.downstream->proxy, &reason), &reason);
    } else {
        fields.section = request->name;
        local_ops_add_info(target.downstream->proxy, &fields);
    }
    reply.error = fields_finish(&fields, &reply);
    bool has_reply = reply.error || reply.count;
    if (has_reply)
        downstream_reply(target, &reply);
    buf_close(&rows);
    buf_close(&text);
    return has_reply;
}

static void execute_config(struct reply_target target, const struct kv_request *request)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    if (auth_allows(&target.downstream->auth, request))
        (void)config_op_execute(target.downstream->proxy->live_config, request, &fields, &reply);
    else
        kv_reply_fail(&reply, -EACCES, "config: this operation needs the permission %s",
                      observation_needed_permission(request));
    downstream_reply(target, &reply);
    buf_close(&rows);
    buf_close(&text);
}

void local_ops_pong(struct reply_target target)
{
    const struct bytes pong = bytes_of("pong");
    downstream_reply(target, &(struct kv_reply){.kind = KV_REPLY_TEXT, .pieces = &pong, .count = 1, .bytes = pong.len});
}

bool local_ops_execute(struct reply_target target, const struct kv_request *request)
{
    const struct kv_reply nothing = {.kind = kv_op_info(request->op)->reply}; /* nil, or no rows */
    if (request->op == KV_OP_INFO && !auth_allows(&target.downstream->auth, request))
        return false; /* the store decides what a non-admin user may see */
    if (request->op == KV_OP_HELLO || request->op == KV_OP_READY || request->op == KV_OP_INFO)
        return reply_with_fields(target, request);
    if (request->op == KV_OP_CONFIG)
        execute_config(target, request);
    else if (request->op == KV_OP_KEEP) /* the router would record the ids as held, and never release them */
        downstream_reject(target, -EINVAL, "keep: valid only in a resumable session with leases, which needs a tunnel");
    else
        downstream_reply(target, &nothing);
    return true;
}
