/* What a connection with TLS sends: `out` is encrypted piece by piece, as the socket takes it. So a long answer is
 * never in memory twice, and the peer decrypts one piece while the next is made.
 *
 *   out ──may leave──> sealing ──a piece at a time──> link->wire ──> the socket, or `sending` if that is full
 *
 * The handshake's own messages begin in link->wire, and wait for nothing.
 */
#include "kvcore/net/conn_internal.h"

#include "kvcore/base/error.h"

enum {
    PIECE_BYTES = 65536,
    RECORD_OVERHEAD_BYTES = 256, /* of the records of one piece */
};

/* Returns whether the socket has taken all, or an error. */
static int send_wire(struct conn *conn)
{
    struct buf *wire = &conn->link->wire;
    int rc = conn_send(conn, wire);
    if (rc < 0 || conn->writing)
        return rc;
    wire->len = 0;
    return 1;
}

static int seal_piece(struct conn *conn)
{
    struct tls_link *link = conn->link;
    size_t left = conn->sealing.len - conn->sealed_bytes, len = left < PIECE_BYTES ? left : PIECE_BYTES;
    if (!link->wire.data) {
        link->wire = conn->hub->spare_wire;
        conn->hub->spare_wire = (struct buf){0};
    }
    int rc = buf_reserve(&link->wire, len + RECORD_OVERHEAD_BYTES);
    if (rc == 0)
        rc = link->ops->write(link, bytes_make(conn->sealing.data + conn->sealed_bytes, len));
    conn->sealed_bytes += len;
    if (conn->sealed_bytes == conn->sealing.len) {
        conn_recycle(&conn->hub->spare, &conn->sealing);
        conn->sealed_bytes = 0;
    }
    return rc;
}

int conn_tls_send(struct conn *conn)
{
    struct buf *wire = &conn->link->wire;
    int rc = 1;
    while (rc > 0 && (conn->sealing.len || wire->len)) {
        rc = conn->sealing.len ? seal_piece(conn) : 0;
        if (rc == 0)
            rc = send_wire(conn);
    }
    if (wire->data && !wire->len)
        conn_recycle(&conn->hub->spare_wire, wire);
    return rc < 0 ? rc : 0;
}

/* The handshake goes on without conn_flush, which would pause the connection of a server that rests. */
void conn_tls_answer(struct conn *conn, bool has_shaken_hands)
{
    int rc = conn->writing ? 0 : conn_tls_send(conn);
    if (rc < 0)
        conn_close(conn, rc);
    else if (has_shaken_hands && conn->out.len)
        conn_flush_waiting(conn);
}

int conn_use_tls(struct conn *conn, struct tls *tls, const char *host)
{
    if (!tls)
        return 0;
    int rc = tls->link_new(tls, host, &conn->link);
    return rc < 0 ? rc : conn->link->ops->read(conn->link, (char[1]){0}, 1);
}

void conn_tls_end(struct conn *conn, int error)
{
    struct tls_link *link = conn->link;
    if (conn->writing || !conn->started || (error && error != KV_TLS))
        return;
    if (!error)
        link->ops->end(link);
    uv_buf_t last = uv_buf_init(link->wire.data, (unsigned)link->wire.len);
    if (last.len)
        uv_try_write(&conn->stream, &last, 1);
}

const char *conn_why(const struct conn *conn, int error)
{
    if (error == KV_TLS)
        return conn->link ? conn->link->why : "the client speaks TLS, and this server has no tls-cert-file";
    if (conn->link && !conn->link->established && conn->started && (!error || error == -ECONNRESET))
        return "the connection was closed during the TLS handshake";
    return error ? error_text(error) : NULL;
}
