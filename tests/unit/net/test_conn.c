/* Tests connections. One end is a struct conn. The other is a raw socket, so that the test controls which bytes arrive
 * and when.
 */
#include "kvcore/base/error.h"
#include "kvcore/net/conn.h"
#include "tests/support/message_random.h"

#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

/* The connection under test, and a record of its callbacks. */
struct fixture {
    struct conn conn;
    struct conn_group group;
    uv_loop_t loop;
    int peer; /* the raw socket at the other end */
    unsigned messages, batches, closes;
    uint32_t lookahead_ids[CONN_LOOKAHEAD]; /* ids of the messages last passed to on_lookahead */
    size_t lookahead_count, lookahead_handled;
    int error;
    size_t reply_bytes;   /* the size of the value in a reply to get */
    unsigned close_at;    /* the message number at which to call conn_close */
    int close_error;      /* the error to pass to conn_close */
    uint64_t value_bytes; /* the total over all set requests */
    uint64_t value_hash;
    uint64_t queued_max; /* the largest output queue after any message, in bytes */
    char *reply_data;
};

/* Hashes a value. A long value is only sampled. */
static uint64_t hash(uint64_t seed, struct bytes bytes)
{
    for (size_t i = 0; i < bytes.len; i += 1 + bytes.len / 1000000)
        seed = (seed ^ (unsigned char)bytes.data[i]) * 1099511628211ull;
    return seed;
}

static uint64_t queued_bytes(const struct conn *conn)
{
    return conn->out.len + uv_stream_get_write_queue_size(&conn->stream);
}

static void send_reply(struct fixture *f, const struct message *message)
{
    struct kv_reply reply = {.kind = KV_REPLY_UINT, .uint = f->messages};
    struct bytes piece = {f->reply_data, f->reply_bytes};
    if (message->request.op == KV_OP_GET)
        reply = (struct kv_reply){.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = piece.len};
    assert_int_equal(encode_reply(&f->conn.out, message->id, &reply), 0);
}

static void on_message(struct conn *conn, const struct message *message)
{
    struct fixture *f = conn->owner;
    assert_int_equal(f->closes, 0);
    assert_int_equal(message->error, 0);
    if (f->lookahead_handled < f->lookahead_count)
        assert_int_equal(message->id, f->lookahead_ids[f->lookahead_handled++]);
    f->messages++;
    if (message->request.op == KV_OP_SET) {
        f->value_bytes += message->request.value.len;
        f->value_hash = hash(f->value_hash, message->request.value);
    }
    send_reply(f, message);
    if (f->queued_max < queued_bytes(conn))
        f->queued_max = queued_bytes(conn);
    if (f->messages == f->close_at)
        conn_close(conn, f->close_error);
}

static void on_batch_end(struct conn *conn) { ((struct fixture *)conn->owner)->batches++; }

static void on_close(struct conn *conn, int error)
{
    struct fixture *f = conn->owner;
    f->closes++;
    f->error = error;
}

/* Records the messages that will be handled next. on_message checks that their ids then match. */
static void on_lookahead(struct conn *conn, const struct message *messages, size_t count)
{
    struct fixture *f = conn->owner;
    assert_int_equal(f->closes, 0);
    assert_in_range(count, 2, CONN_LOOKAHEAD);
    for (size_t i = 0; i < count; i++)
        f->lookahead_ids[i] = messages[i].id;
    f->lookahead_count = count;
    f->lookahead_handled = 0;
}

/* All tests run twice: without and with on_lookahead. */
static struct conn_handler handler = {.on_message = on_message, .on_batch_end = on_batch_end, .on_close = on_close};

static void run_loop(struct fixture *f)
{
    for (int i = 0; i < 8; i++)
        uv_run(&f->loop, UV_RUN_NOWAIT);
}

static void fixture_open_pair(struct fixture *f, const int pair[2])
{
    memset(f, 0, sizeof *f);
    f->reply_bytes = 10;
    f->reply_data = calloc(1, 2 << 20);
    assert_non_null(f->reply_data);
    f->peer = pair[1];
    assert_int_equal(uv_loop_init(&f->loop), 0);
    assert_int_equal(conn_group_init(&f->group, &f->loop), 0);
    assert_int_equal(conn_init(&f->conn, &f->group, true, &handler, f), 0);
    assert_int_equal(uv_pipe_open(&f->conn.pipe, pair[0]), 0);
    assert_int_equal(conn_start(&f->conn), 0);
}

static void fixture_open(struct fixture *f)
{
    int pair[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    fixture_open_pair(f, pair);
}

static void fixture_open_tcp(struct fixture *f)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0), peer = socket(AF_INET, SOCK_STREAM, 0);
    assert_true(bind(listener, (struct sockaddr *)&address, length) == 0 && listen(listener, 1) == 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&address, &length), 0);
    assert_int_equal(connect(peer, (struct sockaddr *)&address, length), 0);

    fixture_open_pair(f, (int[]){accept(listener, NULL, NULL), peer});
    close(listener);
}

static void fixture_close(struct fixture *f)
{
    conn_close(&f->conn, -ECANCELED);
    run_loop(f);
    assert_int_equal(f->closes, 1);
    assert_int_equal(f->group.input_bytes, 0);
    conn_group_close(&f->group);
    run_loop(f);
    assert_int_equal(uv_loop_close(&f->loop), 0);
    close(f->peer);
    free(f->reply_data);
}

/* Sends all the data, running the loop to drain the socket. Stops early if the connection closes. */
static void peer_send(struct fixture *f, const char *data, size_t len)
{
    while (len > 0 && f->closes == 0) {
        ssize_t sent = send(f->peer, data, len, MSG_NOSIGNAL);
        if (sent > 0) {
            data += sent;
            len -= (size_t)sent;
        }
        uv_run(&f->loop, UV_RUN_NOWAIT);
    }
}

/* Receives until no more data arrives. */
static void peer_receive(struct fixture *f, struct buf *into)
{
    static char sndbuf_bytes[1 << 20];
    int idle_rounds = 0;
    while (idle_rounds < 10) {
        ssize_t got = recv(f->peer, sndbuf_bytes, sizeof sndbuf_bytes, 0);
        idle_rounds = got > 0 ? 0 : idle_rounds + 1;
        if (got > 0)
            assert_int_equal(buf_append(into, sndbuf_bytes, (size_t)got), 0);
        uv_run(&f->loop, UV_RUN_NOWAIT);
    }
}

static unsigned count_messages(const struct buf *buf)
{
    unsigned count = 0;
    for (size_t at = 0; at < buf->len; count++) {
        struct frame_scan scan = {0};
        assert_int_equal(frame_scan(&scan, buf->data + at, buf->len - at), 1);
        at += scan.at;
    }
    return count;
}

static uint32_t last_id;

static void add_set(struct buf *out, struct bytes value)
{
    struct kv_request request = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("some/key")), .value = value};
    assert_int_equal(encode_request(out, ++last_id, &request), 0);
}

static void add_get(struct buf *out)
{
    struct kv_request request = {.op = KV_OP_GET, .inode = kv_ref_key(bytes_of("some/key"))};
    assert_int_equal(encode_request(out, ++last_id, &request), 0);
}

static void messages_received_byte_by_byte_are_reassembled(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    fixture_open(&f);
    for (int i = 0; i < 3; i++)
        add_set(&out, bytes_of("a value"));
    for (size_t i = 0; i < out.len; i++)
        peer_send(&f, out.data + i, 1);
    run_loop(&f);
    assert_int_equal(f.messages, 3);
    assert_int_equal(f.batches, 3);
    assert_int_equal(f.group.input_bytes, 0);
    assert_null(f.conn.in.data);
    peer_receive(&f, &in);
    assert_int_equal(count_messages(&in), 3);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

static void a_pipeline_costs_one_read_and_one_write(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    fixture_open(&f);
    for (int i = 0; i < 500; i++)
        add_set(&out, bytes_of("a value"));
    assert_int_equal(send(f.peer, out.data, out.len, 0), out.len);
    run_loop(&f);
    assert_int_equal(f.messages, 500);
    assert_int_equal(f.batches, 1);
    assert_int_equal(f.group.reads, 1);
    assert_int_equal(f.group.writes, 1);
    assert_int_equal(f.group.bytes_in, out.len);
    peer_receive(&f, &in);
    assert_int_equal(f.group.bytes_out, in.len);
    assert_int_equal(count_messages(&in), 500);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

static void an_idle_connection_holds_no_buffer(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0};
    fixture_open(&f);
    add_get(&out);
    peer_send(&f, out.data, out.len);
    run_loop(&f);
    assert_int_equal(f.messages, 1);
    assert_null(f.conn.in.data);
    assert_null(f.conn.out.data);
    assert_null(f.conn.sending.data);
    fixture_close(&f);
    buf_close(&out);
}

static void messages_of_any_size_are_reassembled_from_any_fragments(void **state)
{
    (void)state;
    static char value[200000];
    struct rng rng = rng_start(__func__);
    struct fixture f;
    struct buf out = {0}, in = {0};
    uint64_t expected_hash = 0;
    fixture_open(&f);
    for (size_t i = 0; i < sizeof value; i++)
        value[i] = (char)rng_next(&rng);
    for (int i = 0; i < 300; i++) {
        static const size_t limits[] = {100, 17000, 66000, sizeof value};
        struct bytes bytes = {value, rng_below(&rng, limits[rng_below(&rng, 4)])};
        expected_hash = hash(expected_hash, bytes);
        add_set(&out, bytes);
    }
    for (size_t at = 0; at < out.len;) {
        size_t step = 1 + rng_below(&rng, rng_below(&rng, 2) ? 100000 : 5000);
        step = step < out.len - at ? step : out.len - at;
        peer_send(&f, out.data + at, step);
        at += step;
    }
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 300);
    assert_int_equal(count_messages(&in), 300);
    assert_true(f.value_hash == expected_hash);
    assert_int_equal(f.group.input_bytes, 0);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

static void a_message_of_64_mib_arrives(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    struct bytes value = {calloc(1, 64 << 20), 64 << 20};
    assert_non_null(value.data);
    fixture_open(&f);
    add_set(&out, value);
    peer_send(&f, out.data, out.len);
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 1);
    assert_int_equal(f.value_bytes, 64 << 20);
    assert_int_equal(f.group.input_bytes, 0);
    assert_null(f.conn.in.data);
    fixture_close(&f);
    free((char *)value.data);
    buf_close(&out);
    buf_close(&in);
}

/* The buffer grows with the bytes received, not with the size that the message declares. */
static void large_declared_size_allocates_no_memory(void **state)
{
    (void)state;
    struct fixture f;
    static char sent[40000] = "\x94\x00\x01\xa3set\x92\xa1k\xc6\x07\x00\x00\x00";
    fixture_open(&f);
    peer_send(&f, sent, 15);
    run_loop(&f);
    assert_in_range(f.group.input_bytes, 15, 1024);
    peer_send(&f, sent + 15, sizeof sent - 15);
    run_loop(&f);
    assert_in_range(f.group.input_bytes, sizeof sent, 2 * sizeof sent + 256);
    fixture_close(&f);
}

/* For a mount's 1 MiB write, the buffer is allocated once and never reallocated. When memory is short, the declared
 * size is ignored. */
static void moderate_declared_size_is_allocated_up_front(void **state)
{
    (void)state;
    struct fixture f;
    static char sent[40000] = "\x94\x00\x01\xa3set\x92\xa1k\xc6\x00\x10\x00\x00";
    fixture_open(&f);
    peer_send(&f, sent, sizeof sent);
    run_loop(&f);
    assert_in_range(f.group.input_bytes, 1 << 20, (1 << 20) + 1024);
    fixture_close(&f);
    fixture_open(&f);
    f.group.input_bytes_max = 1 << 20;
    peer_send(&f, sent, sizeof sent);
    run_loop(&f);
    assert_in_range(f.group.input_bytes, sizeof sent, 2 * sizeof sent + 256);
    fixture_close(&f);
}

static unsigned long reads_so_far(void)
{
    unsigned long reads = 0;
    char line[64];
    FILE *io = fopen("/proc/self/io", "re");
    while (io && fgets(line, sizeof line, io) && sscanf(line, "syscr: %lu", &reads) != 1)
        continue;
    if (io)
        fclose(io);
    return reads;
}

/* Each element's header gives only its own size, so the message's total size is not known in advance. */
static void message_with_many_small_elements_needs_few_reads(void **state)
{
    (void)state;
    enum { KEYS = 60000 };
    struct fixture f;
    struct buf out = {0};
    struct kv_ref *keys = calloc(KEYS, sizeof *keys);
    assert_non_null(keys);
    for (size_t i = 0; i < KEYS; i++)
        keys[i] = kv_ref_key(bytes_of("a key"));
    const struct kv_request request = {.op = KV_OP_EXISTS, .inodes = keys, .inode_count = KEYS};
    assert_int_equal(encode_request(&out, 1, &request), 0);
    fixture_open(&f);
    unsigned long before = reads_so_far();
    peer_send(&f, out.data, out.len);
    run_loop(&f);
    assert_int_equal(f.messages, 1);
    /* 64 KiB per read, plus short reads while the sender was blocked */
    assert_in_range(reads_so_far() - before, 0, 60);
    fixture_close(&f);
    buf_close(&out);
    free(keys);
}

static void input_beyond_the_group_limit_closes_the_connection(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0};
    struct bytes value = {calloc(1, 8 << 20), 8 << 20};
    assert_non_null(value.data);
    fixture_open(&f);
    f.group.input_bytes_max = 1 << 20;
    add_set(&out, value);
    peer_send(&f, out.data, out.len);
    run_loop(&f);
    assert_int_equal(f.closes, 1);
    assert_int_equal(f.error, KV_BUSY);
    assert_int_equal(f.messages, 0);
    fixture_close(&f);
    free((char *)value.data);
    buf_close(&out);
}

static void a_peer_that_does_not_read_is_paused_until_it_does(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    fixture_open(&f);
    f.reply_bytes = 300000;
    for (int i = 0; i < 200; i++)
        add_get(&out);
    assert_int_equal(send(f.peer, out.data, out.len, 0), out.len);
    run_loop(&f);
    assert_in_range(f.messages, 4, 12); /* about 1 MiB plus the socket buffer */
    unsigned before = f.messages;
    assert_int_equal(send(f.peer, out.data, out.len, 0), out.len);
    run_loop(&f);
    assert_int_equal(f.messages, before); /* the new requests are not read */

    peer_receive(&f, &in);
    assert_int_equal(f.messages, 400);
    assert_int_equal(count_messages(&in), 400);
    assert_true(f.queued_max <= CONN_OUTPUT_PAUSE_BYTES + 300100);
    assert_int_equal(f.group.input_bytes, 0);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

static void pause_preserves_a_partial_message(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    fixture_open(&f);
    f.reply_bytes = 2 * CONN_OUTPUT_PAUSE_BYTES;
    add_get(&out);
    add_set(&out, bytes_of("longer than what comes after it"));
    add_get(&out);
    size_t half = out.len - 3; /* cuts the last request inside its arguments */
    assert_int_equal(send(f.peer, out.data, half, 0), half);
    run_loop(&f);
    assert_int_equal(f.messages, 1);
    assert_int_equal(send(f.peer, out.data + half, out.len - half, 0), out.len - half);
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 3);
    assert_int_equal(count_messages(&in), 3);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

/* Notifications to a peer that does not read are bounded too, so they cannot exhaust the server's memory. */
static void output_beyond_the_connection_limit_closes_the_connection(void **state)
{
    (void)state;
    struct fixture f;
    fixture_open(&f);
    assert_int_equal(buf_append(&f.conn.out, f.reply_data, 2 << 20), 0);
    conn_flush(&f.conn);
    assert_int_equal(f.closes, 0);
    f.conn.out.len = CONN_OUTPUT_BYTES_MAX + 1u; /* a fake length; the data is never read */
    conn_flush(&f.conn);
    f.conn.out.len = 0;
    run_loop(&f);
    assert_int_equal(f.closes, 1);
    assert_int_equal(f.error, KV_BUSY);
    fixture_close(&f);
}

static void close_during_a_write_is_reported_once(void **state)
{
    (void)state;
    struct fixture f;
    fixture_open(&f);
    assert_int_equal(buf_append(&f.conn.out, f.reply_data, 2 << 20), 0);
    conn_flush(&f.conn);
    assert_true(queued_bytes(&f.conn) > 0);
    conn_close(&f.conn, -ETIMEDOUT);
    conn_close(&f.conn, -EIO);
    assert_int_equal(f.closes, 0); /* the callback is deferred */
    run_loop(&f);
    assert_int_equal(f.closes, 1);
    assert_int_equal(f.error, -ETIMEDOUT);
    fixture_close(&f);
}

static void graceful_close_flushes_first(void **state)
{
    (void)state;
    struct fixture f;
    struct buf in = {0};
    fixture_open(&f);
    assert_int_equal(buf_append(&f.conn.out, "bye", 3), 0);
    conn_close(&f.conn, 0);
    peer_receive(&f, &in);
    assert_true(bytes_equal(buf_bytes(&in), bytes_of("bye")));
    assert_int_equal(f.error, 0);
    fixture_close(&f);
    buf_close(&in);
}

static void messages_after_a_close_are_not_handled(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    fixture_open(&f);
    f.close_at = 2;
    for (int i = 0; i < 5; i++)
        add_set(&out, bytes_of("v"));
    peer_send(&f, out.data, out.len);
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 2);
    assert_int_equal(f.batches, 1); /* on_batch_end still runs for the first two */
    assert_int_equal(count_messages(&in), 2);
    assert_int_equal(f.closes, 1);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

static void garbage_closes_the_connection_after_earlier_replies_are_sent(void **state)
{
    (void)state;
    static const struct {
        struct bytes garbage;
        int error;
    } cases[] = {
        {{"GET / HTTP/1.1\r\n", 16}, -EPROTO},
        {{"\x93\x01\x02\x03", 4}, -EPROTO},
        {{"\x94\x00\x01\xa3set\x92\xdd\xff\xff\xff\xff", 13}, -E2BIG},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct fixture f;
        struct buf out = {0}, in = {0};
        fixture_open(&f);
        add_set(&out, bytes_of("v"));
        assert_int_equal(buf_append(&out, cases[i].garbage.data, cases[i].garbage.len), 0);
        peer_send(&f, out.data, out.len);
        peer_receive(&f, &in);
        assert_int_equal(count_messages(&in), 1);
        assert_int_equal(f.closes, 1);
        assert_int_equal(f.error, cases[i].error);
        assert_int_equal(f.batches, 1);
        fixture_close(&f);
        buf_close(&out);
        buf_close(&in);
    }
}

static void eof_from_the_peer_closes_the_connection(void **state)
{
    (void)state;
    struct fixture f;
    fixture_open(&f);
    peer_send(&f, "\x94\x00\x01", 3); /* in the middle of a message */
    shutdown(f.peer, SHUT_WR);
    run_loop(&f);
    assert_int_equal(f.closes, 1);
    assert_int_equal(f.error, 0);
    fixture_close(&f);
}

static void write_to_a_closed_peer_fails_without_sigpipe(void **state)
{
    (void)state;
    struct fixture f;
    fixture_open(&f);
    close(f.peer);
    f.peer = -1;
    assert_int_equal(buf_append(&f.conn.out, "hello", 5), 0);
    conn_flush(&f.conn);
    run_loop(&f);
    assert_int_equal(f.closes, 1);
    assert_int_equal(f.error, -EPIPE);
    fixture_close(&f);
}

/* The peer sends a message and closes, and the connection writes before it has read that. */
static void expect_last_message(struct fixture *f)
{
    struct buf last = {0};
    struct pollfd hangup = {};
    add_get(&last);
    assert_int_equal(write(f->peer, last.data, last.len), last.len);
    close(f->peer);
    f->peer = -1;
    assert_true(uv_fileno(&f->conn.handle, &hangup.fd) == 0 && poll(&hangup, 1, 30000) == 1);

    assert_int_equal(buf_append(&f->conn.out, "hello", 5), 0);
    conn_flush(&f->conn);
    run_loop(f);
    assert_int_equal(f->messages, 1);
    assert_int_equal(f->closes, 1);
    buf_close(&last);
    fixture_close(f);
}

static void last_message_of_a_closed_peer_is_handled_after_a_failed_write(void **state)
{
    (void)state;
    struct fixture f;
    fixture_open(&f);
    expect_last_message(&f);

    /* This peer resets the connection, as does one that closes with unread input. */
    fixture_open_tcp(&f);
    assert_int_equal(setsockopt(f.peer, SOL_SOCKET, SO_LINGER, &(struct linger){1, 0}, sizeof(struct linger)), 0);
    expect_last_message(&f);
}

static void deferred_flushes_are_merged_into_one_write(void **state)
{
    (void)state;
    struct fixture f;
    struct buf in = {0};
    fixture_open(&f);
    for (int i = 0; i < 100; i++) {
        assert_int_equal(buf_append(&f.conn.out, "x", 1), 0);
        conn_flush_soon(&f.conn);
    }
    assert_int_equal(f.group.writes, 0);
    uv_run(&f.loop, UV_RUN_NOWAIT);
    assert_int_equal(f.group.writes, 1);
    assert_false(uv_is_active((uv_handle_t *)f.group.flusher)); /* an active flusher would keep the loop busy */
    peer_receive(&f, &in);
    assert_int_equal(in.len, 100);
    fixture_close(&f);
    buf_close(&in);
}

static void connection_can_close_before_a_deferred_flush(void **state)
{
    (void)state;
    struct fixture f;
    fixture_open(&f);
    assert_int_equal(buf_append(&f.conn.out, "x", 1), 0);
    conn_flush_soon(&f.conn);
    conn_close(&f.conn, -EIO);
    conn_flush_soon(&f.conn);
    run_loop(&f);
    assert_int_equal(f.closes, 1);
    assert_int_equal(f.group.writes, 0);
    fixture_close(&f);
}

static void cork_holds_replies_and_stops_reading(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    fixture_open(&f);
    add_set(&out, bytes_of("v"));
    conn_group_cork(&f.group, true);
    peer_send(&f, out.data, out.len);
    peer_send(&f, out.data, out.len);
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 1);
    assert_int_equal(in.len, 0);
    conn_group_cork(&f.group, false);
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 2);
    assert_int_equal(count_messages(&in), 2);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

static void paused_group_handles_one_more_batch(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    fixture_open(&f);
    add_set(&out, bytes_of("v"));
    f.group.paused = true;
    peer_send(&f, out.data, out.len);
    peer_receive(&f, &in);
    peer_send(&f, out.data, out.len);
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 1);
    assert_int_equal(count_messages(&in), 1);
    assert_int_equal(buf_append(&f.conn.out, "\xc0", 1), 0); /* a deferred reply is still sent */
    conn_flush_soon(&f.conn);
    peer_receive(&f, &in);
    assert_int_equal(in.data[in.len - 1], (char)0xc0);
    in.len--;
    assert_false(uv_is_active((uv_handle_t *)f.group.flusher));
    f.group.paused = false;
    conn_flush_soon(&f.conn);
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 2);
    assert_int_equal(count_messages(&in), 2);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

/* The output accumulates because of the cork, not because the peer is slow. */
static void connection_paused_by_the_cork_resumes(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0}, in = {0};
    fixture_open(&f);
    f.reply_bytes = 150000;
    for (int i = 0; i < 100; i++)
        add_get(&out);
    conn_group_cork(&f.group, true);
    peer_send(&f, out.data, out.len);
    run_loop(&f);
    assert_in_range(f.messages, 7, 8);
    /* If permitted, enlarge the socket buffer to hold all output, so that no uv_write callback can resume the
     * connection. */
    int sndbuf_bytes = 4 << 20;
    (void)setsockopt(f.conn.pipe.io_watcher.fd, SOL_SOCKET, SO_SNDBUFFORCE, &sndbuf_bytes, sizeof sndbuf_bytes);
    conn_group_cork(&f.group, false);
    peer_receive(&f, &in);
    assert_int_equal(f.messages, 100);
    assert_int_equal(count_messages(&in), 100);
    fixture_close(&f);
    buf_close(&out);
    buf_close(&in);
}

/* The connection is within its own limit, but the group's total is exceeded. */
static void output_beyond_the_group_limit_closes_the_connection(void **state)
{
    (void)state;
    struct fixture f;
    struct buf out = {0};
    fixture_open(&f);
    f.reply_bytes = 100000;
    f.group.output_bytes_max = 350000;
    for (int i = 0; i < 5; i++)
        add_get(&out);
    conn_group_cork(&f.group, true);
    peer_send(&f, out.data, out.len);
    run_loop(&f);
    assert_int_equal(f.closes, 1);
    assert_int_equal(f.error, KV_BUSY);
    assert_int_equal(f.group.output_bytes, 0);
    conn_group_cork(&f.group, false);
    fixture_close(&f);
    buf_close(&out);
}

static void output_queued_before_the_start_is_sent_on_start(void **state)
{
    (void)state;
    struct fixture f;
    struct conn late = {0};
    int pair[2];
    char got[8];
    fixture_open(&f);
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    assert_int_equal(conn_init(&late, &f.group, true, &handler, &f), 0);
    assert_int_equal(buf_append(&late.out, "early", 5), 0);
    conn_flush(&late);
    conn_flush_soon(&late);
    run_loop(&f);
    assert_int_equal(uv_pipe_open(&late.pipe, pair[0]), 0);
    assert_int_equal(conn_start(&late), 0);
    run_loop(&f);
    assert_int_equal(recv(pair[1], got, sizeof got, 0), 5);
    conn_close(&late, 0);
    run_loop(&f);
    assert_int_equal(f.closes, 1);
    f.closes = 0;
    close(pair[1]);
    fixture_close(&f);
}

/* The socket accepts all of the first block, a part of a later one, and nothing of the last. */
static void large_blocks_bypass_the_buffer_and_stay_in_order(void **state)
{
    (void)state;
    enum { HEADER_BYTES = 7, STEP_BYTES = 150000, ALL_BYTES = 10 * STEP_BYTES };
    struct fixture f;
    struct buf in = {0};
    fixture_open(&f);
    for (size_t i = 0; i < ALL_BYTES; i++)
        f.reply_data[i] = (char)(i % 251);
    for (const char *at = f.reply_data; at < f.reply_data + ALL_BYTES; at += STEP_BYTES) {
        assert_int_equal(buf_append(&f.conn.out, at, HEADER_BYTES), 0);
        assert_int_equal(conn_append(&f.conn, bytes_make(at + HEADER_BYTES, STEP_BYTES - HEADER_BYTES)), 0);
        assert_true(at > f.reply_data || f.conn.out.len == 0);
        conn_flush(&f.conn);
    }
    peer_receive(&f, &in);
    assert_true(bytes_equal(buf_bytes(&in), bytes_make(f.reply_data, ALL_BYTES)));
    assert_int_equal(f.group.bytes_out, ALL_BYTES);
    fixture_close(&f);
    buf_close(&in);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(messages_received_byte_by_byte_are_reassembled),
        cmocka_unit_test(a_pipeline_costs_one_read_and_one_write),
        cmocka_unit_test(an_idle_connection_holds_no_buffer),
        cmocka_unit_test(messages_of_any_size_are_reassembled_from_any_fragments),
        cmocka_unit_test(a_message_of_64_mib_arrives),
        cmocka_unit_test(large_declared_size_allocates_no_memory),
        cmocka_unit_test(moderate_declared_size_is_allocated_up_front),
        cmocka_unit_test(message_with_many_small_elements_needs_few_reads),
        cmocka_unit_test(input_beyond_the_group_limit_closes_the_connection),
        cmocka_unit_test(a_peer_that_does_not_read_is_paused_until_it_does),
        cmocka_unit_test(pause_preserves_a_partial_message),
        cmocka_unit_test(output_beyond_the_connection_limit_closes_the_connection),
        cmocka_unit_test(close_during_a_write_is_reported_once),
        cmocka_unit_test(graceful_close_flushes_first),
        cmocka_unit_test(messages_after_a_close_are_not_handled),
        cmocka_unit_test(garbage_closes_the_connection_after_earlier_replies_are_sent),
        cmocka_unit_test(eof_from_the_peer_closes_the_connection),
        cmocka_unit_test(write_to_a_closed_peer_fails_without_sigpipe),
        cmocka_unit_test(last_message_of_a_closed_peer_is_handled_after_a_failed_write),
        cmocka_unit_test(deferred_flushes_are_merged_into_one_write),
        cmocka_unit_test(connection_can_close_before_a_deferred_flush),
        cmocka_unit_test(cork_holds_replies_and_stops_reading),
        cmocka_unit_test(paused_group_handles_one_more_batch),
        cmocka_unit_test(connection_paused_by_the_cork_resumes),
        cmocka_unit_test(output_beyond_the_group_limit_closes_the_connection),
        cmocka_unit_test(output_queued_before_the_start_is_sent_on_start),
        cmocka_unit_test(large_blocks_bypass_the_buffer_and_stay_in_order),
    };
    int failed = cmocka_run_group_tests_name("conn", tests, NULL, NULL);
    handler.on_lookahead = on_lookahead;
    return failed + cmocka_run_group_tests_name("conn with lookahead", tests, NULL, NULL);
}
