/* Internal interfaces between conn.c (output), conn_read.c (input) and conn_tls.c. */
#ifndef KV_NET_CONN_INTERNAL_H
#define KV_NET_CONN_INTERNAL_H

#include "kvcore/net/conn.h"

/* Messages that have been decoded but not yet handled. */
struct conn_lookahead {
    struct decoder *decoder;
    size_t frame_bytes[CONN_LOOKAHEAD];
    struct message messages[CONN_LOOKAHEAD];
};

/* Returns whether so much output is unsent that the connection must pause. */
static inline bool conn_has_excess_output(const struct conn *conn)
{
    uint64_t bytes = conn_output_bytes(conn);
    return bytes > LARGE_REPLY_BYTES && (bytes > CONN_OUTPUT_PAUSE_BYTES || conn_group_has_much_output(conn->group));
}

/* Returns whether a paused connection is read. A Redis client may be blocked in sending a pipeline, and would then
 * never read the replies that pause it. */
static inline bool conn_wants_backlog(const struct conn *conn)
{
    return (conn_is_redis(conn) && conn_is_congested(conn)) || (conn->pauses_lazily && !conn->in.len) ||
           (conn->closes_at_eof && conn->in.len < LEASE_WAITER_BYTES_MAX);
}

/* Sends the buffer. After a short write, takes ownership of the buffer, sets conn->writing and lets libuv send the
 * rest. Returns 0 or a libuv error, and also 0 if conn_may_discard_output excuses the error. */
int conn_send(struct conn *conn, struct buf *bytes);

/* Returns whether a failed send must leave the connection open: the peer has closed it, but its last messages are still
 * in the socket. One may be `bye`, without which its leases and locks would last until they expire. A paused
 * connection closes anyway, because it would not see the end of its input. So does one whose queued write fails. */
bool conn_may_discard_output(const struct conn *conn, int error);

/* Records that `bytes` have just been passed to the socket. */
void conn_count_sent(struct conn *conn, size_t bytes);

/* Returns whether `out` may be sent now, and is suitable for group->send_together. */
bool conn_can_send_together(const struct conn *conn);

/* Like conn_flush, but leaves output that is suitable for group->send_together to the next loop iteration. */
void conn_flush_batch(struct conn *conn);

/* Flushes output that was blocked, and calls on_drained if none remains. */
void conn_flush_waiting(struct conn *conn);

/* Keeps a sent buffer as the spare if there is none and the buffer is not oversized. Otherwise frees it. */
void conn_recycle(struct buf *spare, struct buf *buf);

/* Encrypts and sends conn->plaintext and any pending TLS records, until the socket is full. conn->writing must not be
 * set. */
int conn_tls_send(struct conn *conn);

/* Encrypts and sends `out` and then `bytes`, until the socket is full. Empties `out`, and returns how much of `bytes`
 * it has encrypted. conn->plaintext must be empty, and conn->writing must not be set. An error closes `conn`. */
size_t conn_tls_send_directly(struct conn *conn, struct bytes bytes);

/* Sends the TLS records that a read has produced and, if the read completed the handshake, the held output. */
void conn_tls_after_read(struct conn *conn, bool handshake_completed);

/* Sends a close_notify or the pending alert for `error`, if the socket accepts it without blocking. */
void conn_tls_shutdown(struct conn *conn, int error);

/* Runs queued handshakes: at least one, and more until their time is used up. Returns whether any remain. */
bool conn_run_handshakes(struct conn_group *group);

/* Makes the next loop iteration flush the group's connections and call conn_run_handshakes. */
void conn_group_wake(struct conn_group *group);

/* Starts reading, unless the connection is paused or closing. Returns 0 or a libuv error. */
int conn_read_start(struct conn *conn);
void conn_read_stop(struct conn *conn);

/* Keeps reading although the connection is paused. The input is appended to `in`. */
void conn_read_backlog(struct conn *conn);

/* Ends a pause: handles the buffered messages, then resumes reading. */
void conn_resume(struct conn *conn);

/* Frees the buffer of a partial message. */
void conn_input_release(struct conn *conn);

#endif
