/* A mock server for client tests. It listens in the test's event loop, accepts `hello` by default, and holds every
 * other request until the test replies to it. It can act as a member of a shard: either the primary or a node that
 * replies MOVED.
 */
#ifndef KV_TESTS_SUPPORT_MOCK_SERVER_H
#define KV_TESTS_SUPPORT_MOCK_SERVER_H

#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/net/conn.h"
#include "kvcore/topology/address.h"
#include "tests/support/reserved_port.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdio.h>
#include <stdlib.h>

enum { MOCK_REQUESTS_MAX = 70000, MOCK_VALUE_BYTES = 64 };

struct mock_request {
    struct conn *from; /* NULL once the connection is closed */
    uint32_t id;
    enum kv_op op;
    uint64_t tag; /* inode id in the request */
    bool replied;
};

struct mock_server {
    uv_loop_t *loop;
    uv_tcp_t *listener;
    struct conn_group group;
    const char *host; /* IPv4 address, or NULL for 127.0.0.1 */
    int port;
    struct conn *conns[16];
    int conn_count;
    unsigned accepted;
    int hello_error;           /* error to return for hello, or 0 */
    const char *hello_garbage; /* if set, sent instead of the hello reply */
    bool ignores_hello;        /* never reply to hello */
    unsigned hello_closes;     /* close the next N connections on hello */
    /* primary's address for MOVED replies, "" if unknown; NULL to act as the primary */
    const char *moved;
    const char *members;             /* members of the shard, or NULL if standalone */
    uint64_t shard, node;            /* ids in the hello reply; 0 omits the field */
    uint64_t epoch;                  /* epoch in the hello reply; 0 omits the field */
    unsigned hellos, sessions;       /* hellos received, and how many of them requested a session */
    char password[MOCK_VALUE_BYTES]; /* password in the last hello */
    char name[MOCK_VALUE_BYTES];
    bool before_hello; /* a request arrived before hello was accepted */
    bool hello_accepted;
    struct mock_request *requests; /* all requests received so far */
    size_t count;
    /* if NULL, requests are only recorded */
    void (*on_request)(struct mock_server *server, struct mock_request *request);
};

static void mock_send(struct mock_request *request, const struct kv_reply *reply)
{
    request->replied = true;
    if (!request->from)
        return;
    assert_int_equal(encode_reply(&request->from->out, request->id, reply), 0);
    conn_flush_soon(request->from);
}

/* Sends a successful reply. If the operation returns a string, the string is the inode id in decimal; if a number, the
 * id itself. */
static inline void mock_reply(struct mock_request *request)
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
    mock_send(request, &reply);
}

/* Fills in the fields of the hello reply and returns their count. Resuming a session always succeeds. */
static inline size_t mock_server_hello_fields(const struct mock_server *server, const struct kv_request *hello,
                                              struct kv_field *fields)
{
    size_t count = 0;
    if (server->node)
        fields[count++] = (struct kv_field){.name = "node", .number = server->node};
    if (server->members && server->shard)
        fields[count++] = (struct kv_field){.name = "shard", .number = server->shard};
    if (server->epoch)
        fields[count++] = (struct kv_field){.name = "epoch", .number = server->epoch};
    if (server->members) {
        fields[count++] = (struct kv_field){.name = "role", .text = bytes_of(server->moved ? "replica" : "primary")};
        fields[count++] = (struct kv_field){.name = "members", .text = bytes_of(server->members)};
    }
    if (hello->options & KV_OPT_SESSION) {
        fields[count++] = (struct kv_field){.name = "session", .number = hello->session ? hello->session : 77};
        fields[count++] = (struct kv_field){.name = "resumed", .number = hello->session != 0};
    }
    return count;
}

static inline void mock_server_handle_hello(struct mock_server *server, struct conn *conn,
                                            const struct message *message)
{
    struct kv_field fields[7];
    struct kv_reply reply = {.kind = KV_REPLY_MAP, .fields = fields};
    reply.count = mock_server_hello_fields(server, &message->request, fields);
    server->hellos++;
    server->sessions += (message->request.options & KV_OPT_SESSION) != 0;
    snprintf(server->password, sizeof server->password, "%.*s", (int)message->request.value.len,
             message->request.value.data);
    snprintf(server->name, sizeof server->name, "%.*s", (int)message->request.name.len, message->request.name.data);
    if (server->ignores_hello)
        return;
    if (server->hello_closes) {
        server->hello_closes--;
        conn_close(conn, -ECANCELED);
        return;
    }
    if (server->hello_garbage) {
        buf_append(&conn->out, server->hello_garbage, strlen(server->hello_garbage));
        return;
    }
    if (server->hello_error) {
        kv_reply_fail(&reply, server->hello_error, "no entry");
    } else if (server->moved && (message->request.options & (KV_OPT_REPLICA | KV_OPT_MONITOR)) != KV_OPT_REPLICA) {
        kv_reply_fail(&reply, KV_MOVED, "hello: not the primary, and it knows of none");
        reply.primary = bytes_of(server->moved);
    } else
        server->hello_accepted = true;
    assert_int_equal(encode_reply(&conn->out, message->id, &reply), 0);
}

static inline void mock_server_on_message(struct conn *conn, const struct message *message)
{
    struct mock_server *server = conn->owner;
    if (message->type == MESSAGE_NOTIFICATION)
        return; /* notifications need no reply */
    assert_int_equal(message->type, MESSAGE_REQUEST);
    if (message->request.op == KV_OP_HELLO) {
        mock_server_handle_hello(server, conn, message);
        return;
    }
    server->before_hello |= !server->hello_accepted;
    assert_true(server->count < MOCK_REQUESTS_MAX);
    struct mock_request *request = &server->requests[server->count++];
    *request = (struct mock_request){conn, message->id, message->request.op, message->request.inode.id, false};
    if (server->on_request)
        server->on_request(server, request);
}

static inline void mock_server_on_close(struct conn *conn, int error)
{
    struct mock_server *server = conn->owner;
    (void)error;
    for (size_t i = 0; i < server->count; i++)
        if (server->requests[i].from == conn)
            server->requests[i].from = NULL;
    for (int i = 0; i < server->conn_count; i++)
        if (server->conns[i] == conn)
            server->conns[i] = server->conns[--server->conn_count];
    free(conn);
}

static const struct conn_handler mock_server_handler = {.on_message = mock_server_on_message,
                                                        .on_close = mock_server_on_close};

static inline void mock_server_on_connection(uv_stream_t *listener, int status)
{
    struct mock_server *server = listener->data;
    struct conn *conn = calloc(1, sizeof *conn);
    assert_int_equal(status, 0);
    assert_true(server->conn_count < 16);
    assert_int_equal(conn_init(conn, &server->group, false, &mock_server_handler, server), 0);
    server->conns[server->conn_count++] = conn;
    server->accepted++;
    server->hello_accepted = false;
    assert_int_equal(uv_accept(listener, &conn->stream), 0);
    assert_int_equal(conn_start(conn), 0);
}

/* Starts listening. Later calls reuse the same port. */
static inline void mock_server_listen(struct mock_server *server)
{
    struct sockaddr_in name;
    server->listener = calloc(1, sizeof *server->listener);
    uv_tcp_init(server->loop, server->listener);
    server->listener->data = server;
    uv_ip4_addr(server->host ? server->host : "127.0.0.1", server->port, &name);
    assert_int_equal(uv_tcp_bind(server->listener, (struct sockaddr *)&name, 0), 0);
    assert_int_equal(uv_listen((uv_stream_t *)server->listener, 16, mock_server_on_connection), 0);
}

static inline void mock_server_on_listener_closed(uv_handle_t *handle) { free(handle); }

/* Closes the listener. Existing connections stay open. */
static inline void mock_server_stop_listening(struct mock_server *server)
{
    if (server->listener)
        uv_close((uv_handle_t *)server->listener, mock_server_on_listener_closed);
    server->listener = NULL;
}

static inline void mock_server_disconnect_all(struct mock_server *server)
{
    for (int i = 0; i < server->conn_count; i++)
        conn_close(server->conns[i], -ECANCELED);
}

static inline void mock_server_start(struct mock_server *server, uv_loop_t *loop)
{
    *server = (struct mock_server){.loop = loop, .port = reserve_port()};
    server->requests = calloc(MOCK_REQUESTS_MAX, sizeof *server->requests);
    assert_int_equal(conn_group_init(&server->group, loop), 0);
    mock_server_listen(server);
}

/* Closes the listener and all connections. Run the loop until it is idle both before and after mock_server_end. */
static inline void mock_server_stop(struct mock_server *server)
{
    mock_server_stop_listening(server);
    mock_server_disconnect_all(server);
}

static inline void mock_server_end(struct mock_server *server)
{
    conn_group_close(&server->group);
    free(server->requests);
}

static inline struct address mock_server_address(const struct mock_server *server)
{
    struct address address;
    char text[64];
    struct errmsg errmsg;
    snprintf(text, sizeof text, "kv://127.0.0.1:%d", server->port);
    assert_int_equal(address_parse(text, &address, &errmsg), 0);
    return address;
}

#endif
