#include "kvcore/server/server.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/net/conn_ring.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/server/server_internal.h"
#include "kvcore/store/session/cleanup.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/session_auth.h"

#include <stdlib.h>
#include <xxhash.h>

static void add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct server *server = container_of(source, struct server, info);
    fields_counter(fields, "clients.accepted", server->accepted, "Connections accepted.");
    auth_add_info(server->auth, server->client_count, server->options.connections_max, fields);
    conn_group_add_info(&server->group, fields);
    fields_counter(fields, "net.large_reads_waited", server->read_budget.waits,
                   "Large reads that had to wait for their turn.");
    if (server->store->tier)
        fields_gauge(fields, "bucket.waiting_requests", bucket_wait_count(server),
                     "Requests that wait for the bucket, or after such a request of their client.");
    refusals_add_info(&server->store->refusals, clock_now_ms(), fields);
    unknown_commands_add_info(&server->store->unknown_commands, clock_now_ms(), fields);
}

static void before_flush(struct conn_group *group)
{
    struct server *server = group->owner;
    group->batching = false;
    latency_flush_log(server);
}

/* Runs a time slice of each kind of postponed work, and sends the recalls for expired inodes. Runs from the loop,
 * because such work arises in the middle of another request. */
static void on_late_work(uv_idle_t *idle)
{
    struct server *server = idle->data;
    uv_idle_stop(idle);
    time_slices_resume(&server->slices);
    server->is_replay_paused = false;
    requests_resume(server);
    clients_free_lingering(server);
    bool has_more = !server->group.paused && store_run_cleanup(server->store);
    has_more |= requests_retry_yielded(server);
    requests_retry_large_reads(server);
    has_more |= replies_send_deferred(server, false);
    has_more |= replies_send_deferred(server, true);
    replies_send_recalls(server);
    if (has_more)
        uv_idle_start(idle, on_late_work);
}

void server_schedule_late_work(void *user)
{
    struct server *server = user;
    if (!server->closing)
        uv_idle_start(&server->late_work, on_late_work);
}

static void on_deferred_ready(struct deferred_queue *queue) { server_schedule_late_work(queue->owner); }

static void on_coherence_output(struct coherence *coherence) { server_schedule_late_work(coherence->owner); }

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct server *server = container_of(sink, struct server, sink);
    (void)from;
    if (effect->kind == EFFECT_SLOT_OWNERSHIP)
        server_schedule_late_work(server);
}

static void on_admit(struct auth_conn *auth, const struct kv_request *hello)
{
    struct client_conn *client = container_of(auth, struct client_conn, auth);
    const struct tls_link *link = client->conn.link;
    if (!hello)
        return;
    store_session_login(client->server->store, client->session, auth->user);
    client->session->credentials =
        (struct session_credentials){.password = auth->user ? 0 : XXH3_64bits(hello->value.data, hello->value.len),
                                     .last_ca = conn_is_secure(&client->conn) ? link->ops->last_peer_ca(link) : 0,
                                     .serves_data = conn_is_redis(&client->conn)};
}

static void on_users(void *owner, const struct users *users)
{
    struct server *server = owner;
    store_set_users(server->store, users);
    server_schedule_late_work(server);
}

static const struct auth_events auth_events = {.on_admit = on_admit, .on_users = on_users, .server_kind = "node"};

struct tls_expiry server_tls_expiry(const struct server *server) { return auth_tls_expiry(server->auth); }

int server_configure_auth(struct server *server, const struct auth_config *settings, struct errmsg *errmsg)
{
    server->store->options.needs_login = settings->password[0];
    int rc = auth_configure(server->auth, settings, errmsg);
    store_set_users(server->store, auth_users(server->auth));
    return rc;
}

static void on_listener_closed(struct listeners *listeners);

int server_new(uv_loop_t *loop, struct store *store, const struct server_options *options, struct server **ret_server)
{
    struct server *server = calloc(1, sizeof *server);
    if (!server)
        return -ENOMEM;
    int rc = conn_group_init(&server->group, loop);
    if (rc == 0)
        rc = auth_new(loop, &auth_events, server, &server->auth);
    if (rc < 0) {
        conn_group_close(&server->group);
        free(server);
        return rc;
    }
    server->loop = loop;
    server->store = store;
    server->options = *options;
    server->listeners =
        (struct listeners){.loop = loop, .on_connection = clients_on_connection, .on_closed = on_listener_closed};
    server->group.before_flush = before_flush;
    server->group.owner = server;
    server->group.input_bytes_max = options->input_bytes_max;
    server->group.busy_poll = options->busy_poll;
    if (options->uses_io_uring && (rc = conn_ring_open(&server->group)) < 0)
        log_info("io_uring is unavailable (%s); sending replies separately", error_text(rc));
    server->outboxes.on_release = latency_on_release;
    server->info.add = add_info;
    server->info.describe_session = clients_describe_session;
    uv_timer_init(loop, &server->session_timer);
    uv_timer_init(loop, &server->inuse_timer);
    uv_idle_init(loop, &server->late_work);
    uv_timer_init(loop, &server->read_budget.timer);
    server->session_timer.data = server->inuse_timer.data = server->late_work.data = server;
    server->read_budget.timer.data = server;
    server->open_handles += 4;
    clients_start_session_timer(server);
    store->deferred.on_ready = on_deferred_ready;
    store->deferred.owner = server;
    if (store->coherence) {
        store->coherence->on_output = on_coherence_output;
        store->coherence->waits.on_last_ack = latency_on_last_ack;
        store->coherence->owner = server;
    }
    store_add_info_source(store, &server->info);
    parked_init(&server->parked);
    time_slices_init(&server->slices);
    cleanup_set_callback(store, server_schedule_late_work, server);
    lease_queue_init(&server->lease_queue, &server->group);
    server->sink.on_effect = on_effect;
    store_add_sink(store, &server->sink);
    *ret_server = server;
    return 0;
}

/* --- closing --- */

void server_finish_if_closed(struct server *server)
{
    if (!server->closing || server->open_handles || server->listeners.open)
        return;
    void (*on_closed)(void *user) = server->on_closed;
    void *user = server->user;
    store_remove_info_source(server->store, &server->info);
    store_remove_sink(server->store, &server->sink);
    parked_close(&server->parked);
    buf_close(&server->latency.unsent);
    buf_close(&server->redirect);
    time_slices_close(&server->slices);
    cleanup_set_callback(server->store, NULL, NULL);
    lease_queue_close(&server->lease_queue);
    store_set_users(server->store, NULL);
    server->store->may_log = NULL;
    auth_free(server->auth);
    script_cache_clear(&server->scripts);
    conn_ring_close(&server->group);
    conn_group_close(&server->group);
    free(server);
    if (on_closed)
        on_closed(user);
}

static void on_listener_closed(struct listeners *listeners)
{
    server_finish_if_closed(container_of(listeners, struct server, listeners));
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct server *server = handle->data;
    server->open_handles--;
    server_finish_if_closed(server);
}

void server_free(struct server *server, void (*on_closed)(void *user), void *user)
{
    server->closing = true;
    server->on_closed = on_closed;
    server->user = user;
    listeners_close(&server->listeners);
    for (struct client_conn *client = LIST_FIRST(&server->clients); client; client = LIST_NEXT(client, list))
        conn_close(&client->conn, 0);
    clients_free_lingering(server);
    server->store->deferred.on_ready = NULL;
    if (server->store->coherence) {
        server->store->coherence->on_output = NULL;
        server->store->coherence->waits.on_last_ack = NULL;
    }
    uv_close((uv_handle_t *)&server->late_work, on_handle_closed);
    uv_close((uv_handle_t *)&server->session_timer, on_handle_closed);
    uv_close((uv_handle_t *)&server->inuse_timer, on_handle_closed);
    uv_close((uv_handle_t *)&server->read_budget.timer, on_handle_closed);
    server_finish_if_closed(server);
}

/* --- settings --- */

void server_use_aof_writer(struct server *server, struct aof_writer *writer) { server->outboxes.writer = writer; }

struct auth *server_auth(struct server *server) { return server->auth; }

void server_set_connections_max(struct server *server, uint32_t count) { server->options.connections_max = count; }

void server_use_service(struct server *server, struct service *service) { server->service = service; }

/* Queued requests run before postponed work, because one of them may reclaim a session that would otherwise time
 * out. */
static bool may_log(void *user)
{
    const struct server *server = user;
    return server->outboxes.check_lease(server->outboxes.user) && !server->lease_queue.requests.count;
}

void server_use_lease(struct server *server, bool (*check_lease)(void *user), void *user)
{
    server->outboxes.check_lease = check_lease;
    server->outboxes.user = user;
    server->store->may_log = check_lease ? may_log : NULL;
    server->store->may_log_user = server;
    server_lease_restored(server);
}

void server_lease_restored(struct server *server)
{
    server->outboxes.checked_reads = UINT64_MAX;
    for (struct client_conn *client = LIST_FIRST(&server->clients); client; client = LIST_NEXT(client, list)) {
        outbox_resume(&client->outbox);
        latency_resume(client);
    }
    server_schedule_late_work(server);
}

void server_pause_requests(struct server *server, bool paused)
{
    server->group.paused = paused;
    if (paused)
        return;
    server_schedule_late_work(server);
    for (struct client_conn *client = LIST_FIRST(&server->clients); client; client = LIST_NEXT(client, list))
        conn_flush_soon(&client->conn);
}

void server_pause_replies(struct server *server, bool paused)
{
    latency_pause_replies(server, paused);
    conn_group_cork(&server->group, paused);
}

struct listeners *server_listeners(struct server *server) { return &server->listeners; }
