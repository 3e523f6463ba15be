#include "kvcore/server/server.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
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
    SESSION_LOOK_MS = 1000, /* period of looking for lost sessions if no leases are granted */
};

static void add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct server *server = container_of(source, struct server, info);
    fields_number(fields, "clients.connections", server->peer_count);
    fields_number(fields, "clients.connections_max", server->options.connections_max);
    fields_number(fields, "clients.accepted", server->accepted);
    fields_number(fields, "clients.refused", door_rejected(server->door));
    door_add_info(server->door, fields);
    conn_group_add_info(&server->hub, fields);
}

static void before_flush(struct conn_group *hub)
{
    struct server *server = hub->owner;
    hub->batching = false;
    outbox_settle(&server->outboxes);
}

static void session_timer_start(struct server *server);

static void resume_requests(struct server *server);
static bool retry_yielded(struct server *server);
static void free_lingering_peers(struct server *server);

/* Runs a slice of each kind of postponed work, and sends the recalls of nodes that have expired. It runs from the loop,
 * since such work arises in the middle of another request. */
static void on_late_answers(uv_idle_t *idle)
{
    struct server *server = idle->data;
    uv_idle_stop(idle);
    time_slices_resume(&server->slices);
    server->is_replay_paused = false;
    resume_requests(server);
    free_lingering_peers(server);
    bool has_more = !server->hub.paused && cleanup_step(server->store);
    has_more |= retry_yielded(server);
    has_more |= replies_send_deferred(server, false);
    has_more |= replies_send_deferred(server, true);
    replies_send_recalls(server);
    if (has_more)
        uv_idle_start(idle, on_late_answers);
}

static void schedule_late_work(void *user)
{
    struct server *server = user;
    if (!server->closing)
        uv_idle_start(&server->late_answers, on_late_answers);
}

static void on_deferred_ready(struct deferred_queue *queue) { schedule_late_work(queue->owner); }

static void on_news(struct coherence *coherence) { schedule_late_work(coherence->owner); }

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct server *server = container_of(sink, struct server, sink);
    (void)from;
    if (effect->kind == EFFECT_SLOT_OWNERSHIP && !server->closing)
        uv_idle_start(&server->late_answers, on_late_answers);
}

static void on_admit(struct visitor *visitor, const struct kv_request *hello)
{
    struct peer *peer = container_of(visitor, struct peer, visitor);
    if (hello)
        store_session_login(peer->server->store, peer->session, visitor->user);
}

static void on_users(void *owner, const struct users *users)
{
    struct server *server = owner;
    store_set_users(server->store, users);
    if (!server->closing)
        uv_idle_start(&server->late_answers, on_late_answers);
}

static const struct door_events door_events = {.on_admit = on_admit, .on_users = on_users, .what = "node"};

int server_guard(struct server *server, const struct auth_config *settings, struct errmsg *errmsg)
{
    server->store->options.needs_login = settings->password[0];
    int rc = door_guard(server->door, settings, errmsg);
    store_set_users(server->store, door_users(server->door));
    return rc;
}

static int on_connection(struct listeners *listeners, uv_stream_t *listener, bool unix_socket);
static void on_listener_closed(struct listeners *listeners);

int server_new(uv_loop_t *loop, struct store *store, const struct server_options *options, struct server **ret_server)
{
    struct server *server = calloc(1, sizeof *server);
    if (!server)
        return -ENOMEM;
    int rc = conn_group_init(&server->hub, loop);
    if (rc == 0)
        rc = door_new(loop, &door_events, server, &server->door);
    if (rc < 0) {
        conn_group_close(&server->hub);
        free(server);
        return rc;
    }
    server->loop = loop;
    server->store = store;
    server->options = *options;
    server->listeners =
        (struct listeners){.loop = loop, .on_connection = on_connection, .on_closed = on_listener_closed};
    server->hub.before_flush = before_flush;
    server->hub.owner = server;
    server->hub.input_bytes_max = options->input_bytes_max;
    server->info.add = add_info;
    uv_timer_init(loop, &server->session_timer);
    uv_timer_init(loop, &server->ask_timer);
    uv_idle_init(loop, &server->late_answers);
    server->session_timer.data = server->ask_timer.data = server->late_answers.data = server;
    server->open_handles += 3;
    session_timer_start(server);
    store->deferred.on_ready = on_deferred_ready;
    store->deferred.owner = server;
    if (store->coherence) {
        store->coherence->on_output = on_news;
        store->coherence->owner = server;
    }
    store_add_info_source(store, &server->info);
    parked_init(&server->parked);
    time_slices_init(&server->slices);
    cleanup_set_callback(store, schedule_late_work, server);
    lease_queue_init(&server->lease_queue, &server->hub);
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
    time_slices_close(&server->slices);
    cleanup_set_callback(server->store, NULL, NULL);
    lease_queue_close(&server->lease_queue);
    store_set_users(server->store, NULL);
    server->store->may_log = NULL;
    door_free(server->door);
    conn_group_close(&server->hub);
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
    for (struct peer *peer = server->peers; peer; peer = peer->next)
        conn_close(&peer->conn, 0);
    free_lingering_peers(server);
    server->store->deferred.on_ready = NULL;
    if (server->store->coherence)
        server->store->coherence->on_output = NULL;
    uv_close((uv_handle_t *)&server->late_answers, on_handle_closed);
    uv_close((uv_handle_t *)&server->session_timer, on_handle_closed);
    uv_close((uv_handle_t *)&server->ask_timer, on_handle_closed);
    finish_if_closed(server);
}

/* --- messages --- */

void server_use_journal(struct server *server, struct aof_writer *journal) { server->outboxes.journal = journal; }

void server_use_service(struct server *server, struct service *service) { server->service = service; }

/* Queued requests run before postponed work: one may be the claim of a session that would time out otherwise. */
static bool may_log(void *user)
{
    const struct server *server = user;
    return server->outboxes.holds(server->outboxes.user) && !server->lease_queue.requests.count;
}

void server_use_lease(struct server *server, bool (*holds)(void *user), void *user)
{
    server->outboxes.holds = holds;
    server->outboxes.user = user;
    server->store->may_log = holds ? may_log : NULL;
    server->store->may_log_user = server;
    server_lease_back(server);
}

void server_lease_back(struct server *server)
{
    server->outboxes.asked_reads = UINT64_MAX;
    for (struct peer *peer = server->peers; peer; peer = peer->next)
        outbox_resume(&peer->outbox);
    if (!server->closing)
        uv_idle_start(&server->late_answers, on_late_answers);
}

void server_rest(struct server *server, bool rests)
{
    server->hub.paused = rests;
    if (!rests && !server->closing)
        uv_idle_start(&server->late_answers, on_late_answers);
    for (struct peer *peer = rests ? NULL : server->peers; peer; peer = peer->next)
        conn_flush_soon(&peer->conn);
}

void server_hold_answers(struct server *server, bool held) { conn_group_cork(&server->hub, held); }

/* Lets all answers wait until the log is written. Even if a request's own answer waits for less, no client may learn of
 * a change before it is written. In a shard each answer waits for the changes that it tells of. */
static void gather_unwritten(struct server *server)
{
    const struct aof_writer *journal = server->outboxes.journal;
    if (journal && !server->store->is_replicated && aof_writer_has_unwritten(journal))
        server->hub.batching = true;
}

static void drop_queued(struct peer *peer)
{
    lease_queue_drop(&peer->server->lease_queue, &peer->waiter);
    if (peer->is_lingering)
        schedule_late_work(peer->server);
}

/* Gives the peer a lasting session. If that session still has another connection, its client has given that up, and no
 * further request from there is carried out. */
static void take_session(struct peer *peer, struct resumable_session *lasting)
{
    struct store *store = peer->server->store;
    struct peer *before = lasting->session.connection;
    store_session_end(store, &peer->own);
    if (before) {
        store_session_begin(store, &before->own);
        before->session = &before->own;
        drop_queued(before);
        conn_close(&before->conn, 0);
    }
    peer->session = &lasting->session;
    peer->session->connection = peer;
    memcpy(peer->session->address, peer->own.address, sizeof peer->own.address);
}

/* Does what a request requires beside its answer. */
static void follow(struct peer *peer, const struct store_outcome *outcome)
{
    gather_unwritten(peer->server);
    if (outcome->session)
        take_session(peer, outcome->session);
    if (outcome->killed)
        conn_close(&((struct peer *)outcome->killed)->conn, 0);
}

/* Is the message for whoever makes the node a member of a shard? */
static bool is_for_service(const struct peer *peer, const struct message *message)
{
    return peer->server->service && message->error == 0 && kv_op_info(message->request.op)->flags & KV_OP_M &&
           store_may_administer(peer->session);
}

/* The service may set the connection apart. So what the store has answered before must be ready to leave. */
static void pass_on(struct peer *peer, const struct message *message)
{
    struct server *server = peer->server;
    if (!peer->conn.internal && peer->conn.out.len)
        outbox_settle(&server->outboxes);
    server->service->on_message(server->service, &peer->conn, message);
}

/* Does the answer tell of the store's contents? */
static bool tells(const struct message *message, const struct store_outcome *outcome)
{
    return !(kv_op_info(message->request.op)->flags & KV_OP_L) || outcome->commit_wait.index;
}

/* What tells a request from all others of its session (sessions.h); 0: nothing does. */
static uint64_t number_of(const struct message *message)
{
    uint64_t round = message->request.options & KV_OPT_ROUND ? message->request.round : 0;
    return message->type == MESSAGE_REQUEST && message->id ? round << 32 | message->id : 0;
}

static void count_parked(struct server *server)
{
    server->store->runtime.parked = server->parked.count;
    server->store->runtime.is_parking_full = server->parked.bytes >= PARKED_BYTES_MAX;
}

/* An error would be no true answer, since a rename may be under way. */
static void park(struct peer *peer, const struct message *message)
{
    int rc = parked_add(&peer->server->parked, peer, message);
    count_parked(peer->server);
    peer->parked_count += rc == 0;
    if (rc < 0)
        conn_close(&peer->conn, rc);
}

static void cancel_parked(struct peer *peer, uint32_t id)
{
    struct kv_reply reply = {0};
    if (parked_cancel(&peer->server->parked, peer, id))
        peer->parked_count--;
    else if (!lease_queue_cancel(&peer->server->lease_queue, &peer->waiter, id))
        return;
    kv_reply_fail(&reply, -EINTR, "taken back before it was done");
    replies_send(peer, id, &reply, (struct bytes){0}, &(struct durability_wait){0});
}

/* A shard without slots has left its cluster, and is an empty store of its own. Its clients must not take it for the
 * cluster's. */
static void close_others(struct peer *peer)
{
    for (struct peer *other = peer->server->peers; other; other = other->next)
        if (other != peer && !other->conn.internal) {
            drop_queued(other);
            conn_close(&other->conn, 0);
        }
}

/* True: the request has yielded, which it does only with `may_yield`. */
static bool execute(struct peer *peer, const struct message *message, bool may_yield)
{
    struct server *server = peer->server;
    const struct slot_ownership *placement = &server->store->state.ownership;
    bool is_part = placement->map && !placement->is_only_shard;
    struct store_outcome outcome = {0};
    if (message->error) {
        server->reply.leased = false;
        kv_reply_fail(&server->reply, message->error, "%s", message->text);
    } else {
        peer->session->message = number_of(message);
        peer->session->may_yield = may_yield;
        outcome = store_execute(server->store, peer->session, &message->request, &server->reply);
        follow(peer, &outcome);
        /* A client without leases need not send anything, so only TCP can detect that its machine has died. */
        if ((message->request.op == KV_OP_LOCK || peer->session->locker.count) && !peer->session->lease_client.joined)
            conn_set_peer_timeout(&peer->conn);
        if (peer->conn.internal && tells(message, &outcome))
            peer->conn.internal = false;
        if (is_part && !placement->map)
            close_others(peer);
        if (message->request.op == KV_OP_HELLO) /* only other nodes expect these notifications (peers.h) */
            peer->conn.pings_while_receiving = strcmp(peer->session->client, "kvcored") == 0;
        if (message->request.op == KV_OP_CANCEL)
            cancel_parked(peer, (uint32_t)message->request.ticket);
    }
    if (outcome.deferred)
        replies_defer(peer, message, outcome.deferred);
    else if (outcome.parks)
        park(peer, message);
    else if (outcome.yields || message->type != MESSAGE_REQUEST)
        return outcome.yields;
    else if (outcome.recalls)
        replies_send_when_recalled(peer, message->id, &server->reply, outcome.replayed, outcome.recalls,
                                   &outcome.commit_wait);
    else
        replies_send(peer, message->id, &server->reply, outcome.replayed, &outcome.commit_wait);
    return false;
}

static void run_parked(void *owner, const struct message *message)
{
    struct peer *peer = owner;
    peer->parked_count--;
    peer->server->store->runtime.is_parking_full = false; /* it has had its room */
    if (peer->conn.closing)                               /* its session may have gone on over another connection */
        return;
    if (message)
        execute(peer, message, false);
    else
        conn_close(&peer->conn, -ENOMEM);
    conn_flush_soon(&peer->conn);
}

static bool has_lease(struct server *server) { return outbox_has_lease(&server->outboxes, &server->hub); }

/* For requests that have waited: the lease may have ended, or returned, since the last check. */
static bool has_lease_now(struct server *server)
{
    server->outboxes.asked_reads = UINT64_MAX;
    return has_lease(server);
}

static bool has_parked_to_run(const struct server *server)
{
    return server->placed != server->store->state.ownership.generation || parked_is_running(&server->parked);
}

static void run_next_parked(struct server *server)
{
    if (!parked_is_running(&server->parked)) {
        server->placed = server->store->state.ownership.generation;
        parked_start_run(&server->parked);
    }
    if (parked_is_running(&server->parked))
        parked_run_next(&server->parked, run_parked);
    count_parked(server);
    if (!parked_is_running(&server->parked))
        store_finish_unparking(server->store);
}

/* `is_behind`: earlier requests of this connection are still to be replayed. */
static void execute_or_queue(struct peer *peer, const struct message *message, bool is_behind, bool may_yield)
{
    struct server *server = peer->server;
    bool waits = (is_behind || !has_lease(server)) && !message->error &&
                 (store_needs_lease(server->store, peer->session, &message->request) ||
                  (is_behind && message->request.op == KV_OP_BYE));
    if (waits)
        lease_queue_add(&server->lease_queue, &peer->waiter, message);
    else if (execute(peer, message, may_yield))
        time_slice_yield(&server->slices, &peer->slice, message);
}

static void run_queued(void *owner, const struct message *message)
{
    struct lease_waiter *waiter = owner;
    struct peer *peer = waiter->conn->owner;
    lease_waiter_dequeued(waiter);
    if (!message)
        conn_close(&peer->conn, -ENOMEM);
    else if (!peer->conn.closing || (peer->conn.is_closed_by_peer && message->type == MESSAGE_NOTIFICATION))
        execute(peer, message, false);
    conn_flush_soon(&peer->conn);
    if (peer->is_lingering)
        schedule_late_work(peer->server);
}

static bool can_replay(const struct server *server)
{
    return (has_parked_to_run(server) || server->lease_queue.requests.count) && !server->hub.paused;
}

/* Runs the waiting requests that can continue, oldest first, for one time slice. */
static void resume_requests(struct server *server)
{
    const struct store *store = server->store;
    if (!can_replay(server) || server->is_replay_paused || !has_lease_now(server))
        return;
    /* If a slot has opened since the last slice, the rest of the run must not overtake requests that parked again. */
    if (parked_is_running(&server->parked) && server->slice_placed != store->state.ownership.generation)
        parked_start_run(&server->parked);
    int64_t end_ms = clock_mono_ms(store->options.clock) + TIME_SLICE_MS;
    do {
        if (has_parked_to_run(server))
            run_next_parked(server);
        else
            lease_queue_run_next(&server->lease_queue, run_queued);
    } while (can_replay(server) && clock_mono_ms(store->options.clock) < end_ms);
    server->slice_placed = store->state.ownership.generation;
    server->is_replay_paused = can_replay(server);
    if (server->is_replay_paused)
        schedule_late_work(server);
}

/* Returns the time. */
static int64_t note_activity(struct peer *peer)
{
    struct store *store = peer->server->store;
    if (peer->session->lease_client.joined)
        coherence_renew(store->coherence, &peer->session->lease_client);
    return peer->session->last_recv_ms = clock_mono_ms(store->options.clock);
}

static bool execute_again(struct conn *conn, const struct message *message)
{
    note_activity(conn->owner);
    conn_flush_soon(conn);
    return execute(conn->owner, message, true);
}

/* True: more requests can continue at once. */
static bool retry_yielded(struct server *server)
{
    return !TAILQ_EMPTY(&server->slices.yielded) && !has_parked_to_run(server) && !server->hub.paused &&
           has_lease_now(server) && time_slices_retry(&server->slices, execute_again);
}

static void on_message(struct conn *conn, const struct message *message)
{
    struct peer *peer = conn->owner;
    struct server *server = peer->server;
    if (!message_has_request(message)) {
        conn_close(conn, -EPROTO);
        return;
    }
    int64_t now_ms = note_activity(peer);
    if (!door_passes(&peer->visitor, message))
        return;
    if (is_for_service(peer, message)) {
        pass_on(peer, message);
        return;
    }
    resume_requests(server);
    bool is_behind = peer->waiter.count || (peer->parked_count && has_parked_to_run(server));
    if (!conn->closing)
        execute_or_queue(peer, message, is_behind, !is_behind && !conn->paused_by_owner);
    if (time_slice_check(&server->slices, &peer->slice, now_ms))
        schedule_late_work(server);
}

/* --- batches and sessions --- */

static void on_batch_end(struct conn *conn)
{
    struct server *server = ((struct peer *)conn->owner)->server;
    replies_send_recalls(server);
    server->outboxes.asked_reads = UINT64_MAX; /* a paused connection starts its next batch without a read */
}

/* Ends lost sessions at once, so that no change waits for them. Their connections close in the loop, which tells the
 * clients. */
static void on_session_timer(uv_timer_t *timer)
{
    struct server *server = timer->data;
    struct session *session;
    while ((session = store_next_session_to_close(server->store)))
        if (session->connection)
            conn_close(&((struct peer *)session->connection)->conn, -ETIMEDOUT);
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
    uint64_t period_ms = coherence ? (uint64_t)coherence_period_ms(coherence) : SESSION_LOOK_MS;
    if (!server->closing && !uv_is_active((uv_handle_t *)&server->session_timer))
        uv_timer_start(&server->session_timer, on_session_timer, period_ms, period_ms);
}

static void on_ahead(struct conn *conn, const struct message *message, unsigned steps_left)
{
    const struct peer *peer = conn->owner;
    if (message_has_request(message) && message->error == 0 && peer->visitor.is_admitted)
        store_prefetch(peer->server->store, &message->request, steps_left);
}

static void log_closed(const struct session *session, int error)
{
    if (error && error != -ECONNRESET && error != -EPIPE && error != KV_BUSY && error != KV_TLS && error != KV_NOAUTH)
        log_warning("connection of session %llu%s%s closed: %s (%s)", (unsigned long long)session->id,
                    session->client[0] ? " " : "", session->client, error_text(error), error_name(error));
}

/* Drops the connection's waiting answers, and lets the store forget the connection. */
static void peer_leave(struct peer *peer)
{
    outbox_close(&peer->outbox);
    drop_queued(peer);
    time_slice_drop(&peer->server->slices, &peer->slice);
    parked_drop(&peer->server->parked, peer);
    count_parked(peer->server);
    store_session_disconnect(peer->server->store, peer->session);
    wait_disown_all(&peer->waits);
    peer->session = NULL;
}

/* Some peers have left. */
static void after_leaving(struct server *server)
{
    replies_send_recalls(server);
    if (sessions_any_disconnected(&server->store->state.sessions))
        session_timer_start(server);
}

void server_close_clients(struct server *server)
{
    for (struct peer *peer = server->peers; peer; peer = peer->next)
        if (peer->session && !peer->conn.internal) {
            conn_close(&peer->conn, -ECANCELED); /* an error: nothing more is flushed */
            peer_leave(peer);
        }
    after_leaving(server);
}

static void peer_free(struct peer *peer)
{
    struct server *server = peer->server;
    if (peer->session) {
        peer_leave(peer);
        after_leaving(server);
    }
    if (peer->previous)
        peer->previous->next = peer->next;
    else
        server->peers = peer->next;
    if (peer->next)
        peer->next->previous = peer->previous;
    buf_close(&peer->conn.out); /* late replies to a lingering peer */
    free(peer);
    server->open_handles--;
}

static void free_lingering_peers(struct server *server)
{
    for (struct peer *peer = server->peers, *next; peer && server->lingering_count; peer = next) {
        next = peer->next;
        if (peer->is_lingering && (!peer->waiter.count || server->closing)) {
            peer->is_lingering = false;
            server->lingering_count--;
            peer_free(peer);
        }
    }
}

/* A client with leases is excluded: writes would wait for it to acknowledge recalls. */
static bool may_linger(const struct peer *peer)
{
    const struct server *server = peer->server;
    return peer->conn.is_closed_by_peer && peer->session && !peer->session->lease_client.joined && !server->closing &&
           server->lingering_count < server->options.connections_max;
}

static void on_peer_closed(struct conn *conn, int error)
{
    struct peer *peer = conn->owner;
    struct server *server = peer->server;
    if (server->service)
        server->service->on_close(server->service, conn);
    door_leave(&peer->visitor, error);
    if (peer->session && peer->visitor.is_admitted)
        log_closed(peer->session, error);
    server->peer_count--;
    lease_queue_drop_calls(&server->lease_queue, &peer->waiter);
    peer->is_lingering = peer->waiter.count && may_linger(peer);
    if (peer->is_lingering)
        server->lingering_count++;
    else
        peer_free(peer);
    finish_if_closed(server);
}

static const struct conn_handler peer_handler = {
    .on_message = on_message, .on_lookahead = on_ahead, .on_batch_end = on_batch_end, .on_close = on_peer_closed};

static struct peer *peer_new(struct server *server, bool unix_socket)
{
    struct peer *peer = calloc(1, sizeof *peer);
    if (!peer)
        return NULL;
    if (conn_init(&peer->conn, &server->hub, unix_socket, &peer_handler, peer) < 0) {
        free(peer);
        return NULL;
    }
    peer->server = server;
    peer->waiter.conn = peer->slice.conn = &peer->conn;
    outbox_init(&peer->outbox, &server->outboxes, &peer->conn);
    store_session_begin(server->store, &peer->own);
    peer->session = &peer->own;
    peer->own.connection = peer;
    peer->next = server->peers;
    if (peer->next)
        peer->next->previous = peer;
    server->peers = peer;
    server->peer_count++;
    server->open_handles++;
    return peer;
}

static int on_connection(struct listeners *listeners, uv_stream_t *listener, bool unix_socket)
{
    struct server *server = server_of(listeners);
    struct peer *peer = peer_new(server, unix_socket);
    if (!peer)
        return -ENOMEM;
    if (door_accept(server->door, &peer->visitor, &peer->conn, listener, server->peer_count,
                    server->options.connections_max)) {
        server->accepted += !door_is_limited(&peer->visitor);
        snprintf(peer->own.address, sizeof peer->own.address, "%.47s", peer->visitor.peer);
    }
    return 0;
}

struct listeners *server_listeners(struct server *server) { return &server->listeners; }
