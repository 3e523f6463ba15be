/* A server for the tests of clients. It listens in the test's own loop, accepts every `hello`, and keeps each request
 * until the test says how to answer. It may play a member of a shard: the primary, or another node that answers
 * MOVED. */
#ifndef KV_TESTS_SUPPORT_MOCK_SERVER_H
#define KV_TESTS_SUPPORT_MOCK_SERVER_H

#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/net/conn.h"
#include "kvcore/topology/address.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdio.h>
#include <stdlib.h>

enum { PEER_REQUESTS_MAX = 70000, PEER_VALUE_BYTES = 64 };

struct peer_request {
    struct conn *from; /* NULL: the connection has gone */
    uint32_t id;
    enum kv_op op;
    uint64_t tag; /* the node's id */
    bool answered;
};

struct peer {
    uv_loop_t *loop;
    uv_tcp_t *listener;
    struct conn_group hub;
    const char *host; /* an IPv4 address; NULL: 127.0.0.1 */
    int port;
    struct conn *conns[16];
    int conn_count;
    unsigned accepted;
    int hello_error;                 /* how it greets; 0: well */
    const char *hello_garbage;       /* it greets with these bytes instead */
    bool hello_silent;               /* or not at all */
    unsigned hello_closes;           /* or closes so many connections first */
    const char *moved;               /* it is not the primary, and names this one; "": none; NULL: it is the primary */
    const char *members;             /* of its shard; NULL: it is in none */
    uint64_t shard, node;            /* the ids that it tells; 0: none */
    uint64_t epoch;                  /* that it tells; 0: none */
    unsigned hellos, sessions;       /* how many it was greeted by, and how many of them asked for a session */
    char password[PEER_VALUE_BYTES]; /* of the last hello */
    char name[PEER_VALUE_BYTES];
    bool before_hello; /* a request came before hello was answered */
    bool greeted;
    struct peer_request *requests; /* all since the start */
    size_t count;
    void (*on_request)(struct peer *peer, struct peer_request *request); /* may be NULL: it is kept */
};

static void peer_send(struct peer_request *request, const struct kv_reply *reply)
{
    request->answered = true;
    if (!request->from)
        return;
    assert_int_equal(encode_reply(&request->from->out, request->id, reply), 0);
    conn_flush_soon(request->from);
}

/* Answers as the operation would: a get with its node's id in decimal, anything else with a number or a done. */
static inline void peer_answer(struct peer_request *request)
{
    char text[32];
    snprintf(text, sizeof text, "%llu", (unsigned long long)request->tag);
    struct bytes piece = bytes_of(text);
    struct kv_reply reply = {.kind = kv_op_info(request->op)->reply};
    if (reply.kind == KV_REPLY_BYTES || reply.kind == KV_REPLY_TEXT) {
        reply.pieces = &piece;
        reply.count = 1;
        reply.bytes = piece.len;
    } else {
        reply.uint = request->tag;
    }
    peer_send(request, &reply);
}

/* What a member of a shard adds to its answer. A session that a client wants to resume is known. */
static inline size_t peer_introduce(const struct peer *peer, const struct kv_request *hello, struct kv_field *fields)
{
    size_t count = 0;
    if (peer->node)
        fields[count++] = (struct kv_field){.name = "node", .number = peer->node};
    if (peer->members && peer->shard)
        fields[count++] = (struct kv_field){.name = "shard", .number = peer->shard};
    if (peer->epoch)
        fields[count++] = (struct kv_field){.name = "epoch", .number = peer->epoch};
    if (peer->members) {
        fields[count++] = (struct kv_field){.name = "role", .text = bytes_of(peer->moved ? "replica" : "primary")};
        fields[count++] = (struct kv_field){.name = "members", .text = bytes_of(peer->members)};
    }
    if (hello->options & KV_OPT_SESSION) {
        fields[count++] = (struct kv_field){.name = "session", .number = hello->session ? hello->session : 77};
        fields[count++] = (struct kv_field){.name = "resumed", .number = hello->session != 0};
    }
    return count;
}

static inline void peer_greet(struct peer *peer, struct conn *conn, const struct message *message)
{
    struct kv_field fields[7];
    struct kv_reply reply = {.kind = KV_REPLY_MAP, .fields = fields};
    reply.count = peer_introduce(peer, &message->request, fields);
    peer->hellos++;
    peer->sessions += (message->request.options & KV_OPT_SESSION) != 0;
    snprintf(peer->password, sizeof peer->password, "%.*s", (int)message->request.value.len,
             message->request.value.data);
    snprintf(peer->name, sizeof peer->name, "%.*s", (int)message->request.name.len, message->request.name.data);
    if (peer->hello_silent)
        return;
    if (peer->hello_closes) {
        peer->hello_closes--;
        conn_close(conn, -ECANCELED);
        return;
    }
    if (peer->hello_garbage) {
        buf_append(&conn->out, peer->hello_garbage, strlen(peer->hello_garbage));
        return;
    }
    if (peer->hello_error) {
        kv_reply_fail(&reply, peer->hello_error, "no entry");
    } else if (peer->moved && (message->request.options & (KV_OPT_REPLICA | KV_OPT_MONITOR)) != KV_OPT_REPLICA) {
        kv_reply_fail(&reply, KV_MOVED, "hello: not the primary, and it knows of none");
        reply.primary = bytes_of(peer->moved);
    } else
        peer->greeted = true;
    assert_int_equal(encode_reply(&conn->out, message->id, &reply), 0);
}

static inline void peer_on_message(struct conn *conn, const struct message *message)
{
    struct peer *peer = conn->owner;
    if (message->type == MESSAGE_NOTIFICATION)
        return; /* a farewell */
    assert_int_equal(message->type, MESSAGE_REQUEST);
    if (message->request.op == KV_OP_HELLO) {
        peer_greet(peer, conn, message);
        return;
    }
    peer->before_hello |= !peer->greeted;
    assert_true(peer->count < PEER_REQUESTS_MAX);
    struct peer_request *request = &peer->requests[peer->count++];
    *request = (struct peer_request){conn, message->id, message->request.op, message->request.inode.id, false};
    if (peer->on_request)
        peer->on_request(peer, request);
}

static inline void peer_on_close(struct conn *conn, int error)
{
    struct peer *peer = conn->owner;
    (void)error;
    for (size_t i = 0; i < peer->count; i++)
        if (peer->requests[i].from == conn)
            peer->requests[i].from = NULL;
    for (int i = 0; i < peer->conn_count; i++)
        if (peer->conns[i] == conn)
            peer->conns[i] = peer->conns[--peer->conn_count];
    free(conn);
}

static const struct conn_handler peer_handler = {.on_message = peer_on_message, .on_close = peer_on_close};

static inline void peer_on_connection(uv_stream_t *listener, int status)
{
    struct peer *peer = listener->data;
    struct conn *conn = calloc(1, sizeof *conn);
    assert_int_equal(status, 0);
    assert_true(peer->conn_count < 16);
    assert_int_equal(conn_init(conn, &peer->hub, false, &peer_handler, peer), 0);
    peer->conns[peer->conn_count++] = conn;
    peer->accepted++;
    peer->greeted = false;
    assert_int_equal(uv_accept(listener, &conn->stream), 0);
    assert_int_equal(conn_start(conn), 0);
}

/* Listens, the second time on the same port. */
static inline void peer_listen(struct peer *peer)
{
    struct sockaddr_in name;
    int len = sizeof name;
    peer->listener = calloc(1, sizeof *peer->listener);
    uv_tcp_init(peer->loop, peer->listener);
    peer->listener->data = peer;
    uv_ip4_addr(peer->host ? peer->host : "127.0.0.1", peer->port, &name);
    assert_int_equal(uv_tcp_bind(peer->listener, (struct sockaddr *)&name, 0), 0);
    assert_int_equal(uv_listen((uv_stream_t *)peer->listener, 16, peer_on_connection), 0);
    uv_tcp_getsockname(peer->listener, (struct sockaddr *)&name, &len);
    peer->port = ntohs(name.sin_port);
}

static inline void peer_on_listener_closed(uv_handle_t *handle) { free(handle); }

/* Nobody can connect any more. */
static inline void peer_deafen(struct peer *peer)
{
    if (peer->listener)
        uv_close((uv_handle_t *)peer->listener, peer_on_listener_closed);
    peer->listener = NULL;
}

/* Breaks all connections. */
static inline void peer_drop(struct peer *peer)
{
    for (int i = 0; i < peer->conn_count; i++)
        conn_close(peer->conns[i], -ECANCELED);
}

static inline void peer_start(struct peer *peer, uv_loop_t *loop)
{
    *peer = (struct peer){.loop = loop};
    peer->requests = calloc(PEER_REQUESTS_MAX, sizeof *peer->requests);
    assert_int_equal(conn_group_init(&peer->hub, loop), 0);
    peer_listen(peer);
}

/* The loop must turn until it is empty before and after peer_end. */
static inline void peer_stop(struct peer *peer)
{
    peer_deafen(peer);
    peer_drop(peer);
}

static inline void peer_end(struct peer *peer)
{
    conn_group_close(&peer->hub);
    free(peer->requests);
}

static inline struct address peer_address(const struct peer *peer)
{
    struct address address;
    char text[64];
    struct errmsg errmsg;
    snprintf(text, sizeof text, "kv://127.0.0.1:%d", peer->port);
    assert_int_equal(address_parse(text, &address, &errmsg), 0);
    return address;
}

#endif
