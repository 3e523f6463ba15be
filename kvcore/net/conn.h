/* A MessagePack-RPC connection over a libuv stream (TCP or Unix socket), used by both clients and servers.
 *
 * Input: all connections of a group share one read buffer, in which complete messages are handled in place. A partial
 * message is copied to a per-connection buffer, so an idle connection holds no buffer. Before the next read, a short
 * partial message is copied back to the front of the shared buffer. A long one stays, and the socket is read directly
 * after it. That buffer is preallocated if the declared length is moderate, and otherwise grows with the bytes
 * received.
 *
 * Lookahead: if the handler has on_lookahead, up to CONN_LOOKAHEAD messages are decoded before the first is handled.
 * on_lookahead sees them together, so that it can prefetch the memory that they will access. Messages are still handled
 * in order. Those decoded in advance are decoded again after a pause, and dropped if the connection closes.
 *
 * Output: replies are appended to `out` and sent together, at the end of each batch of input or in the next loop
 * iteration (conn_flush_soon). A pipeline of N requests therefore costs one read and one write. A sent buffer is reused
 * by the next connection that replies. With a ring (conn_ring.h), short output always waits for the next iteration, and
 * all connections then share one system call.
 *
 * Group commit: the writes that replies acknowledge may have to reach the disk first. While `group->batching` is set,
 * all connections hold their replies until the next loop iteration, and before_flush is called once before the first
 * reply is sent.
 *
 * Internal connections: output between nodes (conn->internal) is exempt from batching and corking, because replies to
 * clients may depend on it.
 *
 * Backpressure: a connection with more than CONN_OUTPUT_PAUSE_BYTES of unsent output is paused, and no further input is
 * read or handled. A peer that does not read therefore costs that much memory plus one reply, and does not delay other
 * connections. Replies to requests already in flight may still be added; beyond CONN_OUTPUT_BYTES_MAX the connection is
 * closed with KV_BUSY. While the whole group has much unsent output, a connection pauses at LARGE_REPLY_BYTES already.
 *
 * Limits: the partial messages of a group use at most input_bytes_max, and its unsent replies at most output_bytes_max.
 * A connection that would exceed either limit is closed with KV_BUSY. The owner logs why a connection closed.
 *
 * TLS sits between these buffers and the socket (conn_tls.c), and `out` is held until the handshake completes. A server
 * detects TLS from the client's first byte, so one port serves both TLS and plaintext.
 *
 * Handshakes wait in two queues that share handshake_ns_max of each loop iteration, so that heartbeats stay on time.
 * The oldest of each queue runs, so that none starves, and then the newest, because old ones may soon time out. Only a
 * connection's first input waits: a ClientHello after a HelloRetryRequest, or a client certificate, is handled at once.
 *
 * Redis clients: if a server connection has a `reader` and the client's first byte is text, the reader decodes all
 * input. Such a client may close its sending side and still expect its replies, and may write a whole pipeline before
 * it reads any reply. The end of its input therefore does not close the connection, and while its output is blocked,
 * up to CONN_BACKLOG_BYTES_MAX of input are read without being handled.
 *
 * Lifecycle: conn_init -> conn_start -> on_message* -> on_close exactly once, after which the owner may free the
 * connection.
 */
#ifndef KV_NET_CONN_H
#define KV_NET_CONN_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/message.h"
#include "kvcore/tls/link.h"

#include <sys/queue.h>
#include <uv.h>

struct busy_poll;
struct conn;
struct io_uring;

#define CONN_OUTPUT_BYTES_MAX (1u << 30)

enum { CONN_LOOKAHEAD = 16 };

/* When a server runs a client's TLS handshake. */
enum conn_handshake { HANDSHAKE_AT_ONCE, HANDSHAKE_URGENT, HANDSHAKE_NORMAL };

/* The buffers and limits shared by the connections of one event loop. */
struct conn_group {
    uv_loop_t *loop;
    struct decoder *decoder;
    uint64_t input_bytes; /* current size of all buffers for partial messages */
    uint64_t input_bytes_max;
    uint64_t output_bytes; /* current size of all unsent replies */
    uint64_t output_bytes_max;
    uint64_t handshake_ns_max;
    uint64_t bytes_in, bytes_out, reads, writes; /* counters, for `info` */
    /* The owner sets `batching` when no reply may be sent until before_flush has run. before_flush clears the flag, and
     * may modify the `out` of any connection. */
    bool batching;
    void (*before_flush)(struct conn_group *group);
    void *owner; /* user data for before_flush */
    /* Set by the owner to pause input. A connection with new messages handles one more batch and then pauses, but still
     * sends its replies. After clearing the flag, call conn_flush_soon to resume each connection. */
    bool paused;
    struct busy_poll *busy_poll; /* borrowed; if not NULL, the loop polls briefly after it has sent to a client */
    /* The fields below are private. */
    char *read_buffer;                /* CONN_READ_BYTES */
    char *wire_buffer;                /* CONN_READ_BYTES, for encrypted input */
    struct buf spare;                 /* an empty output buffer for the next connection that replies */
    struct buf spare_wire;            /* an empty buffer for encrypted output */
    struct conn_lookahead *lookahead; /* shared by the connections that have on_lookahead */
    struct conn *dirty;               /* connections to flush before the loop blocks */
    struct conn *dirty_internal;      /* internal connections to flush */
    struct conn *flushing;            /* the list that is currently being processed */
    uv_idle_t *flusher; /* active while output or a handshake waits; heap-allocated because it outlives the group */
    LIST_HEAD(, conn) urgent_handshakes, handshakes; /* newest first */
    bool corked;
    struct io_uring *ring; /* NULL without conn_ring_open */
    /* Set with `ring`. Sends what it can of the output of a list of dirty connections, and removes that from `out`. */
    void (*send_together)(struct conn_group *group, struct conn *first);
};

/* Initializes a group. Makes the process ignore SIGPIPE, which libuv's writes to a closed socket would raise. Returns
 * -ENOMEM or a libuv error on failure. */
int conn_group_init(struct conn_group *group, uv_loop_t *loop);

/* Corks or uncorks the group. No reply is sent while it is corked. Use this when replies would imply something that is
 * not yet true, for example that a kernel has dropped stale cache entries.
 *
 * A connection with new messages handles one more batch and then pauses, which bounds the number of held replies.
 * Uncorking sends all replies and then resumes the paused connections.
 */
void conn_group_cork(struct conn_group *group, bool corked);

/* Sets `batching`, and makes sure that before_flush runs even if no connection has output. */
void conn_group_start_batching(struct conn_group *group);

static inline bool conn_group_has_much_output(const struct conn_group *group)
{
    return group->output_bytes >= group->output_bytes_max / 4;
}

/* Adds the section `net` of `info`. */
struct kv_fields;
void conn_group_add_info(const struct conn_group *group, struct kv_fields *fields);

/* Frees the group. Call this after the last on_close, and run the loop once more before closing the loop. */
void conn_group_close(struct conn_group *group);

struct conn_handler {
    /* Handles one message, borrowed for the call. May append to conn->out; may call conn_close. */
    void (*on_message)(struct conn *conn, const struct message *message);
    /* Replaces on_message for a raw byte stream: receives the input without framing. */
    void (*on_bytes)(struct conn *conn, struct bytes bytes);
    /* Called when output that was waiting for the socket or the handshake has been sent completely. May be NULL. */
    void (*on_drained)(struct conn *conn);
    /* Called when a write that was waiting for the socket has completed. More output may follow. May be NULL. */
    void (*on_written)(struct conn *conn);
    /* Previews up to CONN_LOOKAHEAD of the next messages. The bytes of their keys stay valid until the next call or
     * on_batch_end. Must have no visible effects. May be NULL. */
    void (*on_lookahead)(struct conn *conn, const struct message *messages, size_t count);
    /* Called after each batch of messages and before its replies are flushed, even if a message closed the connection
     * or was invalid. May be NULL. */
    void (*on_batch_end)(struct conn *conn);
    /* Called exactly once, when the connection has closed. `error` is the argument of conn_close, the cause of a
     * failure (-ECONNRESET, -EPROTO, -E2BIG, ...), or 0 if the peer closed the connection. */
    void (*on_close)(struct conn *conn, int error);
};

/* Decodes the input of a Redis client. */
struct conn_reader {
    /* Handles complete commands from the start of `input` while conn_is_active, and returns their length. Also called,
     * possibly with no input, when the connection resumes and when has_eof becomes true. */
    size_t (*on_input)(struct conn_reader *reader, struct bytes input);
};

enum conn_protocol { CONN_NATIVE, CONN_UNDECIDED, CONN_REDIS };

struct conn {
    struct conn_group *group;
    const struct conn_handler *handler;
    void *owner;
    union {
        uv_handle_t handle;
        uv_stream_t stream;
        uv_tcp_t tcp;
        uv_pipe_t pipe;
    };
    struct buf out; /* append encoded messages here; outside a batch, then call conn_flush_soon */
    /* Disables backpressure. A client sets this before conn_start, because two peers that each wait for the other to
     * read would deadlock. The client's own requests bound the replies that it can receive. */
    bool never_pauses;
    /* Exempts the output from batching and corking. Set it while handling a message from this connection. */
    bool internal;
    /* While a long message is arriving, sends `ping` notifications so that the peer does not time out. */
    bool pings_while_receiving;
    bool reads_causes;     /* the peer has announced that it reads the causes of errors (kvcore/rpc/cause.h) */
    uint64_t parked_bytes; /* replies held back by the owner, which count as unsent output */
    uint64_t bytes_in;     /* bytes read from the socket; shows liveness even before a message is complete */
    /* Limits the size of a message and of each read. A longer message closes the connection with -E2BIG. 0 means
     * MESSAGE_BYTES_MAX. */
    uint32_t message_bytes_max;
    bool tls_lifts_limit;    /* a completed TLS handshake resets message_bytes_max to 0 */
    bool waives_certificate; /* a TLS client may omit its certificate; the owner checks conn_has_peer_certificate */
    bool is_closed_by_peer;  /* the peer has closed the connection cleanly */
    bool has_eof;            /* the peer will send nothing after the input that has not been handled yet */
    /* Set this before a pause. Up to LEASE_WAITER_BYTES_MAX of input are then still read, and the end of the input
     * closes the connection. */
    bool closes_at_eof;
    /* Set this before a pause in which input is unlikely. The socket is then watched until input arrives, which saves
     * two system calls. */
    bool pauses_lazily;
    enum conn_handshake handshake; /* set it before conn_start */
    /* The fields below are private. */
    enum conn_protocol protocol;
    struct conn_reader *reader;
    struct tls_link *link;  /* NULL for plaintext */
    struct tls *server_tls; /* used until the handshake starts; if NULL, TLS clients are rejected */
    struct buf plaintext;   /* output released for sending, of which encrypted_bytes have been encrypted */
    size_t encrypted_bytes;
    struct buf client_hello; /* the input of a queued handshake; empty unless the connection is in that queue */
    LIST_ENTRY(conn) handshake_link;
    struct buf in;           /* a partial message; while paused, also complete messages */
    size_t in_handled_bytes; /* the start of a long backlog in `in` that has been handled; 0 unless paused */
    struct frame_scan scan;
    struct buf sending; /* the bytes that uv_write is sending */
    uv_write_t write;
    struct conn *dirty_next, **dirty_link; /* links in one of the group's lists; dirty_link is NULL if unlisted */
    uint64_t accounted_bytes;              /* this connection's share of group->output_bytes */
    uint64_t last_ping_ms;                 /* last ping sent for pings_while_receiving */
    int error;
    bool started, reading, paused, paused_by_owner, writing, closing, in_batch;
    bool detecting_tls; /* the first byte has not arrived yet */
    bool paused_by_reader, paused_by_writer, closes_when_sent;
    bool has_peer_timeout;
};

/* Initializes a zeroed conn and its libuv handle. The caller then accepts or connects on conn->stream and calls
 * conn_start, which sets TCP_NODELAY. Returns -ENOMEM or a libuv error on failure. */
int conn_init(struct conn *conn, struct conn_group *group, bool unix_socket, const struct conn_handler *handler,
              void *owner);

/* Enables TLS on a client connection and requires a server certificate for `host`. Call this before conn_start. Does
 * nothing if `tls` is NULL. Returns -ENOMEM, -EINVAL or KV_TLS on failure; the caller must still close the connection.
 */
int conn_use_tls(struct conn *conn, struct tls *tls, const char *host);

/* Lets the client of a server connection start a TLS handshake. Call this before conn_start. `tls` is borrowed until
 * the connection closes. If it is NULL, a TLS client gets an error and the connection is closed with KV_TLS. */
static inline void conn_offer_tls(struct conn *conn, struct tls *tls)
{
    conn->detecting_tls = true;
    conn->server_tls = tls;
}

/* Lets the client of a server connection use Redis's protocol. Call this before conn_start. Borrows `reader`. */
static inline void conn_offer_redis(struct conn *conn, struct conn_reader *reader)
{
    conn->protocol = CONN_UNDECIDED;
    conn->reader = reader;
}

static inline bool conn_is_redis(const struct conn *conn) { return conn->protocol == CONN_REDIS; }

/* Returns whether a TLS handshake has completed. */
static inline bool conn_is_secure(const struct conn *conn) { return conn->link && conn->link->established; }

/* Returns whether the peer has presented a valid certificate. */
static inline bool conn_has_peer_certificate(const struct conn *conn)
{
    return conn_is_secure(conn) && conn->link->ops->has_peer_certificate(conn->link);
}

/* Gives an initialized connection its socket. Takes `fd`, also on failure. */
int conn_open(struct conn *conn, int fd);

/* Starts reading. After an error the caller must still close the connection. */
int conn_start(struct conn *conn);

/* These functions make the kernel close a TCP connection whose peer host has died. They do nothing on a Unix socket.
 *
 * conn_set_keepalive probes an idle connection, and closes it after CONN_KEEPALIVE_MS without a response.
 *
 * conn_set_peer_timeout closes it after CLIENT_DEAD_PEER_MS, even if data is in flight. The kernel also applies that
 * timeout to a live peer whose receive buffer stays full, so a server uses it only where other clients depend on it.
 */
void conn_set_keepalive(struct conn *conn);
void conn_set_peer_timeout(struct conn *conn);

/* Gives the group's spare buffer to a connection that has no output buffer, which avoids growing a new one. Use it for
 * output that is produced outside a batch. */
static inline void conn_reuse_buffer(struct conn *conn)
{
    if (conn->out.data)
        return;
    conn->out = conn->group->spare;
    conn->group->spare = (struct buf){0};
}

/* Appends a message, or the end of one, to `out`; the caller must then flush. If possible, a large block is sent
 * immediately together with `out`, and only what the socket does not accept is copied. Returns -ENOMEM with nothing
 * sent or appended. Other errors are reported through on_close. */
int conn_append(struct conn *conn, struct bytes bytes);

/* Sends as much of `out` as the socket accepts now; libuv sends the rest later. Errors are reported through
 * on_close, unless the peer has closed and its last messages are still unread. */
void conn_flush(struct conn *conn);

/* Schedules a flush before the loop next blocks, for replies that are produced outside a batch. Cheap to call often. */
void conn_flush_soon(struct conn *conn);

/* Pauses or resumes the handling of this connection's messages. Output is still sent. */
void conn_pause(struct conn *conn, bool paused);
/* Like conn_pause, and independent of it. For a client that writes faster than the disk. */
void conn_pause_writer(struct conn *conn, bool paused);

/* --- for a reader --- */

/* Returns whether the next command may be handled. */
static inline bool conn_is_active(const struct conn *conn) { return !conn->closing && !conn->paused; }

/* Reports the minimum length of the incomplete command that follows the handled ones. */
static inline void conn_expect(struct conn *conn, uint64_t bytes) { conn->scan.need = bytes; }

/* Call this after each command. Sends the output if there is much, which pauses the connection if the socket is
 * full. */
void conn_limit_output(struct conn *conn);

/* Like conn_pause, but independent of it. */
void conn_pause_reader(struct conn *conn, bool paused);

/* Ends the batch. The connection resumes in the next loop iteration. */
void conn_yield(struct conn *conn);

/* Closes the connection with `error` as soon as all its output has been sent. */
void conn_close_when_sent(struct conn *conn, int error);

/* --- other operations --- */

/* Handles a message that the owner had deferred, as a batch of its own. Do not call this while another message is being
 * handled. */
void conn_handle(struct conn *conn, const struct message *message);

/* Returns whether a large message is being received or sent, and has made progress within the last second. Always false
 * on a Unix socket. */
bool conn_is_transferring(const struct conn *conn);

/* If TCP has timed out waiting for an ACK, returns for how long the peer's kernel has sent nothing. Otherwise returns
 * 0, also if the peer's process is slow or stopped. */
int64_t conn_unacknowledged_ms(const struct conn *conn);

/* Returns the number of unsent bytes. */
static inline uint64_t conn_output_bytes(const struct conn *conn)
{
    uint64_t bytes = conn->out.len + conn->parked_bytes;
    if (conn->writing)
        bytes += uv_stream_get_write_queue_size(&conn->stream);
    return conn->link ? bytes + conn->plaintext.len - conn->encrypted_bytes + conn->link->wire.len : bytes;
}

/* Like conn_output_bytes, but includes what waits in the socket, so it changes whenever the peer reads. Costs a system
 * call. */
uint64_t conn_unread_bytes(const struct conn *conn);

/* Returns whether any output is unsent. */
bool conn_has_output(const struct conn *conn);

/* Returns whether the socket is full, and so much output is unsent that the connection pauses. */
bool conn_is_congested(const struct conn *conn);

/* Returns whether the socket would accept a moderate amount of output without blocking. Costs a system call. */
bool conn_is_writable(const struct conn *conn);

/* Sends a notification immediately if there is no other unsent output, and otherwise does nothing. It bypasses `out`,
 * so it is safe to call while a message is being encoded there, and it is exempt from batching and corking. */
void conn_notify_if_idle(struct conn *conn, const struct kv_request *request);

/* Transfers the socket and TLS session of a connection paused with conn_pause to `successor`, which must be initialized
 * but not started. Appends unhandled input to `unread`. Do not call this while a message from `conn` is being handled.
 *
 * `conn` is closed even on failure. Returns KV_BUSY if it still has unsent output, or -ECONNRESET, -ENOMEM or -EMFILE.
 */
int conn_transfer(struct conn *conn, struct conn *successor, struct buf *unread);

/* Returns a human-readable message for the error passed to on_close, or NULL after a normal close. Valid only inside
 * on_close. */
const char *conn_error_text(const struct conn *conn, int error);

/* Returns the cause of an error of this connection, or ERROR_CAUSE_NONE. Valid until on_close returns. */
enum error_cause conn_error_cause(const struct conn *conn, int error);

/* Signals the end of the output to the peer, and keeps reading. Call this only if no output is unsent. */
void conn_shutdown(struct conn *conn);

/* Closes the connection; on_close fires after this call returns. May be called repeatedly, and the first error is kept.
 * If `error` is 0, first flushes as much of `out` as the socket accepts. */
void conn_close(struct conn *conn, int error);

#endif
