/* TLS output of a connection. `out` is encrypted in pieces as the socket accepts them, so a long reply is never in
 * memory twice, and the peer decrypts one piece while the next is encrypted.
 *
 *    out ──flush──> plaintext ──one piece──> link->wire ──> the socket, or `sending` if the socket is full
 *
 * A large block that is passed to conn_append skips the first two buffers, as far as the socket accepts it.
 * Handshake messages originate in link->wire and are never held back.
 */
#include "kvcore/net/conn_internal.h"

#include "kvcore/base/error.h"

enum {
    PIECE_BYTES = 128 << 10,
    RECORD_OVERHEAD_BYTES = 256, /* for all TLS records of one piece */
};

/* Returns 1 if the socket accepted everything, 0 if it is full, or a negative error. */
static int send_wire(struct conn *conn)
{
    struct buf *wire = &conn->link->wire;
    int rc = conn_send(conn, wire);
    if (rc < 0 || conn->writing)
        return rc;
    wire->len = 0;
    return 1;
}

/* Returns the size of the next piece. It includes a short remainder, which would otherwise cost its own system call. */
static size_t piece_bytes(size_t left) { return left <= PIECE_BYTES + PIECE_BYTES / 8 ? left : PIECE_BYTES; }

/* Appends the TLS records for `plain` to link->wire. */
static int append_records(struct conn *conn, struct bytes plain)
{
    struct tls_link *link = conn->link;
    if (!link->wire.data) {
        link->wire = conn->group->spare_wire;
        conn->group->spare_wire = (struct buf){0};
    }
    int rc = buf_reserve(&link->wire, plain.len + RECORD_OVERHEAD_BYTES);
    return rc < 0 ? rc : link->ops->write(link, plain);
}

static int encrypt_piece(struct conn *conn)
{
    size_t len = piece_bytes(conn->plaintext.len - conn->encrypted_bytes);
    int rc = append_records(conn, bytes_make(conn->plaintext.data + conn->encrypted_bytes, len));
    conn->encrypted_bytes += len;
    if (conn->encrypted_bytes == conn->plaintext.len) {
        conn_recycle(&conn->group->spare, &conn->plaintext);
        conn->encrypted_bytes = 0;
    }
    return rc;
}

size_t conn_tls_send_directly(struct conn *conn, struct bytes bytes)
{
    size_t sent = 0;
    int rc = conn->out.len ? append_records(conn, buf_bytes(&conn->out)) : 0;
    conn->out.len = 0;
    while (rc >= 0 && sent < bytes.len && !conn->writing) {
        size_t len = piece_bytes(bytes.len - sent);
        rc = append_records(conn, bytes_make(bytes.data + sent, len));
        if (rc == 0)
            rc = send_wire(conn);
        sent += len;
    }
    if (rc < 0)
        conn_close(conn, rc);
    return sent;
}

int conn_tls_send(struct conn *conn)
{
    struct buf *wire = &conn->link->wire;
    int rc = 1;
    while (rc > 0 && (conn->plaintext.len || wire->len)) {
        rc = conn->plaintext.len ? encrypt_piece(conn) : 0;
        if (rc == 0)
            rc = send_wire(conn);
    }
    if (wire->data && !wire->len)
        conn_recycle(&conn->group->spare_wire, wire);
    return rc < 0 ? rc : 0;
}

/* The handshake avoids conn_flush, which would pause the connection if the group is paused. */
void conn_tls_after_read(struct conn *conn, bool handshake_completed)
{
    int rc = conn->writing ? 0 : conn_tls_send(conn);
    if (rc < 0)
        conn_close(conn, rc);
    else if (handshake_completed && conn->out.len)
        conn_flush_waiting(conn);
}

int conn_use_tls(struct conn *conn, struct tls *tls, const char *host)
{
    if (!tls)
        return 0;
    int rc = tls->link_new(tls, host, &conn->link);
    return rc < 0 ? rc : conn->link->ops->read(conn->link, (char[1]){0}, 1);
}

void conn_tls_shutdown(struct conn *conn, int error)
{
    struct tls_link *link = conn->link;
    if (conn->writing || !conn->started || (error && error != KV_TLS))
        return;
    if (!error)
        link->ops->shutdown(link);
    uv_buf_t last = uv_buf_init(link->wire.data, (unsigned)link->wire.len);
    if (last.len)
        uv_try_write(&conn->stream, &last, 1);
}

enum error_cause conn_error_cause(const struct conn *conn, int error)
{
    return error == KV_TLS && conn->link ? conn->link->cause : ERROR_CAUSE_NONE;
}

const char *conn_error_text(const struct conn *conn, int error)
{
    if (error == KV_TLS)
        return conn->link ? conn->link->error : "the client uses TLS, but this server has no tls-cert-file";
    if (conn->link && !conn->link->established && conn->started && (!error || error == -ECONNRESET))
        return "the connection was closed during the TLS handshake";
    return error ? error_text(error) : NULL;
}
