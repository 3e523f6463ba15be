/* Tests that a new client continues its predecessor's session at a real server. */
#include "kvcore/base/log.h"
#include "kvcore/client/channel_internal.h"
#include "kvcore/client/client_internal.h"
#include "kvcore/client/resume.h"
#include "kvcore/engine/engine.h"
#include "kvcore/server/server.h"
#include "tests/support/reserved_port.h"
#include "tests/unit/client/memory_log.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct {
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    struct address address;
    struct client *client;
    struct resume_log log;
    struct buf records;
    uint32_t starts;
} f;

static int start_client(void)
{
    struct buf inherited = {0};
    assert_int_equal(buf_append(&inherited, f.records.data, f.records.len), 0);
    assert_int_equal(client_new(&f.loop, &f.address, &(struct client_options){.resumable = true}, &f.client), 0);
    f.log = memory_log(&f.records, f.starts++);
    int rc = client_resume(f.client, &f.log, buf_bytes(&inherited));
    buf_close(&inherited);
    return rc;
}

/* A disconnected client sends no `bye`. */
static void kill_client(void)
{
    channel_break(f.client->seed->channel, "killed");
    client_free(f.client, NULL, NULL);
}

static void restart_client(void)
{
    kill_client();
    assert_int_equal(start_client(), 0);
}

static int64_t increment(void)
{
    const struct kv_request request = {KV_OP_INCR, .inode = kv_ref_key(bytes_of("n")), .delta = 1};
    const struct kv_reply *reply = client_call(f.client, &request);
    assert_int_equal(reply->error, 0);
    return reply->integer;
}

static size_t session_count(void) { return f.engine.store.state.sessions.by_key.count; }

static int setup(void **state)
{
    struct engine_options engine = {.mode = "server", .lease_ms = LEASE_MS_MAX};
    struct server_options server = {.connections_max = 100, .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT};
    struct errmsg errmsg;
    (void)state;
    memset(&f, 0, sizeof f);
    f.address = (struct address){.kind = ADDRESS_TCP, .host = "127.0.0.1", .port = reserve_port()};
    uv_loop_init(&f.loop);
    store_config_init(&engine.config);
    assert_int_equal(engine_open(&f.engine, &f.loop, &engine, &errmsg), 0);
    assert_int_equal(engine_load_now(&f.engine, &errmsg), 0);
    assert_int_equal(server_new(&f.loop, &f.engine.store, &server, &f.server), 0);
    assert_int_equal(listeners_add_tcp(server_listeners(f.server), &f.address, 1, &errmsg), 0);
    assert_int_equal(start_client(), 0);
    assert_int_equal(increment(), 1);
    return 0;
}

static void on_engine_closed(void *user) { buf_close(user); }

static void on_server_closed(void *user) { engine_close(user, on_engine_closed, &f.records); }

static int teardown(void **state)
{
    (void)state;
    kill_client();
    server_free(f.server, on_server_closed, &f.engine);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    return uv_loop_close(&f.loop);
}

static void first_write_of_each_successor_executes_in_the_same_session(void **state)
{
    (void)state;
    for (int64_t count = 2; count < 10; count++) {
        if (count % 3 == 0) {
            restart_client(); /* this one never connects, and compacts the log */
            f.records.len = 0;
            client_save(f.client);
        }
        restart_client();
        assert_int_equal(increment(), count);
    }
    assert_int_equal(session_count(), 1);
}

static void successor_starts_above_a_wrapped_message_id(void **state)
{
    (void)state;
    f.client->seed->channel->table.slots[0]->id = 0xffff0000;
    assert_int_equal(increment(), 2);
    assert_int_equal(increment(), 3);
    restart_client();
    assert_int_equal(increment(), 4);
}

static void exhausted_wrap_count_starts_a_new_session(void **state)
{
    (void)state;
    RESUME_LOG_PUT(&f.log, RESUME_ROUND, UINT32_MAX);
    for (int64_t count = 2; count < 4; count++) {
        restart_client();
        assert_int_equal(increment(), count);
        assert_int_equal(session_count(), 2);
        assert_true(client_may_have_lost_state(f.client));
    }
}

static void session_at_a_node_without_wrap_counts_is_not_resumed(void **state)
{
    (void)state;
    f.client->seed->channel->table.supports_round = false;
    client_save(f.client);
    restart_client();
    assert_int_equal(increment(), 2);
    assert_int_equal(session_count(), 2);
}

static void unknown_record_is_skipped_and_a_truncated_one_is_rejected(void **state)
{
    (void)state;
    RESUME_LOG_PUT_DATA(&f.log, 99, bytes_of("later"), 1, 2);
    restart_client();
    assert_int_equal(increment(), 2);
    kill_client();
    f.records.len--;
    assert_int_equal(start_client(), -EPROTO);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(first_write_of_each_successor_executes_in_the_same_session),
        TEST(successor_starts_above_a_wrapped_message_id),
        TEST(exhausted_wrap_count_starts_a_new_session),
        TEST(session_at_a_node_without_wrap_counts_is_not_resumed),
        TEST(unknown_record_is_skipped_and_a_truncated_one_is_rejected),
    };
    signal(SIGPIPE, SIG_IGN);
    log_set_level(LOG_LEVEL_ERROR);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
