/* Tests two connections with TLS between them, over a socket that takes little at a time. */
#include "kvcore/base/error.h"
#include "kvcore/net/conn.h"
#include "tests/support/certificates.h"
#include "tests/support/seed.h"

#include <setjmp.h>
#include <stddef.h>
#include <sys/socket.h>

#include <cmocka.h>

#include "tests/support/loop_until.h"

enum { VALUE_BYTES = 3 << 20 };

struct end {
    struct conn conn;
    struct conn_group hub;
    uint32_t messages;
    bool is_closed;
    int error;
    char why[ERROR_TEXT_BYTES];
};

static struct fixture {
    uv_loop_t loop;
    struct end client, server;
    struct chance chance;
    uint32_t sent;
    uint32_t holds_one_in; /* the server holds its connection after so many messages; 0: never */
} f;

static struct tls *client_tls, *server_tls;
static char values[VALUE_BYTES + 256];

static struct bytes value_of(uint32_t id, size_t len) { return bytes_make(values + id % 256, len); }

/* The server sends each value back. */
static void on_request(struct conn *conn, const struct message *message)
{
    struct bytes value = message->request.value;
    struct kv_reply reply = {.kind = KV_REPLY_BYTES, .pieces = &value, .count = 1, .bytes = value.len};
    assert_int_equal(message->id, ++f.server.messages);
    assert_false(conn->paused_by_owner);
    assert_int_equal(encode_reply(&conn->out, message->id, &reply), 0);
    if (f.holds_one_in && chance_below(&f.chance, f.holds_one_in) == 0)
        conn_pause(conn, true);
}

static void on_answer(struct conn *conn, const struct message *message)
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
    snprintf(end->why, sizeof end->why, "%s", conn_error_text(conn, error) ? conn_error_text(conn, error) : "");
}

static void end_open(struct end *end, const struct conn_handler *handler, int fd)
{
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &(int){20000}, sizeof(int)), 0);
    assert_int_equal(conn_group_init(&end->hub, &f.loop), 0);
    assert_int_equal(conn_init(&end->conn, &end->hub, true, handler, end), 0);
    assert_int_equal(uv_pipe_open(&end->conn.pipe, fd), 0);
}

static void connect_with(struct tls *client, struct tls *server, const char *host)
{
    static const struct conn_handler asks = {.on_message = on_answer, .on_close = on_close};
    static const struct conn_handler answers = {.on_message = on_request, .on_close = on_close};
    int pair[2];
    f = (struct fixture){.chance = chance_start("conn_tls")};
    assert_int_equal(uv_loop_init(&f.loop), 0);
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    end_open(&f.client, &asks, pair[0]);
    end_open(&f.server, &answers, pair[1]);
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
    assert_int_equal(f.server.hub.input_bytes + f.server.hub.output_bytes + f.client.hub.output_bytes, 0);
    conn_group_close(&f.client.hub);
    conn_group_close(&f.server.hub);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    return uv_loop_close(&f.loop);
}

static void ask(size_t len)
{
    f.sent++;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("k")), .value = value_of(f.sent, len)};
    assert_int_equal(encode_request(&f.client.conn.out, f.sent, &set), 0);
    conn_flush_soon(&f.client.conn);
}

static void turn(int times)
{
    while (times--)
        uv_run(&f.loop, UV_RUN_NOWAIT);
}

static bool go_on(void)
{
    conn_pause(&f.server.conn, false);
    return true;
}

static void messages_of_all_lengths_arrive_whatever_holds_them_up(void **state)
{
    (void)state;
    static const size_t longest[] = {10, 100, 1000, 17000, 70000, 200000};
    connect_with(client_tls, server_tls, "localhost");
    f.holds_one_in = 5;
    ask(VALUE_BYTES);
    for (int i = 0; i < 3000; i++) {
        uint64_t what = chance_below(&f.chance, 10);
        if (what < 4)
            ask(chance_below(&f.chance, longest[chance_below(&f.chance, 1 + chance_below(&f.chance, 6))]));
        else if (what < 5)
            conn_group_cork(&f.server.hub, chance_below(&f.chance, 3) == 0);
        else if (what < 7)
            go_on();
        else
            turn(1 + (int)chance_below(&f.chance, 6));
    }
    conn_group_cork(&f.server.hub, false);
    loop_until(&f.loop, go_on() && f.client.messages == f.sent);
}

static void a_corked_server_shakes_hands_and_keeps_its_answers(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    conn_group_cork(&f.server.hub, true);
    f.server.hub.paused = true;
    ask(10);
    loop_until(&f.loop, f.server.messages == 1);
    turn(10);
    assert_int_equal(f.client.messages, 0);
    conn_group_cork(&f.server.hub, false);
    loop_until(&f.loop, f.client.messages == 1);
}

static void a_client_that_does_not_read_is_not_read_from(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    loop_until(&f.loop, conn_is_secure(&f.server.conn));
    conn_pause(&f.client.conn, true);
    for (int i = 0; i < 100; i++)
        ask(100000);
    loop_until(&f.loop, f.server.conn.paused);
    turn(500);
    assert_in_range(f.server.hub.output_bytes, CONN_OUTPUT_PAUSE_BYTES, CONN_OUTPUT_PAUSE_BYTES + 200000);
    conn_pause(&f.client.conn, false);
    loop_until(&f.loop, f.client.messages == f.sent);
}

static void what_came_before_the_end_is_handled_after_a_hold(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "localhost");
    loop_until(&f.loop, conn_is_secure(&f.server.conn));
    f.holds_one_in = 1;
    for (int i = 0; i < 3; i++)
        ask(10);
    conn_flush(&f.client.conn);
    conn_group_cork(&f.server.hub, true); /* an answer would find the socket closed */
    f.server.conn.never_pauses = true;
    conn_close(&f.client.conn, 0);
    loop_until(&f.loop, f.server.messages == 1);
    assert_false(f.server.conn.closing);
    assert_true(f.server.conn.has_tls_eof);
    f.holds_one_in = 0;
    f.server.conn.out.len = 0;
    conn_group_cork(&f.server.hub, false);
    loop_until(&f.loop, go_on() && f.server.is_closed);
    assert_int_equal(f.server.messages, 3);
}

static void nothing_leaves_for_a_server_with_the_wrong_name(void **state)
{
    (void)state;
    connect_with(client_tls, server_tls, "elsewhere");
    ask(10);
    loop_until(&f.loop, f.client.is_closed && f.server.is_closed);
    assert_int_equal(f.server.messages, 0);
    assert_int_equal(f.client.error, KV_TLS);
    assert_int_equal(f.server.error, KV_TLS);
    assert_non_null(strstr(f.server.why, "the client refuses this server's certificate"));
}

static void a_server_without_tls_says_so(void **state)
{
    (void)state;
    connect_with(client_tls, NULL, "localhost");
    loop_until(&f.loop, f.client.is_closed && f.server.is_closed);
    assert_int_equal(f.client.error, KV_TLS);
    assert_non_null(strstr(f.client.why, "the server does not speak TLS"));
    assert_non_null(strstr(f.server.why, "the client uses TLS"));
}

static void a_client_without_tls_is_understood_on_the_same_socket(void **state)
{
    (void)state;
    connect_with(NULL, server_tls, NULL);
    ask(100000);
    ask(10);
    loop_until(&f.loop, f.client.messages == 2);
    assert_false(conn_is_secure(&f.server.conn));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(messages_of_all_lengths_arrive_whatever_holds_them_up, teardown),
        cmocka_unit_test_teardown(a_corked_server_shakes_hands_and_keeps_its_answers, teardown),
        cmocka_unit_test_teardown(a_client_that_does_not_read_is_not_read_from, teardown),
        cmocka_unit_test_teardown(what_came_before_the_end_is_handled_after_a_hold, teardown),
        cmocka_unit_test_teardown(nothing_leaves_for_a_server_with_the_wrong_name, teardown),
        cmocka_unit_test_teardown(a_server_without_tls_says_so, teardown),
        cmocka_unit_test_teardown(a_client_without_tls_is_understood_on_the_same_socket, teardown),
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
