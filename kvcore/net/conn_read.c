/* Input of a connection: from the socket to whole messages (conn.h tells where the bytes lie meanwhile).
 *
 * Between two reads one of these is true: `in` is empty; or `in` begins with an incomplete message (scan.need >
 * in.len); or the connection is paused and `in` may hold anything.
 *
 * With TLS the socket is read into the hub's wire buffer, and the link decrypts to where the socket would have been
 * read to. Nothing stays in the link but the beginning of a record: what a paused connection cannot handle goes to
 * `in`.
 */
#include "kvcore/net/conn_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"

#include <stdlib.h>
#include <sys/mman.h>

enum {
    COPY_BACK_BYTES_MAX = 16384, /* the longest beginning of a message that is copied back to the shared buffer */
    INPUT_STEP_BYTES = 256,
    REPORT_PERIOD_MS = 200,
    CLAIM_BYTES_MAX = 2 << 20, /* a mount's longest read or write, with its envelope */
    /* A larger buffer is mapped, so that it grows without a copy. realloc would copy a message about three times. */
    MALLOC_BYTES_MAX = 8 << 20,
};

static_assert(COPY_BACK_BYTES_MAX < CONN_READ_BYTES, "there is room for news behind what was copied back");

static void input_resize(struct conn *conn, char *data, size_t capacity)
{
    conn->hub->input_bytes += capacity - conn->in.capacity;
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
    conn->in.len = 0;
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

/* KV_BUSY: past the hub's limit; -ENOMEM. After an error `in` is untouched. */
static int input_reserve(struct conn *conn, size_t capacity)
{
    if (capacity <= conn->in.capacity)
        return 0;
    capacity = (capacity + INPUT_STEP_BYTES - 1) & ~(size_t)(INPUT_STEP_BYTES - 1);
    if (capacity - conn->in.capacity > conn->hub->input_bytes_max ||
        conn->hub->input_bytes > conn->hub->input_bytes_max - (capacity - conn->in.capacity))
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

static bool reads_in_place(const struct conn *conn) { return conn->in.len > COPY_BACK_BYTES_MAX; }

/* Capacity of `in` for the next read of an incomplete message. It has room for at least one normal read, since a long
 * listing announces only its next entry. If the message claims a moderate length and memory is plentiful, the whole
 * length is reserved: a write of 1 MiB then takes two or three reads, and is not copied again as the buffer grows.
 * Otherwise the capacity doubles when little room is left, so that a peer makes us reserve at most twice what it has
 * sent. */
static size_t room_for_rest(const struct conn *conn)
{
    const struct conn_hub *hub = conn->hub;
    uint64_t claimed = conn->scan.need, doubled = 2 * conn->in.len;
    if (claimed <= conn->in.capacity)
        return conn->in.capacity;
    if (claimed < conn->in.len + CONN_READ_BYTES)
        claimed = conn->in.len + CONN_READ_BYTES;
    bool believed = claimed <= CLAIM_BYTES_MAX && hub->input_bytes + claimed <= hub->input_bytes_max / 2;
    if (!believed && conn->in.capacity - conn->in.len >= conn->in.len / 2)
        return conn->in.capacity;
    return believed || claimed < doubled ? claimed : doubled;
}

/* Keeps the bytes of `data` behind the first `taken`, which have been handled, in `in`. `data` is either `in` itself,
 * or the shared buffer with a copy of `in` at its front. */
static int keep_rest(struct conn *conn, const char *data, size_t len, size_t taken)
{
    int rc = 0;
    if (taken == len) {
        conn_input_release(conn);
        return 0;
    }
    if (data == conn->in.data) {
        if (taken > 0)
            buf_consume(&conn->in, taken);
    } else {
        conn->in.len = 0;
        rc = input_append(conn, data + taken, len - taken);
    }
    if (rc == 0 && reads_in_place(conn) && !conn->paused) {
        CHECK(conn->scan.need > conn->in.len);
        rc = input_reserve(conn, room_for_rest(conn));
    }
    return rc;
}

/* Decodes the message at the start of data. Returns its length, 0 if it is incomplete, or an error that ends the
 * connection. */
static int64_t decode_one(struct conn *conn, struct decoder *decoder, const char *data, size_t len,
                          struct message *ret_message)
{
    int rc = frame_scan(&conn->scan, data, len);
    if (rc <= 0)
        return rc;
    size_t frame_bytes = conn->scan.at;
    conn->scan = (struct frame_scan){0};
    rc = message_decode(decoder, bytes_make(data, frame_bytes), ret_message);
    return rc < 0 ? rc : (int64_t)frame_bytes;
}

static bool goes_on(const struct conn *conn) { return !conn->closing && !conn->paused; }

static void handle(struct conn *conn, const struct message *message)
{
    conn->handler->on_message(conn, message);
    if (conn_output_bytes(conn) > CONN_OUTPUT_PAUSE_BYTES)
        conn_flush(conn); /* pauses the connection if the socket does not take the answers */
}

/* Handles the whole messages in data. Returns their length; *ret_error is 0, or the error that ends the connection. */
static size_t handle_singly(struct conn *conn, const char *data, size_t len, int *ret_error)
{
    struct message message;
    size_t taken = 0;
    while (taken < len && goes_on(conn)) {
        int64_t rc = decode_one(conn, conn->hub->decoder, data + taken, len - taken, &message);
        if (rc <= 0) {
            *ret_error = (int)rc;
            break;
        }
        taken += (size_t)rc;
        handle(conn, &message);
    }
    return taken;
}

/* The same for a handler with on_ahead. The ring holds the messages that are decoded but not handled yet. */
static size_t handle_ahead(struct conn *conn, const char *data, size_t len, int *ret_error)
{
    struct conn_ahead *ring = conn->hub->ahead;
    size_t taken = 0, seen = 0;
    unsigned first = 0, count = 0;
    int64_t rc = 1;
    while (goes_on(conn)) {
        while (count < CONN_AHEAD && rc > 0 && seen < len) {
            struct conn_ahead *next = &ring[(first + count) % CONN_AHEAD];
            rc = decode_one(conn, next->decoder, data + seen, len - seen, &next->message);
            if (rc <= 0)
                break;
            next->frame_bytes = (size_t)rc;
            seen += (size_t)rc;
            count++;
        }
        if (count == 0)
            break;
        for (unsigned i = count - 1; i > 0; i--)
            conn->handler->on_ahead(conn, &ring[(first + i) % CONN_AHEAD].message, i);
        taken += ring[first].frame_bytes;
        handle(conn, &ring[first].message);
        first = (first + 1) % CONN_AHEAD;
        count--;
    }
    if (count > 0) /* the messages in the ring are decoded again when the connection resumes */
        conn->scan = (struct frame_scan){0};
    else
        *ret_error = rc < 0 ? (int)rc : 0;
    return taken;
}

/* Frees the memory that a huge message took in the decoders. */
static void trim(struct conn *conn)
{
    decoder_trim(conn->hub->decoder);
    for (int i = 0; conn->handler->on_ahead && i < CONN_AHEAD; i++)
        decoder_trim(conn->hub->ahead[i].decoder);
}

/* Handles the whole messages in data, then sends the answers. Returns the length of the handled messages. */
static size_t handle_batch(struct conn *conn, const char *data, size_t len)
{
    int error = 0;
    conn->in_batch = true;
    conn_reuse_buffer(conn);
    size_t taken =
        conn->handler->on_ahead ? handle_ahead(conn, data, len, &error) : handle_singly(conn, data, len, &error);
    conn->in_batch = false;
    if (taken > 0 && conn->handler->on_batch_end)
        conn->handler->on_batch_end(conn);
    conn_flush(conn);
    trim(conn);
    if (error < 0)
        conn_close(conn, error);
    return taken;
}

void conn_handle(struct conn *conn, const struct message *message)
{
    conn->handler->on_message(conn, message);
    if (conn->handler->on_batch_end)
        conn->handler->on_batch_end(conn);
    conn_flush_soon(conn);
}

static void report_arrival(struct conn *conn)
{
    uint64_t now_ms = uv_now(conn->hub->loop);
    if (now_ms - conn->reported_ms < REPORT_PERIOD_MS)
        return;
    conn->reported_ms = now_ms;
    conn_notify_if_idle(conn, &(struct kv_request){.op = KV_OP_PING});
}

static void take(struct conn *conn, const char *data, size_t len)
{
    if (conn->handler->on_bytes) {
        conn->handler->on_bytes(conn, bytes_make(data, len));
        conn_input_release(conn);
        return;
    }
    size_t taken = handle_batch(conn, data, len);
    if (conn->closing)
        return;
    bool is_too_long = conn->message_bytes_max && !conn->paused && conn->scan.need > conn->message_bytes_max;
    int rc = is_too_long ? -E2BIG : keep_rest(conn, data, len, taken);
    if (rc < 0)
        conn_close(conn, rc);
    else if (conn->reports_arrival && reads_in_place(conn) && !conn->paused)
        report_arrival(conn);
}

/* Where the next bytes of plaintext go. */
static uv_buf_t room_begin(struct conn *conn)
{
    struct buf *in = &conn->in;
    if (reads_in_place(conn))
        return uv_buf_init(in->data + in->len, (unsigned)(in->capacity - in->len));
    if (in->len)
        memcpy(conn->hub->read_buffer, in->data, in->len);
    return uv_buf_init(conn->hub->read_buffer + in->len, (unsigned)(CONN_READ_BYTES - in->len));
}

/* `count` bytes have been put there. */
static void room_end(struct conn *conn, size_t count)
{
    if (reads_in_place(conn)) {
        conn->in.len += count;
        take(conn, conn->in.data, conn->in.len);
    } else {
        take(conn, conn->hub->read_buffer, conn->in.len + count);
    }
}

/* --- TLS --- */

/* Decrypts until the room is full. Returns the number of bytes; *ret_status is the result of the last read. */
static size_t decrypt(struct tls_link *link, uv_buf_t room, int *ret_status)
{
    size_t count = 0;
    CHECK(room.len > 0);
    while (count < room.len && (*ret_status = link->ops->read(link, room.base + count, room.len - count)) > 0)
        count += (size_t)*ret_status;
    return count;
}

static void take_encrypted(struct conn *conn, struct bytes wire)
{
    struct tls_link *link = conn->link;
    bool was_established = link->established;
    int status = 1;
    link->received = wire;
    while (status > 0 && goes_on(conn)) {
        size_t count = decrypt(link, room_begin(conn), &status);
        if (link->established && conn->trusts_handshake)
            conn->message_bytes_max = 0;
        if (count)
            room_end(conn, count);
    }
    while (status > 0 && !conn->closing) {
        size_t count = decrypt(link, uv_buf_init(conn->hub->read_buffer, CONN_READ_BYTES), &status);
        int rc = count ? input_append(conn, conn->hub->read_buffer, count) : 0;
        status = rc < 0 ? rc : status;
    }
    link->received = (struct bytes){0};
    conn->is_closed_by_peer |= status == -EPIPE && !conn->closing;
    if (status == -EPIPE && conn->paused)
        conn->has_ended = true;
    else if (status < 0)
        conn_close(conn, status == -EPIPE ? 0 : status);
    else if (!conn->closing)
        conn_tls_answer(conn, link->established && !was_established);
}

/* OpenSSL takes any MessagePack for a sign that there is no TLS here. Silence might be a server that is full. */
static void say_no_tls(struct conn *conn)
{
    struct buf answer = {0};
    if (encode_reply(&answer, 0, &(struct kv_reply){.error = KV_TLS}) == 0)
        uv_try_write(&conn->stream, &(uv_buf_t){answer.data, answer.len}, 1);
    buf_close(&answer);
}

/* The client's first bytes are in the wire buffer. */
static void take_first(struct conn *conn, struct bytes first)
{
    int rc = 0;
    conn->sniffs = false;
    if (first.data[0] != TLS_FIRST_BYTE) {
        memcpy(room_begin(conn).base, first.data, first.len);
        room_end(conn, first.len);
    } else if (!conn->offered) {
        say_no_tls(conn);
        rc = KV_TLS;
    } else if ((rc = conn->offered->link_new(conn->offered, NULL, &conn->link)) == 0) {
        take_encrypted(conn, first);
    }
    if (rc < 0)
        conn_close(conn, rc);
}

/* --- the socket --- */

static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *ret_buf)
{
    (void)suggested;
    struct conn *conn = handle->data;
    *ret_buf = conn->link || conn->sniffs ? uv_buf_init(conn->hub->wire_buffer, CONN_READ_BYTES) : room_begin(conn);
    if (conn->message_bytes_max && ret_buf->len > conn->message_bytes_max)
        ret_buf->len = conn->message_bytes_max;
}

static void on_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *buf)
{
    struct conn *conn = stream->data;
    if (count == 0) /* EAGAIN */
        return;
    if (count < 0) {
        conn->is_closed_by_peer = count == UV_EOF;
        conn_close(conn, count == UV_EOF ? 0 : (int)count);
        return;
    }
    conn->hub->reads++;
    conn->hub->bytes_in += (uint64_t)count;
    conn->bytes_in += (uint64_t)count;
    liveness_report((size_t)count); /* libuv reads up to 32 times before the loop continues */
    if (conn->link)
        take_encrypted(conn, bytes_make(buf->base, (size_t)count));
    else if (conn->sniffs)
        take_first(conn, bytes_make(buf->base, (size_t)count));
    else
        room_end(conn, (size_t)count);
}

int conn_read_start(struct conn *conn)
{
    if (conn->reading || conn->paused || conn->closing)
        return 0;
    int rc = uv_read_start(&conn->stream, on_alloc, on_read);
    conn->reading = rc == 0;
    return rc;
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
    if (conn->in.len)
        take(conn, conn->in.data, conn->in.len);
    int rc = conn_read_start(conn);
    if (rc < 0 || (conn->has_ended && !conn->paused))
        conn_close(conn, rc);
}
