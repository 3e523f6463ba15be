#include "kvcore/proxy/downstream.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/proxy/classify.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    FIRST_ANSWER_BYTES = PROXY_WINDOW_BYTES / 64,
    FIRST_OUTPUT_BYTES = 1800, /* the short answers to a pipeline fit, so the buffer need not grow for each */
};

/* --- answers --- */

size_t guest_answer(struct asker asker, const struct kv_reply *reply)
{
    struct conn *conn = &asker.guest->conn;
    if (!asker.listens || asker.guest->closed)
        return 0;
    size_t before = conn->out.len;
    int rc = conn->out.data ? 0 : buf_reserve(&conn->out, FIRST_OUTPUT_BYTES);
    if (rc == 0)
        rc = encode_reply(&conn->out, asker.id, reply);
    if (rc == -E2BIG)
        guest_refuse(asker, rc, "the answer is longer than a message may be (%u bytes); ask for less at a time",
                     MESSAGE_BYTES_MAX);
    else if (rc < 0)
        conn_close(conn, rc);
    conn_flush_soon(conn);
    return conn->out.len - before;
}

void guest_refuse(struct asker asker, int code, const char *format, ...)
{
    struct kv_reply reply = {.error = code};
    va_list args;
    va_start(args, format);
    vsnprintf(reply.text, sizeof reply.text, format, args);
    va_end(args);
    guest_answer(asker, &reply);
}

/* --- its client --- */

static int client_for(const struct guest *guest, const struct client_options *options, struct client **ret_client)
{
    struct proxy *proxy = guest->proxy;
    struct address store = proxy->settings->store;
    store.login = *guest_login(guest);
    int rc = client_new(proxy->loop, &store, options, ret_client);
    if (rc == 0)
        proxy_leave_out(proxy, *ret_client);
    return rc;
}

struct client *guest_client(struct guest *guest)
{
    if (guest->own || !guest->pool)
        return guest->own ? guest->own : guest->proxy->pool;
    if (!guest->pool->client) {
        struct client_options options = proxy_client_options(guest->proxy);
        client_for(guest, &options, &guest->pool->client);
    }
    return guest->pool->client;
}

void guest_on_admit(struct visitor *visitor, const struct kv_request *hello)
{
    struct guest *guest = container_of(visitor, struct guest, visitor);
    if (visitor->user && !(guest->pool = pool_join(guest->proxy, visitor->user->name, hello->value)))
        conn_close(&guest->conn, -ENOMEM);
}

static void on_own_break(void *user)
{
    struct guest *guest = user;
    if (!guest->holds || guest->closed)
        return;
    log_warning("closing connection %llu (%s): its connection to the store broke, and its locks and nameless files may "
                "be lost",
                (unsigned long long)guest->number, guest->visitor.peer);
    conn_close(&guest->conn, 0);
}

static int own_begin(struct guest *guest)
{
    struct proxy *proxy = guest->proxy;
    char name[sizeof guest->visitor.peer + 16];
    struct client_options options = proxy_client_options(proxy);
    snprintf(name, sizeof name, "kvproxy for %s", guest->visitor.peer);
    options.name = name;
    options.on_disconnect = on_own_break;
    options.user = guest;
    int rc = client_for(guest, &options, &guest->own);
    proxy->own_clients += rc == 0;
    return rc;
}

static void own_end(struct guest *guest)
{
    if (!guest->own)
        return;
    client_free(guest->own, NULL, NULL);
    guest->own = NULL;
    guest->proxy->own_clients--;
}

/* --- messages --- */

/* False: no request is under way, and the message can have its turn now. */
static bool put_aside(struct guest *guest, const struct message *message)
{
    if (LIST_EMPTY(&guest->forwards))
        return false;
    int rc = message->type == MESSAGE_REQUEST ? encode_request(&guest->aside, message->id, &message->request)
                                              : encode_notification(&guest->aside, &message->request);
    if (rc < 0)
        conn_close(&guest->conn, rc);
    conn_hold(&guest->conn, true);
    return true;
}

static void take_hello(struct asker asker, const struct message *message)
{
    const struct kv_request *hello = &message->request;
    if (!answers_admit(asker, hello))
        return;
    if (!(hello->options & KV_OPT_SHARD))
        answers_give(asker, hello);
    else if (asker.guest->own || !asker.listens)
        guest_refuse(asker, -EINVAL, "hello: this connection has locked, held or watched; take a new one for 'shard'");
    else if (!put_aside(asker.guest, message))
        seeker_begin(asker, hello);
}

static void take_for_session(struct asker asker, const struct message *message, bool holds)
{
    struct guest *guest = asker.guest;
    if (!guest->own && put_aside(guest, message))
        return;
    int rc = guest->own ? 0 : own_begin(guest);
    if (rc < 0) {
        guest_refuse(asker, rc, "%s: the proxy cannot begin a session: %s", kv_op_info(message->request.op)->name,
                     error_text(rc));
        return;
    }
    guest->holds |= holds;
    if (message->request.op == KV_OP_LOCK)
        conn_set_peer_timeout(&guest->conn);
    forward_begin(asker, &message->request);
}

/* A forwarded heartbeat would be queued after a large value on a slow link to the store. Its client would take the
 * proxy for dead, and start the transfer again at another one. */
static bool is_heartbeat_in_transfer(struct asker asker, const struct kv_request *request)
{
    const struct client *client =
        request->op == KV_OP_PING && asker.id == HEARTBEAT_ID ? guest_client(asker.guest) : NULL;
    return client && client_is_transferring(client);
}

static void take(struct asker asker, const struct message *message)
{
    const struct kv_request *request = &message->request;
    enum triage triage = triage_of(request);
    if (request->op == KV_OP_HELLO)
        take_hello(asker, message);
    else if (is_heartbeat_in_transfer(asker, request))
        answers_pong(asker);
    else if (triage == TRIAGE_PASS)
        forward_begin(asker, request);
    else if (triage == TRIAGE_HERE)
        answers_give(asker, request);
    else if (triage == TRIAGE_HOLD || triage == TRIAGE_WATCH)
        take_for_session(asker, message, triage == TRIAGE_HOLD);
    else
        guest_refuse(asker, -ENOTSUP, "%s: this is a proxy; send that to %s of its store, %s",
                     kv_op_info(request->op)->name, triage == TRIAGE_NODE ? "a node" : "a sentinel",
                     asker.guest->proxy->settings->store.text);
}

static struct asker asker_of(struct guest *guest, const struct message *message)
{
    bool listens = message->type == MESSAGE_REQUEST;
    return (struct asker){guest, listens ? message->id : 0, listens};
}

static void on_message(struct conn *conn, const struct message *message)
{
    struct guest *guest = conn->owner;
    guest->proxy->requests++;
    if (!message_asks(message))
        conn_close(conn, -EPROTO);
    else if (!door_passes(&guest->visitor, message) || conn->closing)
        return;
    else if (message->error)
        guest_refuse(asker_of(guest, message), message->error, "%s", message->text);
    else
        take(asker_of(guest, message), message);
    if (guest->window_bytes >= PROXY_WINDOW_BYTES)
        conn_hold(conn, true);
}

static void take_aside(struct guest *guest)
{
    struct buf aside = guest->aside;
    struct message message;
    guest->aside = (struct buf){0};
    int rc = message_decode(guest->proxy->hub.decoder, buf_bytes(&aside), &message);
    if (rc < 0 || message.error)
        conn_close(&guest->conn, rc < 0 ? rc : message.error);
    else
        take(asker_of(guest, &message), &message);
    buf_close(&aside);
}

/* --- life --- */

static void guest_free(struct guest *guest)
{
    struct proxy *proxy = guest->proxy;
    own_end(guest);
    pool_leave(guest->pool);
    LIST_REMOVE(guest, list);
    buf_close(&guest->aside);
    free(guest);
    proxy_guest_left(proxy);
}

void guest_go_on(struct guest *guest)
{
    bool is_idle = LIST_EMPTY(&guest->forwards);
    if (guest->closed) {
        if (is_idle)
            guest_free(guest);
        return;
    }
    if (!guest->conn.held || guest->conn.closing)
        return;
    if (is_idle && guest->aside.len && !guest->seeks)
        take_aside(guest);
    if (!guest->aside.len && guest->window_bytes <= PROXY_WINDOW_BYTES / 2)
        conn_hold(&guest->conn, false);
}

static void on_close(struct conn *conn, int error)
{
    struct guest *guest = conn->owner;
    door_leave(&guest->visitor, error);
    if (error && error != -ECONNRESET && error != -EPIPE && error != KV_TLS && error != KV_NOAUTH && guest->number &&
        guest->visitor.is_admitted)
        log_warning("connection %llu (%s) closed: %s (%s)", (unsigned long long)guest->number, guest->visitor.peer,
                    error_text(error), error_name(error));
    guest->closed = true;
    guest->proxy->connections--;
    seeker_end(guest);
    forwards_abandon(guest);
    guest_go_on(guest);
}

static const struct conn_handler guest_handler = {.on_message = on_message, .on_close = on_close};

struct guest *guest_new(struct proxy *proxy, bool unix_socket)
{
    struct guest *guest = calloc(1, sizeof *guest);
    if (!guest || conn_init(&guest->conn, &proxy->hub, unix_socket, &guest_handler, guest) < 0) {
        free(guest);
        return NULL;
    }
    guest->proxy = proxy;
    guest->answer_bytes = FIRST_ANSWER_BYTES;
    LIST_INSERT_HEAD(&proxy->guests, guest, list);
    proxy->connections++;
    return guest;
}

void guest_dismiss(struct guest *guest)
{
    seeker_end(guest);
    if (!guest->closed)
        conn_close(&guest->conn, 0);
    own_end(guest);
}
