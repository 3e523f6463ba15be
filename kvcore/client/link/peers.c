/* A struct peer is one connection with its calls. It is never made again: the next call finds none, and makes another.
 *
 *   dialing ──> up ──> retired: takes no calls ──> ended
 *      └─────────┴───────────── failure ─────────────^
 */
#include "kvcore/client/link/peers.h"

#include "kvcore/base/error.h"
#include "kvcore/client/link/hello.h"
#include "kvcore/net/dialer.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/member_address.h"

#include <stdio.h>
#include <stdlib.h>

struct call {
    TAILQ_ENTRY(call) list;
    uint32_t id, patience_ms;
    enum kv_op op;
    uint64_t options, due_ms;
    uint64_t heard; /* peer->heard when it was sent */
    peers_on_reply *on_reply;
    void *user;
};

struct peer {
    struct peers *peers;
    TAILQ_ENTRY(peer) list; /* until it has ended */
    char address[MEMBER_ADDRESS_BYTES];
    struct address_node at;
    struct dialer dialer;
    struct conn conn;
    TAILQ_HEAD(, call) calls;
    uint32_t call_count, last_id;
    uint64_t heard; /* number of messages */
    uv_timer_t timer;
    unsigned parts; /* the timer and the connection, while libuv uses them */
    bool begun, retired, ended;
};

/* --- the end ------------------------------------------------------------------------------------------------------ */

static void finish_if_closed(struct peers *peers)
{
    if (peers->open || !peers->on_closed)
        return;
    conn_hub_close(&peers->hub);
    peers->on_closed(peers->user);
}

static void release(struct peer *peer)
{
    struct peers *peers = peer->peers;
    if (--peer->parts > 0)
        return;
    free(peer);
    peers->open--;
    finish_if_closed(peers);
}

static void on_timer_closed(uv_handle_t *handle) { release(handle->data); }

static void answer(struct peer *peer, struct call *call, const struct kv_reply *reply)
{
    TAILQ_REMOVE(&peer->calls, call, list);
    peer->call_count--;
    call->on_reply(call->user, reply);
    free(call);
}

static void end(struct peer *peer, int code, const char *why)
{
    struct kv_reply reply = {0};
    if (peer->ended)
        return;
    peer->ended = true;
    TAILQ_REMOVE(&peer->peers->list, peer, list);
    kv_reply_fail(&reply, code, "%s", why);
    while (!TAILQ_EMPTY(&peer->calls))
        answer(peer, TAILQ_FIRST(&peer->calls), &reply);
    dialer_cancel(&peer->dialer);
    conn_close(&peer->conn, -ECANCELED);
    uv_close((uv_handle_t *)&peer->timer, on_timer_closed);
}

/* --- time --------------------------------------------------------------------------------------------------------- */

static void on_timer(uv_timer_t *timer);

static struct call *first_due(const struct peer *peer)
{
    struct call *call, *first = NULL;
    TAILQ_FOREACH(call, &peer->calls, list)
        first = !first || call->due_ms < first->due_ms ? call : first;
    return first;
}

static void timer_set(struct peer *peer)
{
    const struct call *first = first_due(peer);
    uint64_t now_ms = uv_now(peer->peers->loop), wait_ms = peer->retired ? 0 : PEERS_IDLE_MS;
    if (first)
        wait_ms = peer->begun && first->due_ms > now_ms ? first->due_ms - now_ms : 0;
    if (!peer->ended)
        uv_timer_start(&peer->timer, on_timer, wait_ms, 0);
}

static void begin(struct peer *peer);

static void on_timer(uv_timer_t *timer)
{
    struct peer *peer = timer->data;
    struct kv_reply reply = {0};
    if (TAILQ_EMPTY(&peer->calls))
        end(peer, -ECANCELED, "");
    else if (!peer->begun)
        begin(peer);
    for (struct call *call; (call = first_due(peer)) && call->due_ms <= uv_now(timer->loop);) {
        peer->retired |= call->heard == peer->heard;
        kv_reply_fail(&reply, -ETIMEDOUT, "no answer%s within %u ms",
                      dialer_is_resolving(&peer->dialer) ? " from the name service" : "", call->patience_ms);
        answer(peer, call, &reply);
    }
    timer_set(peer);
}

/* --- the connection ----------------------------------------------------------------------------------------------- */

/* A node that is not the primary refuses `hello`, and takes the password all the same. */
static void on_welcome(struct peer *peer, const struct message *message)
{
    struct welcome welcome;
    hello_decode(peer->peers->hub.decoder, message, true, &welcome);
    if (welcome.error == KV_NOAUTH || welcome.error == KV_BUSY || welcome.error == KV_TLS || welcome.error == -EPROTO)
        end(peer, welcome.error, welcome.why);
}

static void restart_timeouts(struct peer *peer, struct call *first)
{
    uv_update_time(peer->peers->loop);
    for (struct call *call = first; call; call = TAILQ_NEXT(call, list))
        call->due_ms = uv_now(peer->peers->loop) + call->patience_ms;
}

static void on_message(struct conn *conn, const struct message *message)
{
    struct peer *peer = conn->owner;
    struct kv_reply reply;
    struct call *call;
    if (peer->heard++ == 0) {
        on_welcome(peer, message);
        return;
    }
    TAILQ_FOREACH(call, &peer->calls, list)
        if (message->type == MESSAGE_RESPONSE && call->id == message->id)
            break;
    if (peer->peers->waits_for_slow_links)
        restart_timeouts(peer, message->type == MESSAGE_NOTIFICATION ? TAILQ_FIRST(&peer->calls) : call);
    if (!call)
        return; /* it has timed out */
    if (decode_result(conn->hub->decoder, call->op, call->options, &reply) < 0) {
        end(peer, -EPROTO, "its answer is not valid");
        return;
    }
    answer(peer, call, &reply);
    timer_set(peer);
}

static void on_close(struct conn *conn, int error)
{
    struct peer *peer = conn->owner;
    const char *why = conn_why(conn, error);
    end(peer, error == KV_TLS ? error : -ECONNRESET, why ? why : "it has closed the connection");
    release(peer);
}

static const struct conn_handler handler = {.on_message = on_message, .on_close = on_close};

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    if (status < 0)
        end(conn->owner, status == KV_TLS ? status : -ECONNREFUSED, status == KV_TLS ? conn_why(conn, status) : errmsg);
}

/* Runs from the timer, so that no failure is reported inside peers_call. */
static void begin(struct peer *peer)
{
    const struct dial_target target = {.host = peer->at.host, .port = peer->at.port, .tls = peer->peers->login.tls};
    peer->begun = true;
    int rc = dialer_start(&peer->dialer, &peer->conn, &target, on_dialed);
    if (rc < 0)
        end(peer, -ECONNREFUSED, uv_strerror(rc));
}

static int peer_new(struct peers *peers, const char *address, struct peer **ret_peer)
{
    const struct hello hello = {.name = peers->name, .login = &peers->login};
    struct address parsed;
    struct errmsg errmsg;
    if (strlen(address) >= MEMBER_ADDRESS_BYTES || !address[0] ||
        address_parse_host_port(address, &parsed, &errmsg) < 0)
        return -EINVAL;
    struct peer *peer = calloc(1, sizeof *peer);
    if (!peer)
        return -ENOMEM;
    if (hello_encode(&peer->conn.out, &hello) < 0 || conn_init(&peer->conn, &peers->hub, false, &handler, peer) < 0) {
        buf_close(&peer->conn.out);
        free(peer);
        return -ENOMEM;
    }
    peer->conn.reads_always = true;
    snprintf(peer->address, sizeof peer->address, "%s", address);
    snprintf(peer->at.host, sizeof peer->at.host, "%s", parsed.host);
    peer->at.port = parsed.port;
    peer->peers = peers;
    peer->parts = 2;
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
    return conn_hub_init(&peers->hub, loop);
}

void peers_close(struct peers *peers, void (*on_closed)(void *user), void *user)
{
    peers->on_closed = on_closed;
    peers->user = user;
    while (!TAILQ_EMPTY(&peers->list))
        end(TAILQ_FIRST(&peers->list), -ECANCELED, "this program is ending");
    finish_if_closed(peers);
}

int peers_call(struct peers *peers, const char *address, const struct kv_request *request, uint32_t patience_ms,
               peers_on_reply *on_reply, void *user)
{
    struct peer *peer;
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
    struct call *call = malloc(sizeof *call);
    rc = call ? encode_request(&peer->conn.out, ++peer->last_id, request) : -ENOMEM;
    if (rc < 0) {
        free(call);
        return rc;
    }
    uv_update_time(peers->loop); /* the caller may have waited for its disk */
    *call = (struct call){.id = peer->last_id,
                          .patience_ms = patience_ms,
                          .op = request->op,
                          .options = request->options,
                          .due_ms = uv_now(peers->loop) + patience_ms,
                          .heard = peer->heard,
                          .on_reply = on_reply,
                          .user = user};
    TAILQ_INSERT_TAIL(&peer->calls, call, list);
    peer->call_count++;
    conn_flush_soon(&peer->conn);
    timer_set(peer);
    return 0;
}
