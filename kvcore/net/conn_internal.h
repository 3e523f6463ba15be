/* What conn.c (output), conn_read.c (input) and conn_tls.c share. */
#ifndef KV_NET_CONN_INTERNAL_H
#define KV_NET_CONN_INTERNAL_H

#include "kvcore/net/conn.h"

enum { CONN_AHEAD = 4 };

/* A message that was decoded before its turn to be handled. */
struct conn_ahead {
    struct decoder *decoder;
    struct message message;
    size_t frame_bytes;
};

/* Bytes that wait to be sent on this connection. */
static inline uint64_t conn_output_bytes(const struct conn *conn)
{
    uint64_t bytes = conn->out.len + conn->parked_bytes;
    if (conn->writing)
        bytes += uv_stream_get_write_queue_size(&conn->stream);
    return conn->link ? bytes + conn->sealing.len - conn->sealed_bytes + conn->link->wire.len : bytes;
}

/* Sends the buffer. If the socket does not take all of it, libuv sends the rest: conn->writing is set, and the buffer
 * is taken. 0 or libuv's error. */
int conn_send(struct conn *conn, struct buf *bytes);

/* conn_flush for output that had to wait, and on_drained if none is left. */
void conn_flush_waiting(struct conn *conn);

/* Makes a buffer that was sent the spare one, if there is none and its size is common. Frees any other. */
void conn_recycle(struct buf *spare, struct buf *buf);

/* Sends conn->sealing and what the link has to say, until conn->writing is set. Only while it is not. */
int conn_tls_send(struct conn *conn);

/* The link has read: sends what it has to say, and if that read has ended the handshake, the output. */
void conn_tls_answer(struct conn *conn, bool has_shaken_hands);

/* The connection closes with `error`: tells the peer, if the socket takes that now. */
void conn_tls_end(struct conn *conn, int error);

/* Lets libuv read, unless the connection is paused or closing. 0 or libuv's error. */
int conn_read_start(struct conn *conn);
void conn_read_stop(struct conn *conn);

/* Ends a pause: handles the messages that had come before it, then reads on. */
void conn_resume(struct conn *conn);

/* Frees the buffer of an incomplete message. */
void conn_input_release(struct conn *conn);

#endif
