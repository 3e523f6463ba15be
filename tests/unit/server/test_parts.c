/* Tests writes that arrive in parts, with a real server and a Unix socket. */
#include "kvcore/engine/engine.h"
#include "kvcore/server/server_internal.h"

#include <setjmp.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cmocka.h>

enum { PART_ID = 2, WRITE_ID = 70000, INPUT_BYTES_MAX = 4096 };

static struct {
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    int fd;
    struct buf frame; /* the request that is sent in parts */
    char reply[1024];
    ssize_t reply_len;
} f;

/* Sends the request, and keeps all that the server replies. An id of 0 makes it a notification. */
static void exchange(uint32_t id, struct kv_request request)
{
    struct buf out = {0};
    assert_int_equal(id ? encode_request(&out, id, &request) : encode_notification(&out, &request), 0);
    assert_int_equal(send(f.fd, out.data, out.len, MSG_NOSIGNAL), out.len);
    buf_close(&out);

    for (int i = 0; i < 20; i++)
        uv_run(&f.loop, UV_RUN_NOWAIT);
    f.reply_len = recv(f.fd, f.reply, sizeof f.reply, 0);
}

static bool is_closed(void) { return f.reply_len == 0; }

static struct kv_ref key(void) { return kv_ref_key(bytes_of("key")); }

static bool value_contains(const char *text)
{
    exchange(3, (struct kv_request){.op = KV_OP_GET, .inode = key()});
    assert_true(f.reply_len > 0);
    return memmem(f.reply, (size_t)f.reply_len, text, strlen(text));
}

static void prepare(enum kv_op op, struct bytes value)
{
    f.frame.len = 0;
    assert_int_equal(encode_request(&f.frame, WRITE_ID, &(struct kv_request){op, .inode = key(), .value = value}), 0);
}

static void send_part(uint32_t id, size_t start, size_t end)
{
    exchange(id,
             (struct kv_request){KV_OP_PART, .offset = start, .value = bytes_make(f.frame.data + start, end - start)});
}

static int setup(void **state)
{
    (void)state;
    const struct engine_options engine = {.mode = "server"};
    const struct server_options server = {.connections_max = 10, .input_bytes_max = INPUT_BYTES_MAX};
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct errmsg errmsg;
    memset(&f, 0, sizeof f);
    snprintf(address.sun_path, sizeof address.sun_path, "/tmp/kvfs-test-parts-%ld", (long)getpid());
    uv_loop_init(&f.loop);
    assert_int_equal(engine_open(&f.engine, &f.loop, &engine, &errmsg), 0);
    assert_int_equal(server_new(&f.loop, &f.engine.store, &server, &f.server), 0);
    assert_int_equal(listeners_add_unix(server_listeners(f.server), address.sun_path, &errmsg), 0);

    f.fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    assert_int_equal(connect(f.fd, (struct sockaddr *)&address, sizeof address), 0);
    exchange(3, (struct kv_request){KV_OP_SET, .inode = key(), .value = bytes_of("old,")});
    prepare(KV_OP_APPEND, bytes_of("first,second"));
    return 0;
}

static void on_engine_closed(void *user) { (void)user; }

static void on_server_closed(void *user)
{
    (void)user;
    engine_close(&f.engine, on_engine_closed, NULL);
}

static int teardown(void **state)
{
    (void)state;
    assert_int_equal(f.server->group.input_bytes, 0);
    close(f.fd);
    buf_close(&f.frame);
    server_free(f.server, on_server_closed, NULL);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&f.loop), 0);
    return 0;
}

static void write_has_no_effect_before_its_last_byte(void **state)
{
    (void)state;
    for (size_t at = 0; at < f.frame.len - 1; at++) {
        send_part(PART_ID, at, at + 1);
        assert_true(f.reply_len > 0);
        assert_false(value_contains("first"));
    }
    send_part(0, f.frame.len - 1, f.frame.len);
    assert_true(f.reply_len > 0);
    assert_true(value_contains("old,first,second"));
}

static void first_part_discards_an_unfinished_write(void **state)
{
    (void)state;
    send_part(PART_ID, 0, f.frame.len - 1);
    prepare(KV_OP_APPEND, bytes_of("other"));
    send_part(PART_ID, 0, 5);
    send_part(0, 5, f.frame.len);
    assert_true(value_contains("old,other"));
}

static void missing_part_closes_the_connection(void **state)
{
    (void)state;
    /* The gap is inside the value, where the bytes alone do not reveal it. */
    const char *value = memmem(f.frame.data, f.frame.len, "first", strlen("first"));
    size_t gap = (size_t)(value - f.frame.data);
    send_part(PART_ID, 0, gap);
    assert_false(is_closed());
    send_part(PART_ID, gap + 1, gap + 2);
    assert_true(is_closed());
}

static void bytes_after_the_write_close_the_connection(void **state)
{
    (void)state;
    assert_int_equal(buf_append(&f.frame, "x", 1), 0);
    send_part(0, 0, f.frame.len);
    assert_true(is_closed());
}

static void other_operation_in_parts_closes_the_connection(void **state)
{
    (void)state;
    prepare(KV_OP_PART, bytes_of("x"));
    send_part(0, 0, f.frame.len);
    assert_true(is_closed());
}

static void parts_count_toward_the_limit_for_input(void **state)
{
    (void)state;
    static const char value[2 * INPUT_BYTES_MAX];
    prepare(KV_OP_APPEND, bytes_make(value, sizeof value));
    send_part(PART_ID, 0, INPUT_BYTES_MAX);
    assert_false(is_closed());
    send_part(PART_ID, INPUT_BYTES_MAX, INPUT_BYTES_MAX + 1);
    assert_true(is_closed());
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(write_has_no_effect_before_its_last_byte),
        TEST(first_part_discards_an_unfinished_write),
        TEST(missing_part_closes_the_connection),
        TEST(bytes_after_the_write_close_the_connection),
        TEST(other_operation_in_parts_closes_the_connection),
        TEST(parts_count_toward_the_limit_for_input),
    };
    return cmocka_run_group_tests_name("parts", tests, NULL, NULL);
}
