#include "kvcore/server/server.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/net/conn_ring.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/server/server_internal.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/cleanup.h"
#include "kvcore/store/session/exec_scope.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/session_auth.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    SESSION_CHECK_MS = 1000, /* interval of the check for expired sessions if no leases are granted */
};

static_assert((int)CONN_LOOKAHEAD <= WALK_BATCH_MAX, "the keys of one lookahead are resolved together");

static void add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct server *server = container_of(source, struct server, info);
    fields_counter(fields, "clients.accepted", server->accepted, "Connections accepted.");
    auth_add_info(server->auth, server->client_count, server->options.connections_max, fields);
    conn_group_add_info(&server->group, fields);
}

static void before_flush(struct conn_group *group)
{
    struct server *server = group->owner;
    group->batching = false;
    latency_flush_log(server);
}

static void session_timer_start(struct server *server);

static void resume_requests(struct server *server);
static bool retry_yielded(struct server *server);
static void free_lingering_clients(struct server *server);

/* Runs a time slice of each kind of postponed work, and sends the recalls for expired inodes. Runs from the loop,
 * because such work arises in the middle of another request. */
static void on_late_work(uv_idle_t *idle)
{
    struct server *server = idle->data;
    uv_idle_stop(idle);
    time_slices_resume(&server->slices);
    server->is_replay_paused = false;
    resume_requests(server);
    free_lingering_clients(server);
    bool has_more = !server->group.paused && cleanup_step(server->store);
    has_more |= retry_yielded(server);
    has_more |= replies_send_deferred(server, false);
    has_more |= replies_send_deferred(server, true);
    replies_send_recalls(server);
    if (has_more)
        uv_idle_start(idle, on_late_work);
}

static void schedule_late_work(void *user)
{
    struct server *server = user;
    if (!server->closing)
        uv_idle_start(&server->late_work, on_late_work);
}

static void on_deferred_ready(struct deferred_queue *queue) { schedule_late_work(queue->owner); }

static void on_coherence_output(struct coherence *coherence) { schedule_late_work(coherence->owner); }

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct server *server = container_of(sink, struct server, sink);
    (void)from;
    if (effect->kind == EFFECT_SLOT_OWNERSHIP && !server->closing)
        uv_idle_start(&server->late_work, on_late_work);
}

static void on_admit(struct auth_conn *auth, const struct kv_request *hello)
{
    struct client_conn *client = container_of(auth, struct client_conn, auth);
    if (hello)
        store_session_login(client->server->store, client->session, auth->user);
}

static void on_users(void *owner, const struct users *users)
{
    struct server *server = owner;
    store_set_users(server->store, users);
    if (!server->closing)
        uv_idle_start(&server->late_work, on_late_work);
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

static int on_connection(struct listeners *listeners, int fd, bool unix_socket);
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
        (struct listeners){.loop = loop, .on_connection = on_connection, .on_closed = on_listener_closed};
    server->group.before_flush = before_flush;
    server->group.owner = server;
    server->group.input_bytes_max = options->input_bytes_max;
    server->group.busy_poll = options->busy_poll;
    if (options->uses_io_uring && (rc = conn_ring_open(&server->group)) < 0)
        log_info("io_uring is unavailable (%s); sending replies separately", error_text(rc));
    server->outboxes.on_release = latency_on_release;
    server->info.add = add_info;
    uv_timer_init(loop, &server->session_timer);
    uv_timer_init(loop, &server->inuse_timer);
    uv_idle_init(loop, &server->late_work);
    server->session_timer.data = server->inuse_timer.data = server->late_work.data = server;
    server->open_handles += 3;
    session_timer_start(server);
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
    cleanup_set_callback(store, schedule_late_work, server);
    lease_queue_init(&server->lease_queue, &server->group);
    server->sink.on_effect = on_effect;
    store_add_sink(store, &server->sink);
    *ret_server = server;
    return 0;
}

/* --- closing --- */

static void finish_if_closed(struct server *server)
{
    if (!server->closing || server->open_handles || server->listeners.open)
        return;
    void (*on_closed)(void *user) = server->on_closed;
    void *user = server->user;
    store_remove_info_source(server->store, &server->info);
    store_remove_sink(server->store, &server->sink);
    parked_close(&server->parked);
    buf_close(&server->latency.unsent);
    time_slices_close(&server->slices);
    cleanup_set_callback(server->store, NULL, NULL);
    lease_queue_close(&server->lease_queue);
    store_set_users(server->store, NULL);
    server->store->may_log = NULL;
    auth_free(server->auth);
    conn_ring_close(&server->group);
    conn_group_close(&server->group);
    free(server);
    if (on_closed)
        on_closed(user);
}

static struct server *server_of(struct listeners *listeners)
{
    return container_of(listeners, struct server, listeners);
}

static void on_listener_closed(struct listeners *listeners) { finish_if_closed(server_of(listeners)); }

static void on_handle_closed(uv_handle_t *handle)
{
    struct server *server = handle->data;
    server->open_handles--;
    finish_if_closed(server);
}

void server_free(struct server *server, void (*on_closed)(void *user), void *user)
{
    server->closing = true;
    server->on_closed = on_closed;
    server->user = user;
    listeners_close(&server->listeners);
    for (struct client_conn *client = server->clients; client; client = client->next)
        conn_close(&client->conn, 0);
    free_lingering_clients(server);
    server->store->deferred.on_ready = NULL;
    if (server->store->coherence) {
        server->store->coherence->on_output = NULL;
        server->store->coherence->waits.on_last_ack = NULL;
    }
    uv_close((uv_handle_t *)&server->late_work, on_handle_closed);
    uv_close((uv_handle_t *)&server->session_timer, on_handle_closed);
    uv_close((uv_handle_t *)&server->inuse_timer, on_handle_closed);
    finish_if_closed(server);
}

/* --- messages --- */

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
    for (struct client_conn *client = server->clients; client; client = client->next) {
        outbox_resume(&client->outbox);
        latency_resume(client);
    }
    if (!server->closing)
        uv_idle_start(&server->late_work, on_late_work);
}

void server_pause_requests(struct server *server, bool paused)
{
    server->group.paused = paused;
    if (!paused && !server->closing)
        uv_idle_start(&server->late_work, on_late_work);
    for (struct client_conn *client = paused ? NULL : server->clients; client; client = client->next)
        conn_flush_soon(&client->conn);
}

void server_pause_replies(struct server *server, bool paused)
{
    latency_pause_replies(server, paused);
    conn_group_cork(&server->group, paused);
}

/* Delays all replies until the log is written. Even if a request asks for less durability, no client may see a change
 * before it is written. In a replicated shard this is unnecessary, because each reply waits for the changes that it
 * reveals. */
static void batch_until_flushed(struct server *server)
{
    const struct aof_writer *writer = server->outboxes.writer;
    if (writer && !server->store->is_replicated && aof_writer_has_unwritten(writer))
        server->group.batching = true;
}

static void drop_queued(struct client_conn *client)
{
    lease_queue_drop(&client->server->lease_queue, &client->waiter);
    if (client->is_lingering)
        schedule_late_work(client->server);
}

/* Attaches a resumable session to the connection. If the session still has another connection, the client has abandoned
 * that one, so it is closed and none of its remaining requests is executed. */
static void attach_session(struct client_conn *client, struct resumable_session *resumable)
{
    struct store *store = client->server->store;
    struct client_conn *previous = resumable->session.connection;
    store_session_end(store, &client->own_session);
    if (previous) {
        store_session_begin(store, &previous->own_session);
        previous->session = &previous->own_session;
        drop_queued(previous);
        conn_close(&previous->conn, 0);
    }
    client->session = &resumable->session;
    client->session->connection = client;
    memcpy(client->session->address, client->own_session.address, sizeof client->own_session.address);
}

/* Performs a request's side effects on connections and sessions. */
static void apply_outcome(struct client_conn *client, const struct store_outcome *outcome)
{
    batch_until_flushed(client->server);
    if (outcome->session)
        attach_session(client, outcome->session);
    if (outcome->killed)
        conn_close(&((struct client_conn *)outcome->killed)->conn, 0);
}

/* Returns whether the message is a shard membership operation for the service. */
static bool is_for_service(const struct client_conn *client, const struct message *message)
{
    return client->server->service && message->error == 0 && kv_op_info(message->request.op)->flags & KV_OP_M &&
           store_allows(client->session, &message->request);
}

/* The service may mark the connection as internal, whose output waits for no log write. Earlier replies from the store
 * must therefore be made ready to send first. */
static void forward_to_service(struct client_conn *client, const struct message *message)
{
    struct server *server = client->server;
    if (!client->conn.internal && client->conn.out.len)
        latency_flush_log(server);
    server->service->on_message(server->service, &client->conn, message);
}

/* Returns whether the reply reveals store contents. */
static bool reveals_data(const struct message *message, const struct store_outcome *outcome)
{
    return !(kv_op_info(message->request.op)->flags & KV_OP_L) || outcome->commit_wait.index;
}

/* Returns the number that identifies a request within its session (sessions.h), or 0 if it has none. */
static uint64_t request_number(const struct message *message)
{
    uint64_t round = message->request.options & KV_OPT_ROUND ? message->request.round : 0;
    return message->type == MESSAGE_REQUEST && message->id ? round << 32 | message->id : 0;
}

static void count_parked(struct server *server)
{
    server->store->runtime.parked = server->parked.count;
    server->store->runtime.is_parking_full = server->parked.bytes >= PARKED_BYTES_MAX;
}

/* The request must wait: an error reply could be wrong, because a rename may be in progress. */
static void park(struct client_conn *client, const struct message *message, const struct request_times *times)
{
    int rc = parked_add(&client->server->parked, client, message, times);
    count_parked(client->server);
    client->parked_count += rc == 0;
    if (rc < 0)
        conn_close(&client->conn, rc);
}

static void cancel_parked(struct client_conn *client, uint32_t id)
{
    struct kv_reply reply = {0};
    if (parked_cancel(&client->server->parked, client, id))
        client->parked_count--;
    else if (!lease_queue_cancel(&client->server->lease_queue, &client->waiter, id))
        return;
    kv_reply_fail(&reply, -EINTR, "cancelled before it completed");
    replies_send(client, id, &reply, (struct bytes){0}, &(struct durability_wait){0});
}

/* A shard that has left its cluster is an empty standalone store. Its clients are disconnected, so that they do not
 * mistake it for the cluster. */
static void close_others(struct client_conn *client)
{
    for (struct client_conn *other = client->server->clients; other; other = other->next)
        if (other != client && !other->conn.internal) {
            drop_queued(other);
            conn_close(&other->conn, 0);
        }
}

/* Runs a request from times->mark_ns on. Returns whether it has yielded, which requires `may_yield`. */
static bool execute(struct client_conn *client, const struct message *message, bool may_yield,
                    struct request_times *times)
{
    struct server *server = client->server;
    const struct slot_ownership *ownership = &server->store->state.ownership;
    bool is_one_of_many = ownership->map && !ownership->is_only_shard;
    if (message->error) {
        server->reply.leased = false;
        kv_reply_fail(&server->reply, message->error, "%s", message->text);
        if (message->type == MESSAGE_REQUEST)
            replies_send(client, message->id, &server->reply, (struct bytes){0}, &(struct durability_wait){0});
        return false;
    }
    client->session->message = request_number(message);
    client->session->may_yield = may_yield;
    struct store_outcome outcome = store_execute(server->store, client->session, &message->request, &server->reply);
    apply_outcome(client, &outcome);
    /* A client without leases need not send anything, so only TCP can detect that its machine has died. */
    if ((message->request.op == KV_OP_LOCK || client->session->locker.count) && !client->session->lease_client.joined)
        conn_set_peer_timeout(&client->conn);
    if (client->conn.internal && reveals_data(message, &outcome))
        client->conn.internal = false;
    if (is_one_of_many && !ownership->map)
        close_others(client);
    if (message->request.op == KV_OP_HELLO) /* only other nodes expect these notifications (peers.h) */
        client->conn.pings_while_receiving = strcmp(client->session->client, "kvcored") == 0;
    if (message->request.op == KV_OP_CANCEL)
        cancel_parked(client, (uint32_t)message->request.ticket);
    if (!outcome.parks && !outcome.yields) {
        replies_complete(client, message, &outcome, times);
        return false;
    }
    request_times_end_phase(times, PHASE_RUN, server_now_ns(server));
    if (outcome.parks)
        park(client, message, times);
    else
        client->yielded_times = *times;
    return !outcome.parks;
}

static void run_parked(void *owner, const struct message *message, struct request_times *times)
{
    struct client_conn *client = owner;
    request_times_end_phase(times, PHASE_MIGRATION, server_now_ns(client->server));
    client->parked_count--;
    client->server->store->runtime.is_parking_full = false; /* this request was already admitted to the queue */
    if (client->conn.closing)                               /* its session may have resumed on another connection */
        return;
    if (message)
        execute(client, message, false, times);
    else
        conn_close(&client->conn, -ENOMEM);
    conn_flush_soon(&client->conn);
}

static bool has_lease(struct server *server) { return outbox_has_lease(&server->outboxes, &server->group); }

/* Bypasses the cached result, for requests that have waited: the lease may have expired or been renewed since. */
static bool has_lease_now(struct server *server)
{
    server->outboxes.checked_reads = UINT64_MAX;
    return has_lease(server);
}

static bool has_parked_to_run(const struct server *server)
{
    return server->parked_generation != server->store->state.ownership.generation || parked_is_running(&server->parked);
}

static void run_next_parked(struct server *server)
{
    if (!parked_is_running(&server->parked)) {
        server->parked_generation = server->store->state.ownership.generation;
        parked_start_run(&server->parked);
    }
    if (parked_is_running(&server->parked))
        parked_run_next(&server->parked, run_parked);
    count_parked(server);
    if (!parked_is_running(&server->parked))
        store_finish_unparking(server->store);
}

/* `is_behind` means that earlier requests of this connection still await replay. */
static void execute_or_queue(struct client_conn *client, const struct message *message, bool is_behind, bool may_yield,
                             struct request_times *times)
{
    struct server *server = client->server;
    bool waits = (is_behind || !has_lease(server)) && !message->error &&
                 (store_needs_lease(server->store, client->session, &message->request) ||
                  (is_behind && message->request.op == KV_OP_BYE));
    if (waits)
        lease_queue_add(&server->lease_queue, &client->waiter, message, times);
    else if (execute(client, message, may_yield, times))
        time_slice_yield(&server->slices, &client->slice, message);
}

static void run_queued(void *owner, const struct message *message, struct request_times *times)
{
    struct lease_waiter *waiter = owner;
    struct client_conn *client = waiter->conn->owner;
    lease_waiter_dequeued(waiter);
    request_times_end_phase(times, PHASE_REPLICA, server_now_ns(client->server));
    if (!message)
        conn_close(&client->conn, -ENOMEM);
    else if (!client->conn.closing || (client->conn.is_closed_by_peer && message->type == MESSAGE_NOTIFICATION))
        execute(client, message, false, times);
    conn_flush_soon(&client->conn);
    if (client->is_lingering)
        schedule_late_work(client->server);
}

static bool can_replay(const struct server *server)
{
    return (has_parked_to_run(server) || server->lease_queue.requests.count) && !server->group.paused;
}

/* Runs the waiting requests that can continue, oldest first, for one time slice. */
static void resume_requests(struct server *server)
{
    const struct store *store = server->store;
    if (!can_replay(server) || server->is_replay_paused || !has_lease_now(server))
        return;
    /* If a slot has opened since the last slice, the rest of the run must not overtake requests that parked again. */
    if (parked_is_running(&server->parked) && server->slice_generation != store->state.ownership.generation)
        parked_start_run(&server->parked);
    int64_t end_ms = clock_mono_ms(store->options.clock) + TIME_SLICE_MS;
    do {
        if (has_parked_to_run(server))
            run_next_parked(server);
        else
            lease_queue_run_next(&server->lease_queue, run_queued);
    } while (can_replay(server) && clock_mono_ms(store->options.clock) < end_ms);
    server->slice_generation = store->state.ownership.generation;
    server->is_replay_paused = can_replay(server);
    if (server->is_replay_paused)
        schedule_late_work(server);
}

/* Records that the client is alive, and renews its leases. */
static void record_activity(struct client_conn *client, int64_t now_ms)
{
    struct store *store = client->server->store;
    if (client->session->lease_client.joined)
        coherence_renew(store->coherence, &client->session->lease_client);
    client->session->last_recv_ms = now_ms;
}

static bool execute_again(struct conn *conn, const struct message *message)
{
    struct client_conn *client = conn->owner;
    client->yielded_times.mark_ns = server_now_ns(client->server);
    record_activity(client, client->yielded_times.mark_ns / 1000000);
    conn_flush_soon(conn);
    return execute(client, message, true, &client->yielded_times);
}

/* Returns whether more requests can continue immediately. */
static bool retry_yielded(struct server *server)
{
    return !TAILQ_EMPTY(&server->slices.yielded) && !has_parked_to_run(server) && !server->group.paused &&
           has_lease_now(server) && time_slices_retry(&server->slices, execute_again);
}

static void on_message(struct conn *conn, const struct message *message)
{
    struct client_conn *client = conn->owner;
    struct server *server = client->server;
    if (!message_has_request(message)) {
        conn_close(conn, -EPROTO);
        return;
    }
    int64_t now_ns = server->latency.now_ns ? server->latency.now_ns : latency_begin_batch(client);
    int64_t now_ms = (int64_t)((uint64_t)now_ns / 1000000);
    server->latency.now_ns = 0;
    record_activity(client, now_ms);
    if (!auth_filter(&client->auth, message))
        return;
    if (is_for_service(client, message)) {
        forward_to_service(client, message);
        return;
    }
    struct batch_time *time = &server->store->batch_time;
    bool is_time_current = !can_replay(server);
    if (!is_time_current) {
        resume_requests(server);
        now_ns = server_now_ns(server);
    }
    struct request_times times = {.start_ns = client->latency.read_ns, .mark_ns = now_ns};
    *time = (struct batch_time){is_time_current, now_ms, time->mono_ms == now_ms ? time->real_ns : 0};
    bool is_behind = client->waiter.count || (client->parked_count && has_parked_to_run(server));
    if (!conn->closing)
        execute_or_queue(client, message, is_behind, !is_behind && !conn->paused_by_owner, &times);
    time->is_current = false;
    if (time_slice_check(&server->slices, &client->slice, now_ms))
        schedule_late_work(server);
}

/* --- batches and sessions --- */

static void on_batch_end(struct conn *conn)
{
    struct server *server = ((struct client_conn *)conn->owner)->server;
    walk_batch_clear(&server->store->state.tree->batch); /* the keys are in the input buffer, which is reused */
    server->store->batch_time.real_ns = 0;
    replies_send_recalls(server);
    latency_end_batch(conn->owner);
    server->outboxes.checked_reads = UINT64_MAX; /* a paused connection starts its next batch without a read */
}

/* Ends expired sessions immediately, so that no write waits for them. Their connections close later in the loop, which
 * notifies the clients. */
static void on_session_timer(uv_timer_t *timer)
{
    struct server *server = timer->data;
    struct session *session;
    while ((session = store_next_session_to_close(server->store)))
        if (session->connection)
            conn_close(&((struct client_conn *)session->connection)->conn, -ETIMEDOUT);
    store_review_scopes(server->store);
    open_inodes_refresh(server->store);
    replies_send_recalls(server);
    if (!server->store->coherence && !server->store->holder &&
        !sessions_any_disconnected(&server->store->state.sessions))
        uv_timer_stop(timer);
}

static void session_timer_start(struct server *server)
{
    const struct coherence *coherence = server->store->coherence;
    uint64_t period_ms = coherence ? (uint64_t)coherence_period_ms(coherence) : SESSION_CHECK_MS;
    if (!server->closing && !uv_is_active((uv_handle_t *)&server->session_timer))
        uv_timer_start(&server->session_timer, on_session_timer, period_ms, period_ms);
}

static void on_lookahead(struct conn *conn, const struct message *messages, size_t count)
{
    const struct client_conn *client = conn->owner;
    struct bytes keys[CONN_LOOKAHEAD];
    size_t key_count = 0;
    if (!client->auth.is_authenticated)
        return;
    for (const struct message *message = messages; message < messages + count; message++)
        if (message_has_request(message) && message->error == 0 && message->request.inode.kind == KV_REF_KEY)
            keys[key_count++] = message->request.inode.name;
    walk_batch_run(client->server->store->state.tree, keys, key_count);
}

static void log_closed(const struct session *session, int error)
{
    if (error && error != -ECONNRESET && error != -EPIPE && error != KV_BUSY && error != KV_TLS && error != KV_NOAUTH)
        log_warning("connection of session %llu%s%s closed: %s (%s)", (unsigned long long)session->id,
                    session->client[0] ? " " : "", session->client, error_text(error), error_name(error));
}

/* Drops the connection's waiting replies and requests, and detaches it from the store. */
static void detach_client(struct client_conn *client)
{
    latency_detach(client);
    outbox_close(&client->outbox);
    drop_queued(client);
    time_slice_drop(&client->server->slices, &client->slice);
    parked_drop(&client->server->parked, client);
    count_parked(client->server);
    store_session_disconnect(client->server->store, client->session);
    wait_disown_all(&client->waits);
    client->session = NULL;
}

/* Call this after detaching one or more clients. */
static void after_detach(struct server *server)
{
    replies_send_recalls(server);
    if (sessions_any_disconnected(&server->store->state.sessions))
        session_timer_start(server);
}

void server_close_clients(struct server *server)
{
    for (struct client_conn *client = server->clients; client; client = client->next)
        if (client->session && !client->conn.internal) {
            conn_close(&client->conn, -ECANCELED); /* with an error, so that nothing more is flushed */
            detach_client(client);
        }
    after_detach(server);
}

static void free_client(struct client_conn *client)
{
    struct server *server = client->server;
    if (client->session) {
        detach_client(client);
        after_detach(server);
    }
    if (client->previous)
        client->previous->next = client->next;
    else
        server->clients = client->next;
    if (client->next)
        client->next->previous = client->previous;
    buf_close(&client->conn.out); /* late replies to a lingering client */
    free(client);
    server->open_handles--;
}

static void free_lingering_clients(struct server *server)
{
    for (struct client_conn *client = server->clients, *next; client && server->lingering_count; client = next) {
        next = client->next;
        if (client->is_lingering && (!client->waiter.count || server->closing)) {
            client->is_lingering = false;
            server->lingering_count--;
            free_client(client);
        }
    }
}

/* A client with leases must not linger, because writes would wait for it to acknowledge recalls. */
static bool may_linger(const struct client_conn *client)
{
    const struct server *server = client->server;
    return client->conn.is_closed_by_peer && client->session && !client->session->lease_client.joined &&
           !server->closing && server->lingering_count < server->options.connections_max;
}

static void on_client_closed(struct conn *conn, int error)
{
    struct client_conn *client = conn->owner;
    struct server *server = client->server;
    if (server->service)
        server->service->on_close(server->service, conn);
    auth_conn_close(&client->auth, error);
    if (client->session && client->auth.is_authenticated)
        log_closed(client->session, error);
    server->client_count--;
    lease_queue_drop_calls(&server->lease_queue, &client->waiter);
    client->is_lingering = client->waiter.count && may_linger(client);
    if (client->is_lingering)
        server->lingering_count++;
    else
        free_client(client);
    finish_if_closed(server);
}

static const struct conn_handler client_handler = {
    .on_message = on_message, .on_lookahead = on_lookahead, .on_batch_end = on_batch_end, .on_close = on_client_closed};

static struct client_conn *new_client(struct server *server, bool unix_socket)
{
    struct client_conn *client = calloc(1, sizeof *client);
    if (!client)
        return NULL;
    if (conn_init(&client->conn, &server->group, unix_socket, &client_handler, client) < 0) {
        free(client);
        return NULL;
    }
    client->server = server;
    client->waiter.conn = client->slice.conn = &client->conn;
    outbox_init(&client->outbox, &server->outboxes, &client->conn);
    store_session_begin(server->store, &client->own_session);
    client->session = &client->own_session;
    client->own_session.connection = client;
    client->next = server->clients;
    if (client->next)
        client->next->previous = client;
    server->clients = client;
    server->client_count++;
    server->open_handles++;
    return client;
}

static int on_connection(struct listeners *listeners, int fd, bool unix_socket)
{
    struct server *server = server_of(listeners);
    struct client_conn *client = new_client(server, unix_socket);
    if (!client)
        return -ENOMEM;
    if (auth_accept(server->auth, &client->auth, &client->conn, fd, server->client_count,
                    server->options.connections_max)) {
        server->accepted += !auth_is_limited(&client->auth);
        snprintf(client->own_session.address, sizeof client->own_session.address, "%.47s", client->auth.peer);
    }
    return 0;
}

struct listeners *server_listeners(struct server *server) { return &server->listeners; }
