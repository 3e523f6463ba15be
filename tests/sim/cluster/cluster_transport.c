/* Connects kvcore/client to the simulated connections (cluster_conns.c), in place of kvcore/net.
 *
 * Each shard has the two members a<number> and b<number>. A member accepts connections while it loads its data, while
 * it is the primary, and while it is a deposed primary that still runs.
 */
#include "kvcore/client/link/hello.h"
#include "kvcore/net/dialer.h"
#include "tests/sim/cluster/cluster_internal.h"

WRAPPED(conn_group_init);
WRAPPED(conn_init);
WRAPPED(conn_set_peer_timeout);
WRAPPED(conn_flush);
WRAPPED(conn_flush_soon);
WRAPPED(conn_close);
WRAPPED(resolver_parse_numeric);
WRAPPED(dialer_start);
WRAPPED(dialer_cancel);

/* Outlives its conn, because events may still refer to it. */
struct sim_socket {
    struct conn *conn; /* NULL once it is closing */
    struct sim_conn *peer;
    struct sim_shard *shard;
    unsigned member;
    dialer_on_done *on_dialed;
    bool is_flush_due;
};

static struct sim_socket *socket_of(const struct conn *conn) { return conn->handle.data; }

static struct host *host_of(const struct conn *conn) { return &((struct actor *)conn->group->loop->data)->host; }

int __wrap_conn_group_init(struct conn_group *group, uv_loop_t *loop)
{
    *group = (struct conn_group){.loop = loop, .decoder = decoder_new()};
    CHECK(group->decoder);
    return 0;
}

int __wrap_conn_init(struct conn *conn, struct conn_group *group, bool unix_socket, const struct conn_handler *handler,
                     void *owner)
{
    struct sim_socket *socket = sim_alloc(sizeof *socket);
    CHECK(!unix_socket);
    conn->group = group;
    conn->handler = handler;
    conn->owner = owner;
    conn->handle.data = socket;
    socket->conn = conn;
    return 0;
}

void __wrap_conn_set_peer_timeout(struct conn *conn) { (void)conn; }

/* --- sending and receiving --- */

void __wrap_conn_flush(struct conn *conn)
{
    if (!socket_of(conn)->peer || conn->closing)
        return;
    sim_conn_send_each(socket_of(conn)->peer, buf_bytes(&conn->out), sim_conn_to_primary);
    conn->out.len = 0;
}

static void on_flush_due(void *subject, uint64_t number, struct bytes bytes)
{
    struct sim_socket *socket = subject;
    (void)number, (void)bytes;
    socket->is_flush_due = false;
    if (socket->conn)
        __wrap_conn_flush(socket->conn);
}

void __wrap_conn_flush_soon(struct conn *conn)
{
    if (!socket_of(conn)->is_flush_due)
        sim_later(0, on_flush_due, socket_of(conn));
    socket_of(conn)->is_flush_due = true;
}

static void on_message(struct sim_conn *peer, struct bytes frame)
{
    struct conn *conn = peer->owner;
    struct message message;
    if (!frame.len) {
        __wrap_conn_close(conn, -ECONNRESET);
        return;
    }
    CHECK(message_decode(conn->group->decoder, frame, &message) == 0);
    if (cluster.is_measuring && message.type == MESSAGE_RESPONSE && message.id <= PING_ID)
        cluster.result.counts.messages -= 2; /* polls and pings depend on the time, not on the requests */
    conn->handler->on_message(conn, &message);
}

static void on_closed(void *subject, uint64_t number, struct bytes bytes)
{
    struct conn *conn = subject;
    (void)number, (void)bytes;
    buf_close(&conn->out);
    conn->handler->on_close(conn, conn->error);
}

void __wrap_conn_close(struct conn *conn, int error)
{
    if (conn->closing)
        return;
    if (!error)
        __wrap_conn_flush(conn);
    if (socket_of(conn)->peer)
        sim_conn_close(socket_of(conn)->peer);
    socket_of(conn)->conn = NULL;
    conn->closing = true;
    conn->error = error;
    sim_post_for_client(0, on_closed, conn);
}

/* --- connecting --- */

/* Every name has one address, which is never used. */
bool __wrap_resolver_parse_numeric(const char *host, int port, struct resolver_result *ret_result)
{
    (void)host, (void)port;
    *ret_result = (struct resolver_result){.count = 1};
    return true;
}

static void on_handshake_done(void *subject, uint64_t number, struct bytes bytes)
{
    struct sim_socket *socket = subject;
    struct primary *primary = socket->shard->loading ? socket->shard->loading : socket->shard->primary;
    (void)number, (void)bytes;
    if (!socket->conn)
        return;
    if (!primary || primary->member != socket->member)
        primary = socket->shard->former;
    if (!primary || primary->member != socket->member || primary->is_dead) {
        socket->on_dialed(socket->conn, -ECONNREFUSED, "connection refused");
        return;
    }
    socket->peer = sim_conn_open(host_of(socket->conn), primary, on_message, socket->conn);
    __wrap_conn_flush_soon(socket->conn);
    socket->on_dialed(socket->conn, 0, NULL);
}

int __wrap_dialer_start(struct dialer *dialer, struct conn *conn, const struct dial_target *target,
                        dialer_on_done *on_done)
{
    struct sim_socket *socket = socket_of(conn);
    (void)dialer;
    socket->shard = cluster.shards[atoi(target->host + 1)];
    socket->member = target->host[0] == 'b';
    socket->on_dialed = on_done;
    sim_later(sim_conn_delay_ms(host_of(conn), socket->shard), on_handshake_done, socket);
    return 0;
}

/* The caller closes the conn next, which ends the handshake. */
void __wrap_dialer_cancel(struct dialer *dialer) { (void)dialer; }
