/* Connection input: reads the socket and splits the stream into messages. conn.h describes the buffers.
 *
 * Invariant between reads: `in` is empty; or `in` starts with a partial message (scan.need > in.len); or the connection
 * is paused and `in` may hold anything.
 *
 * With TLS, the socket is read into the group's wire buffer and decrypted to where plaintext would have been read. The
 * TLS link retains at most a partial record: data that a paused connection cannot handle is stored in `in`.
 */
#include "kvcore/net/conn_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"

#include <stdlib.h>
#include <sys/mman.h>

enum {
    COPY_BACK_BYTES_MAX = 16384, /* longest partial message that is copied back to the shared buffer */
    INPUT_STEP_BYTES = 256,
    CLIENT_HELLO_BYTES_MAX = 16384,
    PING_PERIOD_MS = 200,
    PREALLOC_BYTES_MAX = 2 << 20, /* a mount's longest read or write, with its envelope */
    /* A larger buffer uses mmap, so that it grows without copying. realloc would copy a message about three times. */
    MALLOC_BYTES_MAX = 8 << 20,
};

static_assert(COPY_BACK_BYTES_MAX < CONN_READ_BYTES, "a read fits after the bytes that were copied back");

static void input_resize(struct conn *conn, char *data, size_t capacity)
{
    conn->group->input_bytes += capacity - conn->in.capacity;
    conn->in.data = data;
    conn->in.capacity = capacity;
}

void conn_input_release(struct conn *conn)
{
    liveness_discard(conn->in.data, conn->in.len);
    if (conn->in.capacity > MALLOC_BYTES_MAX)
        munmap(conn->in.data, conn->in.capacity);
    else
        free(conn->in.data);
    input_resize(conn, NULL, 0);
    conn->in.len = conn->in_handled_bytes = 0;
}

/* Like realloc for the data of `in`. */
static char *input_grow(const struct buf *in, size_t capacity)
{
    if (capacity <= MALLOC_BYTES_MAX)
        return realloc(in->data, capacity);
    bool is_mapped = in->capacity > MALLOC_BYTES_MAX;
    char *data = is_mapped ? mremap(in->data, in->capacity, capacity, MREMAP_MAYMOVE)
                           : mmap(NULL, capacity, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (data == MAP_FAILED)
        return NULL;
    if (!is_mapped) {
        liveness_copy(data, in->data, in->len);
        free(in->data);
    }
    return data;
}

/* Returns KV_BUSY if the group's limit would be exceeded, or -ENOMEM. After an error `in` is unchanged. */
static int input_reserve(struct conn *conn, size_t capacity)
{
    if (capacity <= conn->in.capacity)
        return 0;
    capacity = (capacity + INPUT_STEP_BYTES - 1) & ~(size_t)(INPUT_STEP_BYTES - 1);
    if (capacity - conn->in.capacity > conn->group->input_bytes_max ||
        conn->group->input_bytes > conn->group->input_bytes_max - (capacity - conn->in.capacity))
        return KV_BUSY;
    char *data = input_grow(&conn->in, capacity);
    if (!data)
        return -ENOMEM;
    input_resize(conn, data, capacity);
    return 0;
}

static int input_append(struct conn *conn, const char *data, size_t len)
{
    int rc = input_reserve(conn, conn->in.len + len);
    if (rc < 0)
        return rc;
    memcpy(conn->in.data + conn->in.len, data, len);
    conn->in.len += len;
    return 0;
}

/* Stores input that was read while the connection is paused. */
static int backlog_append(struct conn *conn, const char *data, size_t len)
{
    return conn->in.len - conn->in_handled_bytes + len > CONN_BACKLOG_BYTES_MAX ? -ENOBUFS
                                                                                : input_append(conn, data, len);
}

static bool reads_in_place(const struct conn *conn) { return conn->in.len > COPY_BACK_BYTES_MAX; }

/* Returns the capacity that `in` needs for the next read of a partial message. It allows at least one normal read,
 * because a long listing declares only the size of its next entry.
 *
 * If the declared length is moderate and memory is plentiful, the whole length is reserved: a write of 1 MiB then takes
 * two or three reads and is not copied as the buffer grows. Otherwise the capacity doubles when the buffer is nearly
 * full, so a peer can force an allocation of at most twice the bytes that it has sent.
 */
static size_t next_capacity(const struct conn *conn)
{
    const struct conn_group *group = conn->group;
    uint64_t declared = conn->scan.need, doubled = 2 * conn->in.len;
    if (declared <= conn->in.capacity)
        return conn->in.capacity;
    if (declared < conn->in.len + CONN_READ_BYTES)
        declared = conn->in.len + CONN_READ_BYTES;
    bool preallocate = declared <= PREALLOC_BYTES_MAX && group->input_bytes + declared <= group->input_bytes_max / 2;
    if (!preallocate && conn->in.capacity - conn->in.len >= conn->in.len / 2)
        return conn->in.capacity;
    return preallocate || declared < doubled ? declared : doubled;
}

/* Saves the bytes of `data` after the first `consumed` in `in`. `data` is either `in` itself, or the shared buffer with
 * a copy of `in` at its front. */
static int save_remainder(struct conn *conn, const char *data, size_t len, size_t consumed)
{
    int rc = 0;
    if (consumed == len) {
        conn_input_release(conn);
        return 0;
    }
    if (data == conn->in.data) {
        /* moving a long backlog at every pause would take quadratic time */
        conn->in_handled_bytes = conn_is_redis(conn) && conn->paused && consumed < len / 2 ? consumed : 0;
        if (consumed > conn->in_handled_bytes)
            buf_consume(&conn->in, consumed);
    } else {
        conn->in.len = 0;
        rc = input_append(conn, data + consumed, len - consumed);
    }
    if (rc == 0 && reads_in_place(conn) && !conn->paused) {
        CHECK(conn->scan.need > conn->in.len);
        rc = input_reserve(conn, next_capacity(conn));
    }
    return rc;
}

/* Decodes the message at the start of data. Returns its length, 0 if it is incomplete, or an error that ends the
 * connection. The decoder's earlier messages stay valid until it is trimmed. */
static int64_t decode_one(struct conn *conn, struct decoder *decoder, const char *data, size_t len,
                          struct message *ret_message)
{
    size_t frame_bytes = conn->scan.at ? 0 : message_decode_direct(bytes_make(data, len), ret_message);
    if (frame_bytes)
        return (int64_t)frame_bytes;
    int rc = frame_scan(&conn->scan, data, len);
    if (rc <= 0)
        return rc;
    frame_bytes = conn->scan.at;
    conn->scan = (struct frame_scan){0};
    rc = message_decode_more(decoder, bytes_make(data, frame_bytes), ret_message);
    return rc < 0 ? rc : (int64_t)frame_bytes;
}

void conn_limit_output(struct conn *conn)
{
    if (conn_has_excess_output(conn))
        conn_flush(conn);
}

static void handle(struct conn *conn, const struct message *message)
{
    conn->handler->on_message(conn, message);
    conn_limit_output(conn);
}

/* Handles the complete messages in `data` and returns their total length. Sets *ret_error if the connection must be
 * closed. */
static size_t handle_singly(struct conn *conn, const char *data, size_t len, int *ret_error)
{
    struct message message;
    size_t consumed = 0;
    while (consumed < len && conn_is_active(conn)) {
        int64_t rc = decode_one(conn, conn->group->decoder, data + consumed, len - consumed, &message);
        if (rc > 0) {
            consumed += (size_t)rc;
            handle(conn, &message);
        }
        decoder_trim(conn->group->decoder);
        if (rc <= 0) {
            *ret_error = (int)rc;
            break;
        }
    }
    return consumed;
}

/* Like handle_singly, for a handler with on_lookahead. */
static size_t handle_with_lookahead(struct conn *conn, const char *data, size_t len, int *ret_error)
{
    struct conn_lookahead *ahead = conn->group->lookahead;
    size_t consumed = 0;
    int64_t rc = 1;
    while (rc > 0 && consumed < len && conn_is_active(conn)) {
        size_t count = 0, handled = 0;
        for (size_t seen = consumed; count < CONN_LOOKAHEAD && seen < len; seen += (size_t)rc) {
            rc = decode_one(conn, ahead->decoder, data + seen, len - seen, &ahead->messages[count]);
            if (rc <= 0)
                break;
            ahead->frame_bytes[count++] = (size_t)rc;
        }
        if (count > 1)
            conn->handler->on_lookahead(conn, ahead->messages, count);
        for (; handled < count && conn_is_active(conn); handled++) {
            consumed += ahead->frame_bytes[handled];
            handle(conn, &ahead->messages[handled]);
        }
        decoder_trim(ahead->decoder);
        if (handled < count) { /* the rest is decoded again when the connection resumes */
            conn->scan = (struct frame_scan){0};
            return consumed;
        }
    }
    *ret_error = rc < 0 ? (int)rc : 0;
    return consumed;
}

/* Closes the connection after sending the replies to the messages that preceded the error. */
static void fail_input(struct conn *conn, int error)
{
    conn_flush(conn);
    conn_close(conn, error);
}

/* Like handle_singly, for a Redis client. */
static size_t handle_with_reader(struct conn *conn, const char *data, size_t len)
{
    size_t handled = conn->in_handled_bytes;
    conn->scan.need = 0;
    return handled + conn->reader->on_input(conn->reader, bytes_make(data + handled, len - handled));
}

/* Handles the complete messages in `data`, then flushes the replies. Returns the number of bytes consumed. */
static size_t handle_batch(struct conn *conn, const char *data, size_t len)
{
    int error = 0;
    conn->in_batch = true;
    conn_reuse_buffer(conn);
    size_t consumed = conn_is_redis(conn)           ? handle_with_reader(conn, data, len)
                      : conn->handler->on_lookahead ? handle_with_lookahead(conn, data, len, &error)
                                                    : handle_singly(conn, data, len, &error);
    conn->in_batch = false;
    if ((consumed > 0 || conn_is_redis(conn)) && conn->handler->on_batch_end)
        conn->handler->on_batch_end(conn);
    conn_flush_batch(conn);
    if (error < 0)
        fail_input(conn, error);
    return consumed;
}

void conn_handle(struct conn *conn, const struct message *message)
{
    conn->handler->on_message(conn, message);
    if (conn->handler->on_batch_end)
        conn->handler->on_batch_end(conn);
    conn_flush_soon(conn);
}

static void send_progress_ping(struct conn *conn)
{
    uint64_t now_ms = uv_now(conn->group->loop);
    if (now_ms - conn->last_ping_ms < PING_PERIOD_MS)
        return;
    conn->last_ping_ms = now_ms;
    conn_notify_if_idle(conn, &(struct kv_request){.op = KV_OP_PING});
}

/* A MessagePack-RPC message starts with an array, whose first byte is not ASCII. */
static enum conn_protocol detect_protocol(char first)
{
    return (first >= ' ' && first <= '~') || first == '\r' || first == '\n' || first == '\t' ? CONN_REDIS : CONN_NATIVE;
}

static void process_input(struct conn *conn, const char *data, size_t len)
{
    if (conn->protocol == CONN_UNDECIDED)
        conn->protocol = detect_protocol(data[0]);
    if (conn->handler->on_bytes) {
        conn->handler->on_bytes(conn, bytes_make(data, len));
        conn_input_release(conn);
        return;
    }
    size_t consumed = handle_batch(conn, data, len);
    if (conn->closing)
        return;
    bool is_too_long = conn->message_bytes_max && !conn->paused && conn->scan.need > conn->message_bytes_max;
    int rc = is_too_long ? -E2BIG : save_remainder(conn, data, len, consumed);
    if (rc < 0)
        fail_input(conn, rc);
    else if (conn->pings_while_receiving && reads_in_place(conn) && !conn->paused)
        send_progress_ping(conn);
}

/* Returns the buffer for the next bytes of plaintext. */
static uv_buf_t input_begin(struct conn *conn)
{
    struct buf *in = &conn->in;
    if (reads_in_place(conn))
        return uv_buf_init(in->data + in->len, (unsigned)(in->capacity - in->len));
    if (in->len)
        memcpy(conn->group->read_buffer, in->data, in->len);
    return uv_buf_init(conn->group->read_buffer + in->len, (unsigned)(CONN_READ_BYTES - in->len));
}

/* Processes `count` bytes that were stored in the buffer from input_begin. */
static void input_end(struct conn *conn, size_t count)
{
    if (reads_in_place(conn)) {
        conn->in.len += count;
        process_input(conn, conn->in.data, conn->in.len);
    } else {
        process_input(conn, conn->group->read_buffer, conn->in.len + count);
    }
}

/* Handles the input in `in`. A reader also runs without input, because it may have postponed work. */
static void process_stored(struct conn *conn)
{
    if (conn->in.len || conn_is_redis(conn))
        process_input(conn, conn->in.len ? conn->in.data : "", conn->in.len);
}

/* Handles the end of the peer's input. */
static void process_eof(struct conn *conn)
{
    conn->is_closed_by_peer = conn->has_eof = true;
    conn_read_stop(conn);
    if (conn->paused && !conn->closes_at_eof)
        return;
    if (conn_is_redis(conn) && !conn->closes_at_eof)
        process_stored(conn);
    else
        conn_close(conn, 0);
}

/* --- TLS --- */

/* Decrypts until `target` is full. Returns the number of bytes; *ret_status is the result of the last read. */
static size_t decrypt(struct tls_link *link, uv_buf_t target, int *ret_status)
{
    size_t count = 0;
    CHECK(target.len > 0);
    while (count < target.len && (*ret_status = link->ops->read(link, target.base + count, target.len - count)) > 0)
        count += (size_t)*ret_status;
    return count;
}

static void process_encrypted(struct conn *conn, struct bytes wire)
{
    struct tls_link *link = conn->link;
    bool was_established = link->established;
    int status = 1;
    link->received = wire;
    while (status > 0 && conn_is_active(conn)) {
        size_t count = decrypt(link, input_begin(conn), &status);
        if (link->established && conn->tls_lifts_limit)
            conn->message_bytes_max = 0;
        if (count)
            input_end(conn, count);
    }
    while (status > 0 && !conn->closing) {
        size_t count = decrypt(link, uv_buf_init(conn->group->read_buffer, CONN_READ_BYTES), &status);
        int rc = count ? backlog_append(conn, conn->group->read_buffer, count) : 0;
        status = rc < 0 ? rc : status;
    }
    link->received = (struct bytes){0};
    if (conn->closing)
        return;
    if (status == -EPIPE)
        process_eof(conn);
    else if (status < 0)
        conn_close(conn, status);
    else
        conn_tls_after_read(conn, link->established && !was_established);
}

/* Sends an error reply, from which the client's OpenSSL concludes that this server has no TLS. Closing without a reply
 * would look like a server at its connection limit. */
static void reject_tls(struct conn *conn)
{
    struct buf reply = {0};
    if (encode_reply(&reply, 0, &(struct kv_reply){.error = KV_TLS}) == 0)
        uv_try_write(&conn->stream, &(uv_buf_t){reply.data, reply.len}, 1);
    buf_close(&reply);
}

static void start_handshake(struct conn *conn, struct bytes first)
{
    int rc = conn->server_tls->link_new(conn->server_tls, NULL, &conn->link);
    if (rc < 0) {
        conn_close(conn, rc);
        return;
    }
    if (conn->waives_certificate)
        conn->link->ops->waive_certificate(conn->link);
    process_encrypted(conn, first);
}

/* Also takes the further parts of a ClientHello that has been queued. */
static void queue_handshake(struct conn *conn, struct bytes input)
{
    struct conn_group *group = conn->group;
    bool is_queued = conn->client_hello.len;
    int rc = conn->client_hello.len + input.len > CLIENT_HELLO_BYTES_MAX
                 ? -E2BIG
                 : buf_append(&conn->client_hello, input.data, input.len);
    if (rc < 0)
        conn_close(conn, rc);
    else if (!is_queued && conn->handshake == HANDSHAKE_URGENT)
        LIST_INSERT_HEAD(&group->urgent_handshakes, conn, handshake_link);
    else if (!is_queued)
        LIST_INSERT_HEAD(&group->handshakes, conn, handshake_link);
    conn_group_wake(group);
}

static struct conn *next_handshake(const struct conn_group *group)
{
    return LIST_EMPTY(&group->urgent_handshakes) ? LIST_FIRST(&group->handshakes)
                                                 : LIST_FIRST(&group->urgent_handshakes);
}

static struct conn *oldest_handshake(struct conn *conn)
{
    while (conn && LIST_NEXT(conn, handshake_link))
        conn = LIST_NEXT(conn, handshake_link);
    return conn;
}

/* Accepts NULL. */
static void run_handshake(struct conn *conn)
{
    if (!conn)
        return;
    struct buf input = conn->client_hello;
    conn->client_hello = (struct buf){0};
    LIST_REMOVE(conn, handshake_link);
    start_handshake(conn, buf_bytes(&input));
    buf_close(&input);
}

bool conn_run_handshakes(struct conn_group *group)
{
    if (!next_handshake(group))
        return false;
    uint64_t start_ns = uv_hrtime();
    run_handshake(oldest_handshake(LIST_FIRST(&group->urgent_handshakes)));
    run_handshake(oldest_handshake(LIST_FIRST(&group->handshakes)));
    do
        run_handshake(next_handshake(group));
    while (next_handshake(group) && uv_hrtime() - start_ns < group->handshake_ns_max);
    return next_handshake(group);
}

/* Detects TLS from the client's first bytes, which are in the wire buffer. */
static void process_first_bytes(struct conn *conn, struct bytes first)
{
    conn->detecting_tls = false;
    if (first.data[0] != TLS_FIRST_BYTE) {
        memcpy(input_begin(conn).base, first.data, first.len);
        input_end(conn, first.len);
    } else if (!conn->server_tls) {
        reject_tls(conn);
        conn_close(conn, KV_TLS);
    } else if (conn->handshake == HANDSHAKE_AT_ONCE) {
        start_handshake(conn, first);
    } else {
        queue_handshake(conn, first);
    }
}

/* --- the socket --- */

static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *ret_buf)
{
    (void)suggested;
    struct conn *conn = handle->data;
    *ret_buf = conn->link || conn->client_hello.len || conn->detecting_tls || conn->paused
                   ? uv_buf_init(conn->group->wire_buffer, CONN_READ_BYTES)
                   : input_begin(conn);
    if (conn->message_bytes_max && ret_buf->len > conn->message_bytes_max)
        ret_buf->len = conn->message_bytes_max;
}

static void process_backlog(struct conn *conn, struct bytes input)
{
    int rc = backlog_append(conn, input.data, input.len);
    if (rc < 0)
        conn_close(conn, rc);
}

static void on_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *buf)
{
    struct conn *conn = stream->data;
    if (count == 0) /* EAGAIN */
        return;
    if (count < 0) {
        if (count == UV_EOF)
            process_eof(conn);
        else
            conn_close(conn, (int)count);
        return;
    }
    conn->group->reads++;
    conn->group->bytes_in += (uint64_t)count;
    conn->bytes_in += (uint64_t)count;
    liveness_report((size_t)count); /* libuv reads up to 32 times before the loop continues */
    if (conn->link)
        process_encrypted(conn, bytes_make(buf->base, (size_t)count));
    else if (conn->client_hello.len)
        queue_handshake(conn, bytes_make(buf->base, (size_t)count));
    else if (conn->detecting_tls)
        process_first_bytes(conn, bytes_make(buf->base, (size_t)count));
    else if (conn->paused)
        process_backlog(conn, bytes_make(buf->base, (size_t)count));
    else
        input_end(conn, (size_t)count);
    if ((conn->closes_at_eof || conn->paused) && !conn_wants_backlog(conn))
        conn_read_stop(conn);
}

static int start_reading(struct conn *conn)
{
    if (conn->reading || conn->closing || conn->has_eof)
        return 0;
    int rc = uv_read_start(&conn->stream, on_alloc, on_read);
    conn->reading = rc == 0;
    return rc;
}

int conn_read_start(struct conn *conn) { return conn->paused ? 0 : start_reading(conn); }

void conn_read_backlog(struct conn *conn)
{
    int rc = start_reading(conn);
    if (rc < 0)
        conn_close(conn, rc);
}

void conn_read_stop(struct conn *conn)
{
    if (conn->reading)
        uv_read_stop(&conn->stream);
    conn->reading = false;
}

void conn_resume(struct conn *conn)
{
    conn->paused = false;
    process_stored(conn);
    int rc = conn_read_start(conn);
    if (rc < 0 || (conn->has_eof && !conn->paused && !conn_is_redis(conn)))
        conn_close(conn, rc);
}
