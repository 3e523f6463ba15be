#include "kvcore/proxy/downstream.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/os/clock.h"
#include "kvcore/proxy/classify.h"
#include "kvcore/proxy/redis_order.h"
#include "kvcore/rpc/any_key.h"

#include <stdio.h>
#include <stdlib.h>

enum { FIRST_REPLY_ESTIMATE_BYTES = PROXY_WINDOW_BYTES / 64 };

/* --- store clients --- */

void downstream_on_login(struct auth_conn *auth, const struct kv_request *hello)
{
    struct downstream *downstream = container_of(auth, struct downstream, auth);
    pool_leave(downstream->pool); /* a Redis client may authenticate again */
    downstream->pool = NULL;
    if (auth->user && !(downstream->pool = pool_join(downstream->proxy, auth->user->name, hello->value)))
        conn_close(&downstream->conn, -ENOMEM);
}

static void on_doubt(void *user)
{
    struct downstream *downstream = user;
    if (downstream->closed)
        return;
    if (held_state_is_in_doubt(downstream->held_state))
        conn_pause(&downstream->conn, true);
    else
        downstream_resume(downstream);
}

static void on_loss(void *user, const char *reason)
{
    struct downstream *downstream = user;
    if (downstream->closed)
        return;
    log_warning("closing connection %llu (%s), whose locks and unlinked files may be lost: %s",
                (unsigned long long)downstream->number, downstream->auth.peer, reason);
    conn_close(&downstream->conn, 0);
}

static int dedicated_open(struct downstream *downstream)
{
    struct proxy *proxy = downstream->proxy;
    char name[sizeof downstream->auth.peer + 16];
    struct client_options options = proxy_client_options(proxy);
    snprintf(name, sizeof name, "kvproxy for %s", downstream->auth.peer);
    options.name = name;
    static const struct held_state_events events = {on_doubt, on_loss};
    struct held_state *state = held_state_new(proxy->loop, &options, &events, downstream);
    if (!state)
        return -ENOMEM;
    int rc = downstream_open_client(downstream, &options, &downstream->dedicated);
    if (rc < 0) {
        held_state_free(state);
        return rc;
    }
    held_state_attach(state, downstream->dedicated);
    downstream->held_state = state;
    proxy->dedicated_clients++;
    return 0;
}

static void dedicated_close(struct downstream *downstream)
{
    if (!downstream->dedicated)
        return;
    held_state_free(downstream->held_state);
    downstream->held_state = NULL;
    downstream->dedicated = NULL;
    downstream->proxy->dedicated_clients--;
}

/* --- messages --- */

static void count_deferred(struct downstream *downstream, uint64_t bytes)
{
    downstream->proxy->group.input_bytes += bytes - downstream->deferred_bytes;
    downstream->deferred_bytes = bytes;
}

/* Defers the message until the requests in flight have completed. Returns false if there are none, so that the message
 * can be handled now. A deferred message counts toward the proxy's input limit. */
static bool defer_if_busy(struct downstream *downstream, const struct message *message)
{
    if (LIST_EMPTY(&downstream->forwards))
        return false;
    int rc = message->type == MESSAGE_REQUEST ? encode_request(&downstream->deferred, message->id, &message->request)
                                              : encode_notification(&downstream->deferred, &message->request);
    if (rc < 0)
        conn_close(&downstream->conn, rc);
    count_deferred(downstream, downstream->deferred.len);
    conn_pause(&downstream->conn, true);
    return true;
}

static void dispatch_local(struct reply_target target, const struct kv_request *request)
{
    if (request->op == KV_OP_CANCEL)
        forward_withdraw(target.downstream, request->ticket);
    if (!local_ops_execute(target, request))
        forward_begin(target, request);
}

static void dispatch_hello(struct reply_target target, const struct message *message)
{
    const struct kv_request *hello = &message->request;
    if (!local_ops_check_hello(target, hello))
        return;
    if (!(hello->options & KV_OPT_SHARD))
        dispatch_local(target, hello);
    else if (target.downstream->dedicated || !target.wants_reply)
        downstream_reject(
            target, -EINVAL,
            "hello: this connection has already used locks, holds or watches; open a new one for 'shard'");
    else if (!defer_if_busy(target.downstream, message))
        pending_tunnel_begin(target, hello);
}

static void dispatch_to_dedicated(struct reply_target target, const struct message *message)
{
    struct downstream *downstream = target.downstream;
    if (!downstream->dedicated && defer_if_busy(downstream, message))
        return;
    int rc = downstream->dedicated ? 0 : dedicated_open(downstream);
    if (rc < 0) {
        downstream_reject(target, rc, "%s: the proxy cannot start a session: %s", kv_op_info(message->request.op)->name,
                          error_text(rc));
        return;
    }
    if (message->request.op == KV_OP_LOCK)
        conn_set_peer_timeout(&downstream->conn);
    forward_begin(target, &message->request);
}

/* A forwarded heartbeat would be queued after a large value on a slow link to the store. The client would consider the
 * proxy dead, and restart the transfer at another proxy. */
static bool is_heartbeat_in_transfer(struct reply_target target, const struct kv_request *request)
{
    const struct client *client =
        request->op == KV_OP_PING && target.id == HEARTBEAT_ID ? downstream_client(target.downstream) : NULL;
    return client && client_is_transferring(client);
}

/* Returns the result of redis_order_shard. Until the client has connected, the store may have any number of shards. */
static uint32_t redis_shard_of(struct downstream *downstream, const struct kv_request *request)
{
    struct client *client = downstream_client(downstream);
    const struct slot_map *map = client ? client_map(client) : NULL;
    if (!client || (!map && (client_in_cluster(client) || !backend_connected(client_backend(client)))))
        return REDIS_ORDER_ALONE;
    return redis_order_shard(map, request, downstream->proxy->settings->splits_pipelines);
}

/* Returns false if the request must wait until none is in flight. */
static bool try_forward_redis(struct reply_target target, const struct kv_request *request)
{
    struct downstream *downstream = target.downstream;
    bool is_first = LIST_EMPTY(&downstream->forwards);
    uint32_t shard = redis_shard_of(downstream, request);
    enum reply_kind kind;
    if ((!is_first && !redis_order_allows(downstream->redis_order, request, shard)) ||
        !reply_bound_admit(&downstream->reply_bound, request, &kind))
        return false;
    redis_order_add(downstream->redis_order, request, shard, is_first);
    const struct client *client = downstream_client(downstream);
    const struct slot_map *map = client ? client_map(client) : NULL;
    if (shard != REDIS_ORDER_ALONE && map)
        redis_order_add_sharded(downstream->redis_order, request,
                                kind == REPLY_LIMITED && shard == REDIS_ORDER_ANY_SHARD);
    struct kv_request sent = *request;
    if (request->resp_flags & KV_RESP_EXEC && downstream->proxy->settings->splits_transactions)
        sent.options |= KV_OPT_SPLIT;
    if (redis_order_allows_any_key(map, client && client_in_cluster(client), request))
        any_key_allow(&sent);
    forward_begin_redis(target, &sent, kind);
    return true;
}

static void dispatch_redis(struct reply_target target, const struct message *message)
{
    struct downstream *downstream = target.downstream;
    if (!downstream->redis_order && !(downstream->redis_order = calloc(1, sizeof *downstream->redis_order)))
        downstream_reject(target, -ENOMEM, "the proxy is out of memory");
    else if (!try_forward_redis(target, &message->request))
        defer_if_busy(downstream, message);
}

static void dispatch(struct reply_target target, const struct message *message)
{
    const struct kv_request *request = &message->request;
    enum request_class class = classify_request(request);
    if (request->op == KV_OP_HELLO)
        dispatch_hello(target, message);
    else if (kv_op_is_resp(request->op) && conn_is_redis(&target.downstream->conn))
        dispatch_redis(target, message);
    else if (is_heartbeat_in_transfer(target, request))
        local_ops_pong(target);
    else if (class == CLASS_FORWARD)
        forward_begin(target, request);
    else if (class == CLASS_LOCAL)
        dispatch_local(target, request);
    else if (class == CLASS_HOLD || class == CLASS_WATCH)
        dispatch_to_dedicated(target, message);
    else
        downstream_reject(target, -ENOTSUP, "%s: this is a proxy; send that to %s of its store, %s",
                          kv_op_info(request->op)->name, class == CLASS_NODE ? "a node" : "a sentinel",
                          target.downstream->proxy->settings->store.text);
}

static struct reply_target target_of(struct downstream *downstream, const struct message *message)
{
    bool wants_reply = message->type == MESSAGE_REQUEST;
    return (struct reply_target){downstream, wants_reply ? message->id : 0, wants_reply,
                                 message->error ? KV_OP_COUNT : message->request.op,
                                 message->error ? 0 : downstream->read_ns};
}

static void begin_request(struct downstream *downstream, const struct message *message)
{
    if (!downstream->in_batch)
        downstream->read_ns = clock_now_ns();
    downstream->in_batch = true;
    dispatch(target_of(downstream, message), message);
}

static void on_batch_end(struct conn *conn) { ((struct downstream *)conn->owner)->in_batch = false; }

static void on_message(struct conn *conn, const struct message *message)
{
    struct downstream *downstream = conn->owner;
    downstream->proxy->requests++;
    if (!message_has_request(message))
        conn_close(conn, -EPROTO);
    else if (!auth_filter(&downstream->auth, message) || conn->closing)
        return;
    else if (message->error)
        downstream_relay_error(target_of(downstream, message), message->error, message->cause, message->text);
    else
        begin_request(downstream, message);
    if (downstream->window_bytes >= PROXY_WINDOW_BYTES)
        conn_pause(conn, true);
}

static void dispatch_deferred(struct downstream *downstream)
{
    struct buf deferred = downstream->deferred;
    struct message message;
    downstream->deferred = (struct buf){0};
    count_deferred(downstream, 0);
    int rc = message_decode(downstream->proxy->group.decoder, buf_bytes(&deferred), &message);
    if (rc < 0 || message.error)
        conn_close(&downstream->conn, rc < 0 ? rc : message.error);
    else
        dispatch(target_of(downstream, &message), &message);
    buf_close(&deferred);
}

/* Sends the next reads again, unless the client has yet to take the earlier replies. on_written then continues. */
static void send_repeats(struct downstream *downstream)
{
    struct conn *conn = &downstream->conn;
    conn_flush(conn);
    while (!conn->closing && !conn_is_congested(conn) && !TAILQ_EMPTY(&downstream->repeats) &&
           downstream->window_bytes < PROXY_WINDOW_BYTES)
        if (!forward_repeat(downstream, try_forward_redis))
            return;
}

/* --- lifecycle --- */

void downstreams_finish_close(struct proxy *proxy)
{
    if (!proxy->closing || !LIST_EMPTY(&proxy->downstreams))
        return;
    forwards_free_spare(proxy);
    script_cache_clear(&proxy->scripts);
    auth_free(proxy->auth);
    conn_group_close(&proxy->group);
}

static void downstream_free(struct downstream *downstream)
{
    struct proxy *proxy = downstream->proxy;
    dedicated_close(downstream);
    pool_leave(downstream->pool);
    LIST_REMOVE(downstream, list);
    count_deferred(downstream, 0);
    buf_close(&downstream->deferred);
    free(downstream->redis_order);
    free(downstream);
    downstreams_finish_close(proxy);
}

void downstream_resume(struct downstream *downstream)
{
    bool is_idle = LIST_EMPTY(&downstream->forwards);
    if (downstream->closed) {
        if (is_idle)
            downstream_free(downstream);
        return;
    }
    if (!downstream->conn.paused_by_owner || downstream->conn.closing)
        return;
    if (is_idle && !TAILQ_EMPTY(&downstream->repeats)) {
        send_repeats(downstream);
        is_idle = LIST_EMPTY(&downstream->forwards);
    }
    if (!TAILQ_EMPTY(&downstream->repeats))
        return;
    if (is_idle && downstream->deferred.len && !downstream->awaits_tunnel)
        dispatch_deferred(downstream);
    if (!downstream->deferred.len && !downstream->lookups && !held_state_is_in_doubt(downstream->held_state) &&
        downstream->window_bytes <= PROXY_WINDOW_BYTES / 2)
        conn_pause(&downstream->conn, false);
}

static void on_written(struct conn *conn)
{
    struct downstream *downstream = conn->owner;
    if (!TAILQ_EMPTY(&downstream->repeats))
        downstream_resume(downstream);
}

static void on_close(struct conn *conn, int error)
{
    struct downstream *downstream = conn->owner;
    auth_conn_close(&downstream->auth, error);
    redis_conn_close(&downstream->redis);
    if (error && error != -ECONNRESET && error != -EPIPE && error != KV_TLS && error != KV_NOAUTH &&
        downstream->number && downstream->auth.is_authenticated)
        log_warning("connection %llu (%s) closed: %s (%s)", (unsigned long long)downstream->number,
                    downstream->auth.peer, error_text(error), error_name(error));
    downstream->closed = true;
    downstream->proxy->connections--;
    pending_tunnel_end(downstream);
    forwards_abandon(downstream);
    downstream_resume(downstream);
}

static const struct conn_handler downstream_handler = {
    .on_message = on_message, .on_batch_end = on_batch_end, .on_written = on_written, .on_close = on_close};

static uint64_t client_id(struct redis_conn *redis) { return container_of(redis, struct downstream, redis)->number; }

static struct script_cache *scripts_of(struct redis_conn *redis)
{
    return &((struct downstream *)redis->conn->owner)->proxy->scripts;
}

static struct refusals *refusals_of(struct redis_conn *redis)
{
    return &((struct downstream *)redis->conn->owner)->proxy->refusals;
}

static struct unknown_commands *unknown_commands_of(struct redis_conn *redis)
{
    return &((struct downstream *)redis->conn->owner)->proxy->unknown_commands;
}

static const struct redis_host redis_host = {.kind = REDIS_HOST_PROXY,
                                             .client_id = client_id,
                                             .scripts = scripts_of,
                                             .unknown_commands = unknown_commands_of,
                                             .refusals = refusals_of,
                                             .check_queued = redis_queued_check};

struct downstream *downstream_new(struct proxy *proxy, bool unix_socket)
{
    struct downstream *downstream = calloc(1, sizeof *downstream);
    if (!downstream || conn_init(&downstream->conn, &proxy->group, unix_socket, &downstream_handler, downstream) < 0) {
        free(downstream);
        return NULL;
    }
    redis_conn_init(&downstream->redis, &redis_host, &downstream->conn, &downstream->auth);
    downstream->proxy = proxy;
    TAILQ_INIT(&downstream->repeats);
    downstream->reply_estimate_bytes = FIRST_REPLY_ESTIMATE_BYTES;
    LIST_INSERT_HEAD(&proxy->downstreams, downstream, list);
    proxy->connections++;
    return downstream;
}

void downstream_close(struct downstream *downstream)
{
    pending_tunnel_end(downstream);
    if (!downstream->closed)
        conn_close(&downstream->conn, 0);
    dedicated_close(downstream);
}
