/* Tests a group that sends through io_uring. Each connection replies to a request with its id and VALUE_BYTES bytes.
 * The other ends are raw sockets.
 */
#include "kvcore/net/conn_ring.h"

#include "kvcore/base/error.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

enum {
    CLIENTS = 100, /* more than one submission takes */
    VALUE_BYTES = 3000,
};

struct client {
    struct conn conn;
    int peer;
    int error; /* from on_close */
    uint32_t requests;
    struct buf expected, received;
};

struct fixture {
    uv_loop_t loop;
    struct conn_group group;
    struct client clients[CLIENTS];
    bool starts_batching;
    bool pauses;        /* each request pauses its connection */
    int notified_count; /* each request also queues a message for this many clients */
    unsigned log_flushes;
};

static void append_reply(struct buf *out, uint32_t id)
{
    char value[VALUE_BYTES];
    memset(value, (int)id, sizeof value);
    struct bytes piece = {value, sizeof value};
    struct kv_reply reply = {.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = piece.len};
    assert_int_equal(encode_reply(out, id, &reply), 0);
}

static void on_message(struct conn *conn, const struct message *message)
{
    struct fixture *f = conn->group->owner;
    append_reply(&conn->out, message->id);
    conn->group->batching |= f->starts_batching;
    if (f->pauses)
        conn_pause(conn, true);
    for (struct client *client = f->clients; client < f->clients + f->notified_count; client++) {
        append_reply(&client->conn.out, 0);
        append_reply(&client->expected, 0);
        conn_flush_soon(&client->conn);
    }
}

static void on_close(struct conn *conn, int error) { ((struct client *)conn->owner)->error = error; }

static void before_flush(struct conn_group *group)
{
    assert_int_equal(group->bytes_out, 0);
    ((struct fixture *)group->owner)->log_flushes++;
    group->batching = false;
}

static void run_loop(struct fixture *f)
{
    for (int i = 0; i < 4; i++)
        uv_run(&f->loop, UV_RUN_NOWAIT);
}

static int setup(void **state)
{
    static const struct conn_handler handler = {.on_message = on_message, .on_close = on_close};
    struct fixture *f = *state = calloc(1, sizeof *f);
    assert_non_null(f);
    assert_int_equal(uv_loop_init(&f->loop), 0);
    assert_int_equal(conn_group_init(&f->group, &f->loop), 0);
    f->group.owner = f;
    f->group.before_flush = before_flush;
    for (struct client *client = f->clients; client < f->clients + CLIENTS; client++) {
        int pair[2];
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
        client->peer = pair[1];
        assert_int_equal(conn_init(&client->conn, &f->group, true, &handler, client), 0);
        assert_int_equal(uv_pipe_open(&client->conn.pipe, pair[0]), 0);
        assert_int_equal(conn_start(&client->conn), 0);
    }
    return 0;
}

static int teardown(void **state)
{
    struct fixture *f = *state;
    for (struct client *client = f->clients; client < f->clients + CLIENTS; client++) {
        conn_close(&client->conn, -ECANCELED);
        close(client->peer);
        buf_close(&client->expected);
        buf_close(&client->received);
    }
    run_loop(f);
    conn_ring_close(&f->group);
    conn_group_close(&f->group);
    run_loop(f);
    assert_int_equal(uv_loop_close(&f->loop), 0);
    free(f);
    return 0;
}

static struct fixture *with_ring(void **state)
{
    struct fixture *f = *state;
    if (conn_ring_open(&f->group) < 0) {
        print_message("skipped: io_uring is not available\n");
        skip();
    }
    return f;
}

static void send_requests(struct fixture *f, int clients, int requests)
{
    for (struct client *client = f->clients; client < f->clients + clients; client++) {
        struct buf bytes = {0};
        for (int i = 0; i < requests; i++) {
            uint32_t id = client->requests++ * CLIENTS + (uint32_t)(client - f->clients) + 1;
            assert_int_equal(encode_request(&bytes, id, &(struct kv_request){.op = KV_OP_PING}), 0);
            append_reply(&client->expected, id);
        }
        assert_int_equal(send(client->peer, bytes.data, bytes.len, 0), bytes.len);
        buf_close(&bytes);
    }
}

static void expect_replies(struct fixture *f, struct client *client)
{
    size_t before;
    do {
        before = client->received.len;
        (void)buf_read_all(&client->received, client->peer, SIZE_MAX); /* ends with -EAGAIN */
        run_loop(f);
    } while (client->received.len > before);
    assert_int_equal(client->received.len, client->expected.len);
    assert_memory_equal(client->received.data, client->expected.data, client->expected.len);
}

static void expect_all_replies(struct fixture *f)
{
    uint64_t bytes = 0;
    for (int i = 0; i < CLIENTS; i++) {
        expect_replies(f, &f->clients[i]);
        bytes += f->clients[i].received.len;
    }
    assert_int_equal(f->group.bytes_out, bytes);
    assert_int_equal(f->group.output_bytes, 0);
}

static void replies_of_one_iteration_share_system_calls(void **state)
{
    struct fixture *f = with_ring(state);
    send_requests(f, CLIENTS, 1);
    run_loop(f);
    assert_int_equal(f->group.writes, 2);
    expect_all_replies(f);
}

static void replies_stay_in_order_when_sockets_are_full(void **state)
{
    struct fixture *f = with_ring(state);
    for (int i = 0; i < 8; i++) {
        uv_os_fd_t fd;
        assert_int_equal(uv_fileno(&f->clients[i].conn.handle, &fd), 0);
        assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &(int){2048 * (i + 1)}, sizeof(int)), 0);
    }
    for (int round = 0; round < 20; round++) {
        send_requests(f, 8, 1 + round % 5);
        run_loop(f);
    }
    assert_true(f->group.output_bytes > 0);
    expect_all_replies(f);
}

static void failed_send_closes_only_its_connection(void **state)
{
    struct fixture *f = with_ring(state);
    send_requests(f, 3, 1);
    shutdown(f->clients[1].peer, SHUT_RD);
    run_loop(f);
    assert_int_equal(f->clients[1].error, -EPIPE);
    expect_replies(f, &f->clients[0]);
    expect_replies(f, &f->clients[2]);
}

static void failed_send_does_not_drop_the_last_request(void **state)
{
    struct fixture *f = with_ring(state);
    send_requests(f, 3, 1);
    shutdown(f->clients[1].peer, SHUT_RD);
    for (int i = 0; i < 3; i++) {
        append_reply(&f->clients[i].conn.out, 0);
        conn_flush_soon(&f->clients[i].conn);
    }

    run_loop(f);
    assert_true(f->clients[1].conn.bytes_in > 0);
    assert_int_equal(f->clients[1].error, -EPIPE);
}

static void replies_wait_for_the_log_and_the_cork(void **state)
{
    struct fixture *f = with_ring(state);
    f->starts_batching = true;
    send_requests(f, CLIENTS, 1);
    conn_group_cork(&f->group, true);
    run_loop(f);
    assert_int_equal(f->group.bytes_out, 0);
    conn_group_cork(&f->group, false);
    run_loop(f);
    assert_int_equal(f->log_flushes, 1);
    expect_all_replies(f);
}

static void replies_precede_the_close_after_bad_input_or_eof(void **state)
{
    struct fixture *f = with_ring(state);
    send_requests(f, 3, 1);
    assert_int_equal(send(f->clients[0].peer, "\xc1", 1, 0), 1);
    f->clients[1].conn.message_bytes_max = 100;
    assert_int_equal(send(f->clients[1].peer, "\x94\x00\x01\xda\x10\x00", 6, 0), 6);
    shutdown(f->clients[2].peer, SHUT_WR);
    run_loop(f);
    assert_int_equal(f->clients[0].error, -EPROTO);
    assert_int_equal(f->clients[1].error, -E2BIG);
    assert_true(f->clients[2].conn.is_closed_by_peer);
    for (int i = 0; i < 3; i++)
        expect_replies(f, &f->clients[i]);
}

/* The first connection has a buffered request. It resumes between two that have none, whichever way the list runs. */
static void output_for_a_connection_that_is_about_to_resume_is_sent(void **state)
{
    struct fixture *f = *state;
    f->pauses = true;
    send_requests(f, 1, 2);
    run_loop(f);
    assert_true(f->clients[0].conn.in.len > 0);
    f->pauses = false;
    f->notified_count = 3;
    conn_pause(&f->clients[1].conn, true);
    conn_pause(&f->clients[2].conn, true);
    conn_pause(&f->clients[1].conn, false);
    conn_pause(&f->clients[0].conn, false);
    conn_pause(&f->clients[2].conn, false);
    run_loop(f);
    expect_all_replies(f);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(replies_of_one_iteration_share_system_calls, setup, teardown),
        cmocka_unit_test_setup_teardown(replies_stay_in_order_when_sockets_are_full, setup, teardown),
        cmocka_unit_test_setup_teardown(failed_send_closes_only_its_connection, setup, teardown),
        cmocka_unit_test_setup_teardown(failed_send_does_not_drop_the_last_request, setup, teardown),
        cmocka_unit_test_setup_teardown(replies_wait_for_the_log_and_the_cork, setup, teardown),
        cmocka_unit_test_setup_teardown(replies_precede_the_close_after_bad_input_or_eof, setup, teardown),
        cmocka_unit_test_setup_teardown(output_for_a_connection_that_is_about_to_resume_is_sent, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
