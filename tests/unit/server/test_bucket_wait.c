/* Tests the order of requests that wait for the bucket, with a real server and a tier whose fetches the test ends. */
#include "kvcore/engine/engine.h"
#include "kvcore/server/server_internal.h"
#include "kvcore/store/exec/store_tier.h"
#include "kvcore/store/migrate/exec_cluster.h"

#include <setjmp.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cmocka.h>

enum { OBJECT_A = 1, OBJECT_B, OBJECT_C, OBJECTS, SETUP_ID = 99 };

static const char cold_value[8192];

static struct {
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    struct store_tier tier;
    struct cold_source source;
    bool is_fetched[OBJECTS];
    uint64_t awaited_object;
    unsigned miss_count;
    int fd;
    struct buf out;
    struct decoder *decoder;
} f;

/* --- the tier --- */

static int find(struct cold_source *source, const struct inode *file, const struct cold_extent *extent,
                const char **ret_data)
{
    (void)source;
    (void)file;
    *ret_data = cold_value;
    if (f.is_fetched[extent->object->id])
        return 0;
    f.awaited_object = extent->object->id;
    f.miss_count++;
    return -EINPROGRESS;
}

static int end_request(struct store_tier *tier, struct exec *exec, int rc)
{
    (void)tier;
    exec->outcome->awaited_object = f.awaited_object;
    f.awaited_object = 0;
    return rc;
}

static bool is_fetching(const struct store_tier *tier, uint64_t object_id)
{
    (void)tier;
    return object_id && !f.is_fetched[object_id];
}

static void end_fetch(uint64_t object_id)
{
    f.is_fetched[object_id] = true;
    store_wake_parked(&f.engine.store);
}

/* --- the client --- */

/* An id of 0 makes it a notification. */
static void add(uint32_t id, struct kv_request request)
{
    assert_int_equal(id ? encode_request(&f.out, id, &request) : encode_notification(&f.out, &request), 0);
}

static void get(uint32_t id, const char *key)
{
    add(id, (struct kv_request){KV_OP_GET, .inode = kv_ref_key(bytes_of(key))});
}

static void set(uint32_t id, const char *key)
{
    add(id, (struct kv_request){KV_OP_SET, .inode = kv_ref_key(bytes_of(key)), .value = bytes_of("warm")});
}

static void ping(uint32_t id) { add(id, (struct kv_request){.op = KV_OP_PING}); }

static void select_stream(uint32_t stream) { add(0, (struct kv_request){KV_OP_STREAM, .ticket = stream}); }

static void name_client(void) { snprintf(LIST_FIRST(&f.server->clients)->session->client, 8, "test"); }

static void run_loop(void)
{
    for (int i = 0; i < 50; i++)
        uv_run(&f.loop, UV_RUN_NOWAIT);
}

/* Sends the added requests. Returns the ids of the replies in their order, with 0 for a notification. */
static const char *exchange(void)
{
    static char ids[256];
    char input[4 * sizeof cold_value];
    if (f.out.len)
        assert_int_equal(send(f.fd, f.out.data, f.out.len, MSG_NOSIGNAL), f.out.len);
    f.out.len = 0;
    run_loop();

    ssize_t len = recv(f.fd, input, sizeof input, 0);
    ids[0] = '\0';
    for (ssize_t at = 0; at < len;) {
        struct frame_scan scan = {0};
        struct message message;
        assert_int_equal(frame_scan(&scan, input + at, (size_t)(len - at)), 1);
        assert_int_equal(message_decode(f.decoder, bytes_make(input + at, scan.at), &message), 0);
        sprintf(ids + strlen(ids), "%s%u", at ? " " : "", message.type == MESSAGE_RESPONSE ? message.id : 0);
        at += (ssize_t)scan.at;
    }
    return ids;
}

/* --- the fixture --- */

static void add_cold_file(const char *key, uint64_t object_id)
{
    const struct bytes value = bytes_make(cold_value, sizeof cold_value);
    add(SETUP_ID, (struct kv_request){KV_OP_SET, .inode = kv_ref_key(bytes_of(key)), .value = value});
    add(SETUP_ID, (struct kv_request){KV_OP_STAT, .inode = kv_ref_key(bytes_of(key))});
    exchange();

    struct cold_object object = {.id = object_id, .length = sizeof cold_value};
    char encoded[EXTENT_ENCODED_BYTES_MAX];
    const char *end = cold_extent_encode(encoded, &(struct cold_extent){.object = &object, .length = object.length});
    struct exec exec = exec_begin_internal(&f.engine.store);
    struct effect effect = exec_effect(&exec, EFFECT_UPLOADED);
    effect.id = f.server->reply.attr.id;
    effect.value = bytes_make(encoded, (size_t)(end - encoded));
    assert_int_equal(exec_apply(&exec, &effect), 0);
    exec_end(&exec);
}

static int setup(void **state)
{
    (void)state;
    const struct engine_options engine = {.mode = "server"};
    const struct server_options server = {.connections_max = 10, .input_bytes_max = 1 << 20};
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct errmsg errmsg;
    memset(&f, 0, sizeof f);
    f.decoder = decoder_new();
    snprintf(address.sun_path, sizeof address.sun_path, "/tmp/kvfs-test-bucket-wait-%ld", (long)getpid());
    uv_loop_init(&f.loop);
    assert_int_equal(engine_open(&f.engine, &f.loop, &engine, &errmsg), 0);
    assert_int_equal(server_new(&f.loop, &f.engine.store, &server, &f.server), 0);
    assert_int_equal(listeners_add_unix(server_listeners(f.server), address.sun_path, &errmsg), 0);
    f.fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    assert_int_equal(connect(f.fd, (struct sockaddr *)&address, sizeof address), 0);

    add_cold_file("a", OBJECT_A);
    add_cold_file("b", OBJECT_B);
    add_cold_file("c", OBJECT_C);
    f.source.find = find;
    f.tier = (struct store_tier){
        .max_bytes = UINT64_MAX, .is_backlog_known = true, .end_request = end_request, .is_fetching = is_fetching};
    f.engine.store.options.memory_bytes_max = 64 << 20;
    f.engine.store.state.tree->cold.source = &f.source;
    f.engine.store.tier = &f.tier;
    return 0;
}

static void on_engine_closed(void *user) { (void)user; }

static void on_server_closed(void *user)
{
    (void)user;
    f.engine.store.tier = NULL;
    engine_close(&f.engine, on_engine_closed, NULL);
}

static int teardown(void **state)
{
    (void)state;
    close(f.fd);
    buf_close(&f.out);
    decoder_free(f.decoder);
    server_free(f.server, on_server_closed, NULL);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&f.loop), 0);
    return 0;
}

/* --- tests --- */

static void cold_read_delays_only_its_own_stream(void **state)
{
    (void)state;
    select_stream(1);
    get(1, "a");
    set(2, "a");
    select_stream(2);
    set(3, "other");
    select_stream(1);
    get(4, "other");
    ping(5);
    assert_string_equal(exchange(), "3 5");

    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1 2 4");
    get(6, "other");
    assert_string_equal(exchange(), "6");
}

static void stream_stays_blocked_while_another_continues(void **state)
{
    (void)state;
    select_stream(1);
    get(1, "a");
    set(2, "x");
    select_stream(2);
    get(3, "b");
    set(4, "y");
    assert_string_equal(exchange(), "");

    end_fetch(OBJECT_B);
    assert_string_equal(exchange(), "3 4");
    assert_int_equal(f.miss_count, 2); /* the first read has not run again */
    select_stream(1);
    set(5, "z");
    assert_string_equal(exchange(), "");

    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1 2 5");
}

static void second_cold_read_blocks_the_stream_again(void **state)
{
    (void)state;
    select_stream(1);
    get(1, "a");
    get(2, "b");
    set(3, "b");
    assert_string_equal(exchange(), "");
    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1");
    end_fetch(OBJECT_B);
    assert_string_equal(exchange(), "2 3");
}

static void wait_in_stream_zero_blocks_all_streams_but_no_ping(void **state)
{
    (void)state;
    name_client();
    get(1, "a");
    select_stream(1);
    set(2, "a");
    ping(3);
    select_stream(0);
    set(4, "a");
    set(5, "a");
    assert_string_equal(exchange(), "3");
    assert_int_equal(f.server->parked.count, 2); /* the rest has paused the connection */

    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1 2 4 5");
}

static void full_queue_pauses_the_connection_and_keeps_the_order(void **state)
{
    (void)state;
    select_stream(1);
    get(1, "a");
    assert_string_equal(exchange(), "");

    f.engine.store.runtime.is_parking_full = true;
    set(2, "a");
    set(3, "a");
    assert_string_equal(exchange(), "");
    assert_int_equal(f.server->parked.count, 1);

    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1 2 3");
}

static void parked_write_waits_for_uploads(void **state)
{
    (void)state;
    struct store *store = &f.engine.store;
    const struct bytes value = bytes_make(cold_value, sizeof cold_value);
    add(SETUP_ID, (struct kv_request){KV_OP_SET, .inode = kv_ref_key(bytes_of("hot")), .value = value});
    select_stream(1);
    get(1, "a");
    add(2, (struct kv_request){KV_OP_SET, .inode = kv_ref_key(bytes_of("new")), .value = value});
    assert_string_equal(exchange(), "99");

    f.tier.backlog_bytes = store->options.memory_bytes_max = store_memory_used(store) + sizeof cold_value;
    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1");
    assert_int_equal(f.tier.write_waits, 1);

    store->options.memory_bytes_max = 64 << 20;
    store_wake_parked(store);
    assert_string_equal(exchange(), "2");
    assert_int_equal(f.server->reply.error, 0);
}

static bool has_lease;

static bool check_lease(void *user)
{
    (void)user;
    return has_lease;
}

static void requests_that_have_waited_for_the_lease_keep_their_order(void **state)
{
    (void)state;
    has_lease = false;
    server_use_lease(f.server, check_lease, NULL);
    get(1, "a");
    set(2, "a");
    assert_string_equal(exchange(), "");

    has_lease = true;
    server_lease_restored(f.server);
    assert_string_equal(exchange(), "");
    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1 2");
}

static void reads_of_a_mount_without_leases_delay_nothing(void **state)
{
    (void)state;
    add(0, (struct kv_request){KV_OP_MOUNTED, .name = bytes_of("host:/mnt")});
    get(1, "a");
    get(2, "b");
    set(3, "other");
    assert_string_equal(exchange(), "3");
    end_fetch(OBJECT_B);
    assert_string_equal(exchange(), "2");
}

static void waiting_write_of_a_mount_delays_no_ping(void **state)
{
    (void)state;
    add(0, (struct kv_request){KV_OP_MOUNTED, .name = bytes_of("host:/mnt")});
    add(SETUP_ID,
        (struct kv_request){KV_OP_SETATTR, .inode = kv_ref_key(bytes_of("a")), .options = KV_OPT_SIZE, .size = 4});
    assert_string_equal(exchange(), "99");

    add(1, (struct kv_request){KV_OP_INCR, .inode = kv_ref_key(bytes_of("a"))});
    set(2, "a");
    get(3, "a");
    ping(4);
    assert_string_equal(exchange(), "4");
    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1 2 3");
}

static void paused_request_is_woken_by_its_own_object(void **state)
{
    (void)state;
    select_stream(1);
    get(1, "a");
    get(2, "b");
    assert_string_equal(exchange(), "");
    f.engine.store.runtime.is_parking_full = true;
    select_stream(2);
    get(3, "c");
    assert_string_equal(exchange(), "");

    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1");
    end_fetch(OBJECT_C);
    assert_string_equal(exchange(), "3");
}

static void disconnect_drops_the_waiting_requests(void **state)
{
    (void)state;
    select_stream(1);
    get(1, "a");
    set(2, "a");
    exchange();
    assert_int_equal(bucket_wait_count(f.server), 2);
    assert_int_equal(f.engine.store.runtime.parked, 0); /* that counts the waits for a migration */

    shutdown(f.fd, SHUT_RDWR);
    run_loop();
    assert_int_equal(bucket_wait_count(f.server), 0);
    assert_int_equal(f.server->parked.bytes, 0);
}

static void expect_slow_request_in_bucket_phase(void)
{
    struct slowlog *slowlog = &f.engine.store.activity.slowlog;
    assert_int_equal(slowlog_configure(slowlog, 0, 1), 0);
    get(1, "a");
    exchange();
    end_fetch(OBJECT_A);
    assert_string_equal(exchange(), "1");
    assert_true(slowlog->entries[0].phase_ns[PHASE_BUCKET] > 0);
    assert_int_equal(slowlog->entries[0].phase_ns[PHASE_MIGRATION], 0);
}

static void slow_log_attributes_a_paused_wait(void **state)
{
    (void)state;
    expect_slow_request_in_bucket_phase();
}

static void slow_log_attributes_a_parked_wait(void **state)
{
    (void)state;
    select_stream(1);
    expect_slow_request_in_bucket_phase();
}

static void node_requests_streams_once_it_has_a_bucket(void **state)
{
    (void)state;
    f.engine.store.tier = NULL;
    add(0, (struct kv_request){KV_OP_SUPPORTS, .name = bytes_of("streams")});
    ping(1);
    assert_string_equal(exchange(), "1");

    f.engine.store.tier = &f.tier;
    ping(2);
    ping(3);
    assert_string_equal(exchange(), "0 2 3");
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(cold_read_delays_only_its_own_stream),
        TEST(stream_stays_blocked_while_another_continues),
        TEST(second_cold_read_blocks_the_stream_again),
        TEST(wait_in_stream_zero_blocks_all_streams_but_no_ping),
        TEST(full_queue_pauses_the_connection_and_keeps_the_order),
        TEST(parked_write_waits_for_uploads),
        TEST(requests_that_have_waited_for_the_lease_keep_their_order),
        TEST(reads_of_a_mount_without_leases_delay_nothing),
        TEST(waiting_write_of_a_mount_delays_no_ping),
        TEST(paused_request_is_woken_by_its_own_object),
        TEST(disconnect_drops_the_waiting_requests),
        TEST(slow_log_attributes_a_paused_wait),
        TEST(slow_log_attributes_a_parked_wait),
        TEST(node_requests_streams_once_it_has_a_bucket),
    };
    return cmocka_run_group_tests_name("bucket_wait", tests, NULL, NULL);
}
