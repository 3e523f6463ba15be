/* Tests that pipelined requests, which share a walk of their keys and a reading of the clock, behave like requests that
 * are sent one at a time. */
#include "kvcore/base/error.h"
#include "kvcore/engine/engine.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/message.h"
#include "kvcore/server/server.h"
#include "tests/support/rng.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cmocka.h>

enum { PIPELINE_MAX = 40, KEY_BYTES = 16, VALUE_BYTES = 300 };

/* A server and one connection to it. */
struct node {
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    struct decoder *decoder;
    int fd;
    char input[1 << 16];
    size_t len, consumed;
};

static struct node pipelined, single;

static void node_open(struct node *node, const char *name)
{
    struct engine_options engine = {.mode = "server"};
    struct server_options server = {.connections_max = 2, .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT};
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct errmsg errmsg;
    memset(node, 0, sizeof *node);
    snprintf(address.sun_path, sizeof address.sun_path, "/tmp/kvfs-test-%s-%ld", name, (long)getpid());
    uv_loop_init(&node->loop);
    assert_int_equal(engine_open(&node->engine, &node->loop, &engine, &errmsg), 0);
    assert_int_equal(server_new(&node->loop, &node->engine.store, &server, &node->server), 0);
    assert_int_equal(listeners_add_unix(server_listeners(node->server), address.sun_path, &errmsg), 0);
    node->decoder = decoder_new();
    node->fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    assert_int_equal(connect(node->fd, (struct sockaddr *)&address, sizeof address), 0);
}

static void on_engine_closed(void *user) { (void)user; }

static void on_server_closed(void *engine) { engine_close(engine, on_engine_closed, NULL); }

static void node_close(struct node *node)
{
    close(node->fd);
    decoder_free(node->decoder);
    server_free(node->server, on_server_closed, &node->engine);
    uv_run(&node->loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&node->loop), 0);
}

static int setup(void **state)
{
    (void)state;
    node_open(&pipelined, "pipelined");
    node_open(&single, "single");
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    node_close(&pipelined);
    node_close(&single);
    return 0;
}

/* All earlier replies must have been received. */
static void send_requests(struct node *node, const struct kv_request *requests, size_t count)
{
    struct buf out = {0};
    node->len = node->consumed = 0;
    for (size_t i = 0; i < count; i++)
        assert_int_equal(encode_request(&out, 0, &requests[i]), 0);
    assert_int_equal(send(node->fd, out.data, out.len, MSG_NOSIGNAL), out.len);
    buf_close(&out);
}

static struct kv_reply receive_reply(struct node *node, enum kv_op op)
{
    struct frame_scan scan = {0};
    struct message message;
    struct kv_reply reply;
    while (frame_scan(&scan, node->input + node->consumed, node->len - node->consumed) == 0) {
        uv_run(&node->loop, UV_RUN_NOWAIT);
        ssize_t len = recv(node->fd, node->input + node->len, sizeof node->input - node->len, 0);
        assert_true(len > 0 || (len < 0 && errno == EAGAIN));
        node->len += len > 0 ? (size_t)len : 0;
    }
    assert_int_equal(message_decode(node->decoder, bytes_make(node->input + node->consumed, scan.at), &message), 0);
    assert_int_equal(decode_result(node->decoder, op, 0, &reply), 0);
    node->consumed += scan.at;
    return reply;
}

/* Returns one of a few short keys, so that requests interfere. Some keys are invalid. */
static struct bytes random_key(struct rng *rng, char *buffer)
{
    static const char *const invalid[] = {"a/", "/a", "a//b", "a/./b", "a/../b", ""};
    if (rng_below(rng, 30) == 0)
        return bytes_of(invalid[rng_below(rng, sizeof invalid / sizeof *invalid)]);
    size_t len = 2 * rng_below(rng, 3) + 1;
    for (size_t i = 0; i < len; i++)
        buffer[i] = i % 2 ? '/' : (char)('a' + rng_below(rng, 3));
    return bytes_make(buffer, len);
}

struct request_data {
    char key[KEY_BYTES], target[KEY_BYTES], value[VALUE_BYTES];
};

static struct kv_request random_request(struct rng *rng, struct request_data *data)
{
    static const enum kv_op common[] = {KV_OP_GET, KV_OP_GET, KV_OP_SET, KV_OP_STAT};
    static const enum kv_op rare[] = {KV_OP_UNLINK, KV_OP_RMDIR,  KV_OP_RENAME,  KV_OP_LINK,
                                      KV_OP_APPEND, KV_OP_EXPIRE, KV_OP_SYMLINK, KV_OP_UNLINK};
    struct kv_request request = {.op = rng_below(rng, 4) ? common[rng_below(rng, 4)] : rare[rng_below(rng, 8)]};
    request.inode = kv_ref_key(random_key(rng, data->key));
    request.target = kv_ref_key(random_key(rng, data->target));
    memset(data->value, (int)rng_below(rng, 256), VALUE_BYTES);
    request.value = bytes_make(data->value, rng_below(rng, 4) ? 8 : rng_below(rng, VALUE_BYTES));
    if (request.op == KV_OP_SYMLINK)
        request.value = request.target.name;
    if (request.op == KV_OP_EXPIRE) /* now, or long after the test */
        request.ttl_ms = (int64_t)rng_below(rng, 2) * 3600000;
    return request;
}

static void pipelined_requests_get_the_same_replies(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    struct request_data data[PIPELINE_MAX];
    struct kv_request requests[PIPELINE_MAX];
    unsigned values = 0;
    for (int round = 0; round < 600; round++) {
        size_t count = 1 + rng_below(&rng, PIPELINE_MAX);
        for (size_t i = 0; i < count; i++)
            requests[i] = random_request(&rng, &data[i]);
        send_requests(&pipelined, requests, count);
        for (size_t i = 0; i < count; i++) {
            send_requests(&single, &requests[i], 1);
            struct kv_reply expected = receive_reply(&single, requests[i].op);
            struct kv_reply reply = receive_reply(&pipelined, requests[i].op);
            assert_int_equal(reply.error, expected.error);
            if (reply.error == 0 && reply.kind == KV_REPLY_BYTES) {
                assert_true(bytes_equal(kv_reply_bytes(&reply), kv_reply_bytes(&expected)));
                values++;
            } else if (reply.error == 0 && reply.kind == KV_REPLY_ATTR) {
                assert_int_equal(reply.attr.mode, expected.attr.mode);
                assert_int_equal(reply.attr.size, expected.attr.size);
            }
        }
    }
    assert_true(values > 200);
    tree_verify(pipelined.engine.store.state.tree);
}

/* The second request's key has the same address and length in the server's input buffer as a key of the first batch. */
static void resolved_keys_do_not_outlive_their_batch(void **state)
{
    (void)state;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("a")), .value = bytes_of("value")};
    struct kv_request gets[] = {{.op = KV_OP_GET, .inode = set.inode}, {.op = KV_OP_PING}};
    send_requests(&pipelined, &set, 1);
    assert_int_equal(receive_reply(&pipelined, KV_OP_SET).error, 0);
    send_requests(&pipelined, gets, 2);
    assert_int_equal(receive_reply(&pipelined, KV_OP_GET).error, 0);
    assert_int_equal(receive_reply(&pipelined, KV_OP_PING).error, 0);
    gets[0].inode.name = bytes_of("b");
    send_requests(&pipelined, gets, 1);
    assert_int_equal(receive_reply(&pipelined, KV_OP_GET).error, -ENOENT);
}

static void timestamps_increase_and_are_not_older_than_the_request(void **state)
{
    (void)state;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("a"))};
    struct kv_request stat = {.op = KV_OP_STAT, .inode = set.inode}, requests[] = {set, stat, set, stat};
    for (int round = 0; round < 100; round++) {
        int64_t before_ns = clock_real_ns(clock_system());
        send_requests(&pipelined, requests, 4);
        for (int i = 0; i < 2; i++) {
            assert_int_equal(receive_reply(&pipelined, KV_OP_SET).error, 0);
            int64_t mtime_ns = receive_reply(&pipelined, KV_OP_STAT).attr.mtime_ns;
            assert_true(mtime_ns > before_ns);
            before_ns = mtime_ns;
        }
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(pipelined_requests_get_the_same_replies, setup, teardown),
        cmocka_unit_test_setup_teardown(resolved_keys_do_not_outlive_their_batch, setup, teardown),
        cmocka_unit_test_setup_teardown(timestamps_increase_and_are_not_older_than_the_request, setup, teardown),
    };
    return cmocka_run_group_tests_name("pipeline", tests, NULL, NULL);
}
