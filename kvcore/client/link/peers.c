/* A peer_conn is one connection and its calls. It never reconnects: the next call creates a new peer_conn.
 *
 *    dialing ──> up ──> retired: takes no calls ──> ended
 *       └─────────┴───────────── failure ─────────────^
 */
#include "kvcore/client/link/peers.h"

#include "kvcore/base/error.h"
#include "kvcore/client/link/hello.h"
#include "kvcore/net/dialer.h"
#include "kvcore/net/resolver.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/member_address.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

enum { LOOKUP_PERIOD_MS_MIN = 1000, LOOKUP_PERIOD_MS_MAX = 16000 };
enum { GRACE_MS_MIN = 2000, GRACE_MS_MAX = 8000, GRACE_RESET_MS = 10000 /* without a timeout */ };

struct peer_call {
    TAILQ_ENTRY(peer_call) list;
    uint32_t id, timeout_ms;
    enum kv_op op;
    enum kv_option options;
    uint64_t due_ms;
    uint64_t received; /* peer->received when the call was sent */
    peers_on_reply *on_reply;
    void *user;
};

struct peer_conn {
    struct peers *peers;
    TAILQ_ENTRY(peer_conn) list; /* in peers->list until the connection has ended */
    char address[MEMBER_ADDRESS_BYTES];
    struct address_node at;
    struct dialer dialer;
    struct conn conn;
    TAILQ_HEAD(, peer_call) calls;
    uint32_t call_count, last_id;
    uint64_t received;     /* number of messages received */
    uint64_t last_recv_ms; /* time of the last message, or of connecting; 0 while dialing */
    uint64_t grace_ms;     /* how long a reachable peer may send nothing; doubles with each replacement */
    uint64_t timed_out_ms; /* time of the last timeout, also on the connections that this one has replaced */
    uv_timer_t timer;
    struct resolver_request *lookup; /* checks that the name still leads to this peer; NULL if none is in flight */
    uint64_t lookup_due_ms, lookup_period_ms; /* 0 until the connection is up, and for an address without a name */
    unsigned refs; /* one each for the timer and the connection, until libuv has closed them */
    bool started, retired, ended;
};

/* --- closing --- */

static void finish_if_closed(struct peers *peers)
{
    if (peers->open || !peers->on_closed)
        return;
    conn_group_close(&peers->group);
    peers->on_closed(peers->user);
}

static void release(struct peer_conn *peer)
{
    struct peers *peers = peer->peers;
    if (--peer->refs > 0)
        return;
    free(peer);
    peers->open--;
    finish_if_closed(peers);
}

static void on_timer_closed(uv_handle_t *handle) { release(handle->data); }

static void complete_call(struct peer_conn *peer, struct peer_call *call, const struct kv_reply *reply)
{
    TAILQ_REMOVE(&peer->calls, call, list);
    peer->call_count--;
    call->on_reply(call->user, reply);
    free(call);
}

static void peer_close(struct peer_conn *peer, int code, const char *reason)
{
    struct kv_reply reply = {0};
    if (peer->ended)
        return;
    peer->ended = true;
    TAILQ_REMOVE(&peer->peers->list, peer, list);
    kv_reply_fail(&reply, code, "%s", reason);
    reply.cause = conn_error_cause(&peer->conn, code);
    while (!TAILQ_EMPTY(&peer->calls))
        complete_call(peer, TAILQ_FIRST(&peer->calls), &reply);
    dialer_cancel(&peer->dialer);
    resolver_cancel(peer->lookup);
    conn_close(&peer->conn, -ECANCELED);
    uv_close((uv_handle_t *)&peer->timer, on_timer_closed);
}

/* --- timeouts --- */

static void on_timer(uv_timer_t *timer);

static struct peer_call *first_due(const struct peer_conn *peer)
{
    struct peer_call *call, *first = NULL;
    TAILQ_FOREACH(call, &peer->calls, list)
        first = !first || call->due_ms < first->due_ms ? call : first;
    return first;
}

static void timer_set(struct peer_conn *peer)
{
    const struct peer_call *first = first_due(peer);
    uint64_t now_ms = uv_now(peer->peers->loop), wait_ms = peer->retired ? 0 : PEERS_IDLE_MS;
    if (first)
        wait_ms = peer->started && first->due_ms > now_ms ? first->due_ms - now_ms : 0;
    if (!peer->ended)
        uv_timer_start(&peer->timer, on_timer, wait_ms, 0);
}

static void peer_connect(struct peer_conn *peer);
static int peer_new(struct peers *peers, const char *address, struct peer_conn **ret_peer);

/* The successor inherits the grace period. It connects at the next call. */
static void replace(struct peer_conn *peer, uint64_t grace_ms)
{
    struct peer_conn *successor;
    peer->retired = true;
    if (peer_new(peer->peers, peer->address, &successor) < 0)
        return;
    successor->grace_ms = grace_ms;
    successor->timed_out_ms = peer->timed_out_ms;
}

static void replace_if_unresponsive(struct peer_conn *peer, const struct peer_call *timed_out)
{
    uint64_t now_ms = uv_now(peer->peers->loop);
    if (peer->retired || timed_out->received != peer->received)
        return;
    if (now_ms - peer->timed_out_ms >= GRACE_RESET_MS)
        peer->grace_ms = 0;
    peer->timed_out_ms = now_ms;
    /* TCP's retransmission backoff would notice too late that a broken path is back. */
    if (!peer->last_recv_ms || conn_unacknowledged_ms(&peer->conn) > timed_out->timeout_ms / 2)
        replace(peer, peer->grace_ms);
    else if (now_ms - peer->last_recv_ms >= peer->grace_ms)
        replace(peer, MIN(MAX(2 * peer->grace_ms, GRACE_MS_MIN), GRACE_MS_MAX));
}

static void on_timer(uv_timer_t *timer)
{
    struct peer_conn *peer = timer->data;
    struct kv_reply reply = {0};
    if (TAILQ_EMPTY(&peer->calls))
        peer_close(peer, -ECANCELED, "");
    else if (!peer->started)
        peer_connect(peer);
    for (struct peer_call *call; (call = first_due(peer)) && call->due_ms <= uv_now(timer->loop);) {
        replace_if_unresponsive(peer, call);
        kv_reply_fail(&reply, -ETIMEDOUT, "no reply%s within %u ms",
                      dialer_is_resolving(&peer->dialer) ? " from the name service" : "", call->timeout_ms);
        complete_call(peer, call, &reply);
    }
    timer_set(peer);
}

/* --- changes of a name's address --- */

/* Outdated records are most likely just after the connection was opened, so the period doubles. */
static void schedule_lookup(struct peer_conn *peer)
{
    if (peer->lookup_period_ms < LOOKUP_PERIOD_MS_MAX)
        peer->lookup_period_ms = peer->lookup_period_ms ? 2 * peer->lookup_period_ms : LOOKUP_PERIOD_MS_MIN;
    peer->lookup_due_ms = uv_now(peer->peers->loop) + peer->lookup_period_ms;
}

static void on_lookup(void *user, const struct resolver_result *result)
{
    struct peer_conn *peer = user;
    union socket_address connected;
    peer->lookup = NULL;
    schedule_lookup(peer);
    if (result->count && socket_address_of_peer(&peer->conn.handle, &connected) == 0 &&
        !resolver_result_contains(result, &connected)) {
        peer->retired = true;
        timer_set(peer);
    }
}

static void start_lookup_if_due(struct peer_conn *peer)
{
    if (peer->lookup_due_ms && !peer->lookup && uv_now(peer->peers->loop) >= peer->lookup_due_ms)
        (void)resolver_start(peer->peers->loop, peer->at.host, peer->at.port, on_lookup, peer, &peer->lookup);
}

/* --- the connection ----------------------------------------------------------------------------------------------- */

/* A node that is not the primary rejects `hello` with MOVED, but still authenticates the connection. */
static void on_hello_reply(struct peer_conn *peer, const struct message *message)
{
    struct hello_reply reply;
    struct resolver_result numeric;
    if (peer->address[0] && !resolver_parse_numeric(peer->at.host, peer->at.port, &numeric))
        schedule_lookup(peer);
    hello_decode(peer->peers->group.decoder, message, true, &reply);
    if (reply.error == KV_NOAUTH || reply.error == KV_BUSY || reply.error == KV_TLS || reply.error == -EPROTO)
        peer_close(peer, reply.error, reply.reason);
}

static void restart_timeouts(struct peer_conn *peer, struct peer_call *first)
{
    uv_update_time(peer->peers->loop);
    for (struct peer_call *call = first; call; call = TAILQ_NEXT(call, list))
        call->due_ms = uv_now(peer->peers->loop) + call->timeout_ms;
}

static void on_message(struct conn *conn, const struct message *message)
{
    struct peer_conn *peer = conn->owner;
    struct kv_reply reply;
    struct peer_call *call;
    peer->last_recv_ms = uv_now(peer->peers->loop);
    if (peer->received++ == 0) {
        on_hello_reply(peer, message);
        return;
    }
    TAILQ_FOREACH(call, &peer->calls, list)
        if (message->type == MESSAGE_RESPONSE && call->id == message->id)
            break;
    if (peer->peers->waits_for_slow_links)
        restart_timeouts(peer, message->type == MESSAGE_NOTIFICATION ? TAILQ_FIRST(&peer->calls) : call);
    if (!call)
        return; /* the call has timed out */
    if (decode_result(conn->group->decoder, call->op, call->options, &reply) < 0) {
        peer_close(peer, -EPROTO, "the peer sent an invalid reply");
        return;
    }
    complete_call(peer, call, &reply);
    timer_set(peer);
}

static void on_close(struct conn *conn, int error)
{
    struct peer_conn *peer = conn->owner;
    const char *reason = conn_error_text(conn, error);
    peer_close(peer, error == KV_TLS ? error : -ECONNRESET, reason ? reason : "the peer closed the connection");
    release(peer);
}

static const struct conn_handler handler = {.on_message = on_message, .on_close = on_close};

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    struct peer_conn *peer = conn->owner;
    if (status < 0)
        peer_close(peer, status == KV_TLS ? status : -ECONNREFUSED,
                   status == KV_TLS ? conn_error_text(conn, status) : errmsg);
    else
        peer->last_recv_ms = uv_now(peer->peers->loop);
}

/* Runs from the timer, so that no failure is reported inside peers_call. */
static void peer_connect(struct peer_conn *peer)
{
    const char *plaintext = peer->peers->plaintext_address;
    bool is_plaintext = plaintext && strcmp(peer->address, plaintext) == 0;
    const struct dial_target target = {.path = peer->address[0] ? NULL : peer->peers->socket_path,
                                       .host = peer->at.host,
                                       .port = peer->at.port,
                                       .tls = is_plaintext ? NULL : peer->peers->login.tls,
                                       .reuses_addresses = true};
    peer->started = true;
    int rc = dialer_start(&peer->dialer, &peer->conn, &target, on_dialed);
    if (rc < 0)
        peer_close(peer, -ECONNREFUSED, uv_strerror(rc));
}

static int peer_new(struct peers *peers, const char *address, struct peer_conn **ret_peer)
{
    const struct hello hello = {.name = peers->name, .login = &peers->login};
    struct address parsed = {0};
    struct errmsg errmsg;
    bool is_unix = !address[0];
    if (is_unix ? !peers->socket_path
                : strlen(address) >= MEMBER_ADDRESS_BYTES || address_parse_host_port(address, &parsed, &errmsg) < 0)
        return -EINVAL;
    struct peer_conn *peer = calloc(1, sizeof *peer);
    if (!peer)
        return -ENOMEM;
    if (hello_encode(&peer->conn.out, &hello) < 0 ||
        conn_init(&peer->conn, &peers->group, is_unix, &handler, peer) < 0) {
        buf_close(&peer->conn.out);
        free(peer);
        return -ENOMEM;
    }
    peer->conn.never_pauses = true;
    snprintf(peer->address, sizeof peer->address, "%s", address);
    snprintf(peer->at.host, sizeof peer->at.host, "%s", parsed.host);
    peer->at.port = parsed.port;
    peer->peers = peers;
    peer->refs = 2;
    peer->timer.data = peer;
    TAILQ_INIT(&peer->calls);
    uv_timer_init(peers->loop, &peer->timer);
    TAILQ_INSERT_TAIL(&peers->list, peer, list);
    peers->open++;
    timer_set(peer);
    *ret_peer = peer;
    return 0;
}

/* --- public ------------------------------------------------------------------------------------------------------- */

int peers_open(struct peers *peers, uv_loop_t *loop, const char *name, const struct login *login)
{
    *peers = (struct peers){.loop = loop, .name = name};
    if (login)
        peers->login = *login;
    TAILQ_INIT(&peers->list);
    return conn_group_init(&peers->group, loop);
}

void peers_close(struct peers *peers, void (*on_closed)(void *user), void *user)
{
    peers->on_closed = on_closed;
    peers->user = user;
    while (!TAILQ_EMPTY(&peers->list))
        peer_close(TAILQ_FIRST(&peers->list), -ECANCELED, "this program is shutting down");
    finish_if_closed(peers);
}

int peers_call(struct peers *peers, const char *address, const struct kv_request *request, uint32_t timeout_ms,
               peers_on_reply *on_reply, void *user)
{
    struct peer_conn *peer;
    if (peers->on_closed)
        return -ECANCELED;
    TAILQ_FOREACH(peer, &peers->list, list)
        if (!peer->retired && strcmp(peer->address, address) == 0)
            break;
    int rc = peer ? 0 : peer_new(peers, address, &peer);
    if (rc < 0)
        return rc;
    if (peer->call_count == PEERS_CALLS_MAX)
        return KV_BUSY;
    struct peer_call *call = malloc(sizeof *call);
    rc = call ? encode_request(&peer->conn.out, ++peer->last_id, request) : -ENOMEM;
    if (rc < 0) {
        free(call);
        return rc;
    }
    uv_update_time(peers->loop); /* the caller may have blocked on disk I/O */
    *call = (struct peer_call){.id = peer->last_id,
                               .timeout_ms = timeout_ms,
                               .op = request->op,
                               .options = request->options,
                               .due_ms = uv_now(peers->loop) + timeout_ms,
                               .received = peer->received,
                               .on_reply = on_reply,
                               .user = user};
    TAILQ_INSERT_TAIL(&peer->calls, call, list);
    peer->call_count++;
    start_lookup_if_due(peer);
    conn_flush_soon(&peer->conn);
    timer_set(peer);
    return 0;
}
