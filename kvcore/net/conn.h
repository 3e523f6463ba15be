/* A connection that speaks MessagePack-RPC over a libuv stream (TCP or Unix socket). Clients and servers use it alike.
 *
 * INPUT. All connections of a loop share one read buffer, and whole messages are handled in place there. The beginning
 * of an incomplete message is copied to a buffer of the connection's own, so an idle connection holds no buffer. Before
 * the next read a short beginning is copied back to the front of the shared buffer. A long one stays, and the socket is
 * read directly behind it: into room for the length that the message claims if that is moderate, else into room that
 * grows with the bytes received.
 * LOOKING AHEAD. If the handler has on_ahead, up to CONN_AHEAD messages are decoded before the first of them is
 * handled. on_ahead sees each message up to three times before its turn, so that it can prefetch the memory which the
 * message will touch. Messages are still handled one after the other. If the connection pauses, those decoded ahead are
 * decoded again later; if it ends, they are dropped.
 * OUTPUT. Answers are appended to `out` and sent together: at the end of each batch of messages read, or at the loop's
 * next turn (conn_flush_soon). So a pipeline of N requests costs one read and one write. A buffer that has been sent is
 * reused by the next connection that answers.
 * BEFORE ANSWERS LEAVE, the changes that they acknowledge may have to be written to disk, once for all connections.
 * While `hub->gathers` is set, all connections keep their answers until the loop's next turn, and before_flush is
 * called before the first answer leaves.
 * APART from that are connections between nodes (conn->apart): their output waits neither for other connections nor for
 * the cork, since answers may have to wait for what these connections bring.
 * A PEER THAT DOES NOT READ. While more than CONN_OUTPUT_PAUSE_BYTES wait to be sent to a peer, its connection is
 * paused: nothing more is read from it or handled. So such a peer makes us hold that much and one answer, and other
 * connections are not delayed. Answers to requests that were under way before may still be added; past
 * CONN_OUTPUT_BYTES_MAX the connection is closed with KV_BUSY.
 * LIMITS. The incomplete messages of all connections of a hub together take at most input_bytes_max, the answers that
 * wait to be sent at most output_bytes_max. The connection that would exceed a limit is closed with KV_BUSY. The owner
 * logs why a connection ended.
 * TLS lies between all that and the socket (conn_tls.c). `out` waits until the handshake is over. A server tells by the
 * first byte whether its client speaks TLS, so one port serves both kinds.
 *
 * Life: conn_init -> conn_start -> on_message* -> on_close exactly once, after which the owner may free the connection.
 */
#ifndef KV_NET_CONN_H
#define KV_NET_CONN_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/message.h"
#include "kvcore/tls/link.h"

#include <uv.h>

struct conn;

#define CONN_OUTPUT_BYTES_MAX (1u << 30)

/* What the connections of one loop share. */
struct conn_hub {
    uv_loop_t *loop;
    struct decoder *decoder;
    uint64_t input_bytes; /* of buffers with incomplete messages, now */
    uint64_t input_bytes_max;
    uint64_t output_bytes; /* of answers that wait to be sent, now */
    uint64_t output_bytes_max;
    uint64_t bytes_in, bytes_out, reads, writes; /* counters, for `info` */
    /* The owner sets `gathers` when answers in any connection's `out` must not leave before before_flush has run.
     * before_flush clears it, and may change the contents of `out`. */
    bool gathers;
    void (*before_flush)(struct conn_hub *hub);
    void *owner; /* for before_flush */
    /* The fields below are private. */
    char *read_buffer;        /* CONN_READ_BYTES */
    char *wire_buffer;        /* as many, for what is still encrypted */
    struct buf spare;         /* an empty output buffer, for the next connection that answers */
    struct buf spare_wire;    /* the same for what is encrypted */
    struct conn_ahead *ahead; /* an array of CONN_AHEAD */
    struct conn *dirty;       /* list of connections to flush before the loop waits */
    struct conn *dirty_apart; /* the same for those that are apart */
    struct conn *due;         /* those of one list whose turn it is */
    uv_idle_t *flusher;       /* active while there is one to flush; on the heap, since libuv closes it after the hub */
    bool corked;
    bool
        resting; /* set by the owner: a connection with new messages gets one more batch handled and then pauses, though
                   * its answers leave. When it is cleared, conn_flush_soon lets each connection go on */
};

/* -ENOMEM and libuv's errors. Makes the process ignore SIGPIPE, which libuv's writes to a closed socket would raise. */
int conn_hub_init(struct conn_hub *hub, uv_loop_t *loop);

/* While the hub is corked, no answer leaves: each one implies something that is not true yet, for example that a kernel
 * has dropped what a change made old. A connection with new messages gets one more batch handled and then pauses, which
 * bounds the number of such answers. Uncorking sends all answers; after that every paused connection continues. */
void conn_hub_cork(struct conn_hub *hub, bool corked);

/* Adds the section `net` of `info`. */
struct kv_fields;
void conn_hub_add_info(const struct conn_hub *hub, struct kv_fields *fields);

/* Call it after the last on_close. The loop must turn once more before the loop itself is closed. */
void conn_hub_close(struct conn_hub *hub);

struct conn_handler {
    /* Handles one message, borrowed for the call. May append to conn->out; may call conn_close. */
    void (*on_message)(struct conn *conn, const struct message *message);
    /* In place of on_message: takes the bytes as they come, without looking for messages in them. */
    void (*on_bytes)(struct conn *conn, struct bytes bytes);
    /* Output that had to wait, for the socket or the handshake, has left, and no more waits. May be NULL. */
    void (*on_drained)(struct conn *conn);
    /* Announces a message that will be handled after `steps_left` others (3, 2, 1). May be NULL. Must change
     * nothing. */
    void (*on_ahead)(struct conn *conn, const struct message *message, unsigned steps_left);
    /* The batch of messages has been handled; may be NULL. Called before the answers are flushed, also when the batch
     * ended because one of its messages closed the connection or was invalid. */
    void (*on_batch_end)(struct conn *conn);
    /* The connection is closed. `error` is what conn_close was given, or why the connection broke (-ECONNRESET,
     * -EPROTO, -E2BIG, ...; 0: the peer closed it). Fires exactly once. */
    void (*on_close)(struct conn *conn, int error);
};

struct conn {
    struct conn_hub *hub;
    const struct conn_handler *handler;
    void *owner;
    union {
        uv_handle_t handle;
        uv_stream_t stream;
        uv_tcp_t tcp;
        uv_pipe_t pipe;
    };
    struct buf out; /* append encoded messages here, then let the batch end or call conn_flush_soon */
    /* Never pause reading, however much waits to be sent. The client sets this before conn_start: if both ends stopped
     * reading until the other one reads, both would wait for ever. A client's own requests bound the answers that it
     * can receive. */
    bool reads_always;
    /* The output leaves at once, whatever holds back that of other connections. To be set while a message from this
     * connection is handled. */
    bool apart;
    /* While a long message is arriving, sends the peer `ping` notifications, so that it does not time out. */
    bool reports_arrival;
    uint64_t parked_bytes; /* answers held back by the owner; they count as output that waits to be sent */
    uint64_t bytes_in;     /* read from the socket: a sign of life even if no message is complete yet */
    /* A longer message closes the connection with -E2BIG, and no more is read at a time. 0: MESSAGE_BYTES_MAX. */
    uint32_t message_bytes_max;
    bool trusts_handshake;  /* that limit ends with the TLS handshake */
    bool is_closed_by_peer; /* the peer has closed the connection cleanly */
    /* The fields below are private. */
    struct tls_link *link; /* NULL: plaintext */
    struct tls *offered;   /* while `sniffs`; NULL: a client with TLS is turned away */
    struct buf sealing;    /* output that may leave, and is encrypted up to sealed_bytes */
    size_t sealed_bytes;
    struct buf in; /* the beginning of an incomplete message; while paused also whole messages */
    struct frame_scan scan;
    struct buf sending; /* the bytes that uv_write is sending */
    uv_write_t write;
    struct conn *dirty_next, **dirty_link; /* links in one of the hub's lists; dirty_link is NULL while in none */
    uint64_t owed_bytes;                   /* this connection's part of hub->output_bytes */
    uint64_t reported_ms;                  /* the last notification for reports_arrival */
    int error;
    bool started, reading, paused, held, writing, closing, in_batch;
    bool sniffs;    /* the first byte is still to come */
    bool has_ended; /* the peer has ended TLS behind what waits in `in` */
    bool has_peer_timeout;
};

/* Prepares a zeroed conn and its libuv handle, TCP or Unix socket. The caller then accepts or connects on conn->stream,
 * and calls conn_start, which sets TCP_NODELAY. -ENOMEM and libuv's errors. */
int conn_init(struct conn *conn, struct conn_hub *hub, bool unix_socket, const struct conn_handler *handler,
              void *owner);

/* Before conn_start, for a client: the connection has TLS, and the server's certificate must be for `host`. Does
 * nothing if `tls` is NULL. -ENOMEM, -EINVAL, KV_TLS; the caller must still close the connection. */
int conn_use_tls(struct conn *conn, struct tls *tls, const char *host);

/* Before conn_start, for a server: the client may begin with a handshake. `tls` is borrowed until the connection is
 * closed. If it is NULL, such a client is told so, and the connection closed with KV_TLS. */
static inline void conn_offer_tls(struct conn *conn, struct tls *tls)
{
    conn->sniffs = true;
    conn->offered = tls;
}

/* Is a handshake over? */
static inline bool conn_is_secure(const struct conn *conn) { return conn->link && conn->link->established; }

/* Begins to read. After an error the caller must still close the connection. */
int conn_start(struct conn *conn);

/* These make the kernel close a TCP connection whose peer's machine has died. They do nothing on a Unix socket.
 *
 * conn_set_keepalive probes an idle connection, and closes it after CONN_KEEPALIVE_MS without a response.
 *
 * conn_set_peer_timeout closes it after CLIENT_DEAD_PEER_MS, also if data is in flight. The kernel applies that timeout
 * to a live peer whose receive buffer stays full, too. So a server uses it only where other clients depend on it. */
void conn_set_keepalive(struct conn *conn);
void conn_set_peer_timeout(struct conn *conn);

/* Gives a connection without output the buffer that was sent last, which saves growing a new one. For output that is
 * made outside a batch. */
static inline void conn_reuse_buffer(struct conn *conn)
{
    if (conn->out.data)
        return;
    conn->out = conn->hub->spare;
    conn->hub->spare = (struct buf){0};
}

/* Sends as much of `out` as the socket takes now; libuv sends the rest later. Never fails: a broken connection is
 * reported by on_close. */
void conn_flush(struct conn *conn);

/* Flushes `out` before the loop next waits: for answers that are made outside a batch. Cheap to call often. */
void conn_flush_soon(struct conn *conn);

/* While a connection is held, no further message from it is handled; its output leaves as always. */
void conn_hold(struct conn *conn, bool held);

/* Handles a message that the owner had put aside, as a batch of its own. Not while another message is handled. */
void conn_handle(struct conn *conn, const struct message *message);

/* Returns whether a large message is arriving or leaving, and has made progress within the last second. Always false on
 * a Unix socket. */
bool conn_is_transferring(const struct conn *conn);

/* Does output wait to be sent? */
bool conn_has_output(const struct conn *conn);

/* Would the socket accept a moderate amount of output at once? Costs a system call. */
bool conn_is_writable(const struct conn *conn);

/* Sends a notification at once if no other output is waiting; otherwise does nothing. It bypasses `out`, so it is safe
 * while the caller's caller is encoding a message there, and it does not wait for the log or the cork. */
void conn_notify_if_idle(struct conn *conn, const struct kv_request *request);

/* Lets `heir`, which is initialised and not started, go on with the socket and the TLS of a held connection. Appends to
 * `unread` what has come and was not handled. The on_close of `conn` follows, also after an error: KV_BUSY: output
 * still waits for the peer; -ECONNRESET; -ENOMEM; -EMFILE. Not while a message from this connection is handled. */
int conn_hand_over(struct conn *conn, struct conn *heir, struct buf *unread);

/* In on_close: its error, for people. NULL: the connection was simply closed. */
const char *conn_why(const struct conn *conn, int error);

/* Closes the connection; on_close follows after this call. May be called more than once: the first error counts. With
 * error 0, first flushes as much of `out` as the socket takes now. */
void conn_close(struct conn *conn, int error);

#endif
