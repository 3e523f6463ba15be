/* Tests a TLS connection between two struct conn, over a socket with a small buffer. */
#include "kvcore/base/error.h"
#include "kvcore/net/conn.h"
#include "tests/support/certificates.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stddef.h>
#include <sys/socket.h>

#include <cmocka.h>

#include "tests/support/loop_until.h"

enum { VALUE_BYTES = 3 << 20 };

struct end {
    struct conn conn;
    struct conn_group group;
    uint32_t messages;
    bool is_closed;
    int error;
    char error_text[ERROR_TEXT_BYTES];
};

static struct fixture {
    uv_loop_t loop;
    struct end client, server;
    struct rng rng;
    uint32_t sent;
    uint32_t pause_one_in; /* the server pauses after one message in this many, on average; 0 for never */
} f;

static struct tls *client_tls, *server_tls;
static char values[VALUE_BYTES + 256];

static struct bytes value_of(uint32_t id, size_t len) { return bytes_make(values + id % 256, len); }

/* The server echoes each value. */
static void on_request(struct conn *conn, const struct message *message)
{
    struct bytes value = message->request.value;
    struct kv_reply reply = {.kind = KV_REPLY_BYTES, .pieces = &value, .count = 1, .bytes = value.len};
    assert_int_equal(message->id, ++f.server.messages);
    assert_false(conn->paused_by_owner);
    assert_int_equal(encode_reply(&conn->out, message->id, &reply), 0);
    if (f.pause_one_in && rng_below(&f.rng, f.pause_one_in) == 0)
        conn_pause(conn, true);
}

static void on_reply(struct conn *conn, const struct message *message)
{
    struct kv_reply reply;
    assert_int_equal(message->id, ++f.client.messages);
    assert_int_equal(decode_result(conn->group->decoder, KV_OP_GET, 0, &reply), 0);
    assert_true(bytes_equal(kv_reply_bytes(&reply), value_of(message->id, reply.bytes)));
}

static void on_close(struct conn *conn, int error)
{
    struct end *end = conn->owner;
    end->is_closed = true;
    end->error = error;
    snprintf(end->error_text, sizeof end->error_text, "%s",
             conn_error_text(conn, error) ? conn_error_text(conn, error) : "");
}

static void end_open(struct end *end, const struct conn_handler *handler, int fd)
{
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &(int){20000}, sizeof(int)), 0);
    assert_int_equal(conn_group_init(&end->group, &f.loop), 0);
    assert_int_equal(conn_init(&end->conn, &end->group, true, handler, end), 0);
    assert_int_equal(uv_pipe_open(&end->conn.pipe, fd), 0);
}

static void connect_with(struct tls *client, struct tls *server, const char *host)
{
    static const struct conn_handler client_handler = {.on_message = on_reply, .on_close = on_close};
    static const struct conn_handler server_handler = {.on_message = on_request, .on_close = on_close};
    int pair[2];
    f = (struct fixture){.rng = rng_start("conn_tls")};
    assert_int_equal(uv_loop_init(&f.loop), 0);
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    end_open(&f.client, &client_handler, pair[0]);
    end_open(&f.server, &server_handler, pair[1]);
    f.client.conn.never_pauses = true;
    assert_int_equal(conn_use_tls(&f.client.conn, client, host), 0);
    conn_offer_tls(&f.server.conn, server);
    assert_int_equal(conn_start(&f.client.conn), 0);
    assert_int_equal(conn_start(&f.server.conn), 0);
}

static int teardown(void **state)
{
    (void)state;
    conn_close(&f.client.conn, -ECANCELED);
    conn_close(&f.server.conn, -ECANCELED);
    loop_until(&f.loop, f.client.is_closed && f.server.is_closed);
    assert_int_equal(f.server.group.input_bytes + f.server.group.output_bytes + f.client.group.output_bytes, 0);
    conn_group_close(&f.client.group);
    conn_group_close(&f.server.group);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    return uv_loop_close(&f.loop);
}

static void send_set(size_t len)
{
    f.sent++;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("k")), .value = value_of(f.sent, len)};
    assert_int_equal(encode_request(&f.client.conn.out, f.sent, &set), 0);
    conn_flush_soon(&f.client.conn);
}

/* Like send_set, but passes all except the first `split` bytes of the message to conn_append. */
static void append_set(size_t len, size_t split)
{
    struct buf frame = {0};
    f.sent++;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("k")), .value = value_of(f.sent, len)};
    assert_int_equal(encode_request(&frame, f.sent, &set), 0);
    assert_int_equal(buf_append(&f.client.conn.out, frame.data, split), 0);
    assert_int_equal(conn_append(&f.client.conn, bytes_make(frame.data + split, frame.len - split)), 0);
    conn_flush_soon(&f.client.conn);
    buf_close(&frame);
}

static void run_loop(int times)
{
    while (times--)
        uv_run(&f.loop, UV_RUN_NOWAIT);
}

static bool resume_server(void)
{
    conn_pause(&f.server.conn, false);
    return true;
}

static void messages_of_any_size_arrive_despite_pauses_and_corks(void **state)
{
    (void)state;
    static const size_t longest[] = {10, 100, 1000, 17000, 70000, 200000};
    connect_with(client_tls, server_tls, "localhost");
    f.pause_one_in = 5;
    send_set(VALUE_BYTES);
    for (int i = 0; i < 3000; i++) {
        uint64_t action = rng_below(&f.rng, 10);
        if (action < 4)
            send_set(rng_below(&f.rng, longest[rng_below(&f.rng, 1 + rng_below(&f.rng, 6))]));
        else if (action < 5)
            conn_group_cork(&f.server.group, rng_below(&f.rng, 3) == 0);
        else if (action < 7)
            resume_server();
        else
            run_loop(1 + (int)rng_below(&f.rng, 6));
    }
    conn_group_cork(&f.server.group, false);
    loop_until(&f.loop, resume_server() && f.client.messages == f.sent);
}

static void large_blocks_stay_in_order_with_other_output(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    f.pause_one_in = 5;
    append_set(100000, 0); /* before the handshake */
    for (int i = 0; i < 60; i++) {
        send_set(rng_below(&f.rng, i % 4 ? 100 : 400000));
        run_loop((int)rng_below(&f.rng, 3));
        append_set(60000 + rng_below(&f.rng, 400000), rng_below(&f.rng, 20));
        if (rng_below(&f.rng, 4))
            loop_until(&f.loop, resume_server() && f.client.messages == f.sent);
    }
    loop_until(&f.loop, resume_server() && f.client.messages == f.sent);
}

static void a_large_block_is_not_copied_and_takes_one_write(void **state)
{
    uv_os_fd_t fd;
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    loop_until(&f.loop, conn_is_secure(&f.server.conn));
    assert_int_equal(uv_fileno(&f.client.conn.handle, &fd), 0);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &(int){200000}, sizeof(int)), 0);
    uint64_t writes = f.client.group.writes;
    append_set(128 << 10, 10);
    assert_false(conn_has_output(&f.client.conn));
    loop_until(&f.loop, f.client.messages == 1);
    assert_int_equal(f.client.group.writes - writes, 1);
}

static void a_large_block_for_a_closed_peer_closes_the_connection(void **state)
{
    uv_os_fd_t fd;
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    loop_until(&f.loop, conn_is_secure(&f.server.conn));
    assert_int_equal(uv_fileno(&f.server.conn.handle, &fd), 0);
    assert_int_equal(shutdown(fd, SHUT_RD), 0);
    append_set(400000, 10);
    assert_true(f.client.conn.closing);
    loop_until(&f.loop, f.client.is_closed);
    assert_int_equal(f.client.error, -EPIPE);
}

static void corked_server_completes_the_handshake_and_holds_its_replies(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    conn_group_cork(&f.server.group, true);
    f.server.group.paused = true;
    send_set(10);
    loop_until(&f.loop, f.server.messages == 1);
    run_loop(10);
    assert_int_equal(f.client.messages, 0);
    conn_group_cork(&f.server.group, false);
    loop_until(&f.loop, f.client.messages == 1);
}

static void server_stops_reading_from_a_client_that_does_not_read(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    loop_until(&f.loop, conn_is_secure(&f.server.conn));
    conn_pause(&f.client.conn, true);
    for (int i = 0; i < 100; i++)
        send_set(100000);
    loop_until(&f.loop, f.server.conn.paused);
    run_loop(500);
    assert_in_range(f.server.group.output_bytes, CONN_OUTPUT_PAUSE_BYTES, CONN_OUTPUT_PAUSE_BYTES + 200000);
    conn_pause(&f.client.conn, false);
    loop_until(&f.loop, f.client.messages == f.sent);
}

static void requests_received_before_eof_are_handled_after_a_pause(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    loop_until(&f.loop, conn_is_secure(&f.server.conn));
    f.pause_one_in = 1;
    for (int i = 0; i < 3; i++)
        send_set(10);
    conn_flush(&f.client.conn);
    conn_group_cork(&f.server.group, true); /* a reply would fail on the closed socket */
    f.server.conn.never_pauses = true;
    conn_close(&f.client.conn, 0);
    loop_until(&f.loop, f.server.messages == 1);
    assert_false(f.server.conn.closing);
    assert_true(f.server.conn.has_eof);
    f.pause_one_in = 0;
    f.server.conn.out.len = 0;
    conn_group_cork(&f.server.group, false);
    loop_until(&f.loop, resume_server() && f.server.is_closed);
    assert_int_equal(f.server.messages, 3);
}

static void nothing_is_sent_to_a_server_with_the_wrong_name(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "elsewhere");
    send_set(10);
    loop_until(&f.loop, f.client.is_closed && f.server.is_closed);
    assert_int_equal(f.server.messages, 0);
    assert_int_equal(f.client.error, KV_TLS);
    assert_int_equal(f.server.error, KV_TLS);
    assert_non_null(strstr(f.server.error_text, "the client refuses this server's certificate"));
}

static void server_without_tls_is_reported_on_both_sides(void **state)
{
    (void)state;
    connect_with(client_tls, NULL, "localhost");
    loop_until(&f.loop, f.client.is_closed && f.server.is_closed);
    assert_int_equal(f.client.error, KV_TLS);
    assert_non_null(strstr(f.client.error_text, "the server does not speak TLS"));
    assert_non_null(strstr(f.server.error_text, "the client uses TLS"));
}

static void plaintext_client_is_served_on_the_same_socket(void **state)
{
    (void)state;
    connect_with(NULL, server_tls, NULL);
    send_set(100000);
    send_set(10);
    loop_until(&f.loop, f.client.messages == 2);
    assert_false(conn_is_secure(&f.server.conn));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(messages_of_any_size_arrive_despite_pauses_and_corks, teardown),
        cmocka_unit_test_teardown(large_blocks_stay_in_order_with_other_output, teardown),
        cmocka_unit_test_teardown(a_large_block_is_not_copied_and_takes_one_write, teardown),
        cmocka_unit_test_teardown(a_large_block_for_a_closed_peer_closes_the_connection, teardown),
        cmocka_unit_test_teardown(corked_server_completes_the_handshake_and_holds_its_replies, teardown),
        cmocka_unit_test_teardown(server_stops_reading_from_a_client_that_does_not_read, teardown),
        cmocka_unit_test_teardown(requests_received_before_eof_are_handled_after_a_pause, teardown),
        cmocka_unit_test_teardown(nothing_is_sent_to_a_server_with_the_wrong_name, teardown),
        cmocka_unit_test_teardown(server_without_tls_is_reported_on_both_sides, teardown),
        cmocka_unit_test_teardown(plaintext_client_is_served_on_the_same_socket, teardown),
    };
    struct errmsg errmsg;
    for (size_t i = 0; i < sizeof values; i++)
        values[i] = (char)(i * 2654435761u >> 13);
    certificates_begin();
    struct tls_settings client = certificates_settings("client", "ca"), server = certificates_settings("server", "ca");
    int failed = tls_new(&client, TLS_CLIENT, &client_tls, &errmsg) < 0 ||
                 tls_new(&server, TLS_SERVER, &server_tls, &errmsg) < 0 || cmocka_run_group_tests(tests, NULL, NULL);
    tls_free(client_tls);
    tls_free(server_tls);
    certificates_end();
    return failed;
}
