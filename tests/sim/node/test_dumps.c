/* Tests the deadlines and limits of the operation `dump`, and the items that `kv dump` reads from its snapshot. */
#include "kvcore/cli/copy/download.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>

#include <cmocka.h>

enum { SECOND_MS = 1000, HOUR_MS = 3600000, NS_PER_MS = 1000000, VALUE_BYTES = 128 << 10 };

static struct node_sim node;
static struct client_sim client;
static struct store *const store = &node.engine.store;

static int call(struct kv_request request) { return client_sim_call(&client, &node, &request); }

static int step(uint64_t ticket, const char *name)
{
    return call((struct kv_request){.op = KV_OP_DUMP, .name = bytes_of(name), .ticket = ticket});
}

/* Starts a node that has dump 1 open. */
static int begin(void **state)
{
    (void)state;
    loop_sim_begin();
    node_sim_init(&node, 1);
    node.config.memory_bytes_max = 128 << 20;
    node_sim_start(&node);
    client_sim_open(&client, &node);
    return step(1, "open");
}

static int end(void **state)
{
    (void)state;
    node_sim_stop(&node);
    client_sim_close(&client);
    node_sim_free(&node);
    return 0;
}

/* --- pauses --- */

static void a_pause_ends_at_its_first_deadline_without_a_request(void **state)
{
    (void)state;
    assert_int_equal(step(1, "pause"), 0);
    node_sim_pass_time(&node, DUMP_PAUSE_MS - SECOND_MS);
    assert_int_equal(step(1, "pause"), 0);
    assert_true(store->runtime.is_paused_for_dump);
    uint64_t generation = store->state.ownership.generation;
    node_sim_pass_time(&node, SECOND_MS);
    assert_false(store->runtime.is_paused_for_dump);
    assert_int_not_equal(store->state.ownership.generation, generation); /* parked renames run again */
    assert_int_equal(step(1, "resume"), -ECANCELED);
}

static void a_shard_stays_paused_until_the_last_dump_resumes_or_closes(void **state)
{
    (void)state;
    assert_int_equal(step(2, "open"), 0);
    assert_int_equal(step(1, "pause"), 0);
    assert_int_equal(step(2, "pause"), 0);
    assert_int_equal(step(2, "resume"), 0);
    assert_true(store->runtime.is_paused_for_dump);
    assert_int_equal(step(1, "close"), 0);
    assert_false(store->runtime.is_paused_for_dump);
}

/* Another primary may have moved inodes meanwhile. */
static void a_pause_does_not_survive_a_promotion(void **state)
{
    (void)state;
    store->runtime.promotions++;
    assert_int_equal(step(1, "pause"), 0);
    assert_int_equal(step(1, "start"), 0);
    store->runtime.promotions++;
    assert_int_equal(step(1, "resume"), -ENOENT);
}

static void a_demotion_ends_a_pause(void **state)
{
    (void)state;
    assert_int_equal(step(1, "pause"), 0);
    store->role.is_replica = true;
    node_sim_pass_time(&node, SECOND_MS);
    store->role.is_replica = false;
    assert_int_equal(step(1, "resume"), -ENOENT);
}

static void a_paused_dump_does_not_start_while_slots_change_their_owner(void **state)
{
    (void)state;
    const enum migration_stage stages[] = {STAGE_FROZEN, STAGE_IMPORTED, STAGE_IMPORTING};
    for (size_t i = 0; i < 3; i++) {
        store->state.ownership.stage = stages[i];
        int pause_rc = step(1, "pause"), start_rc = step(1, "start");
        store->state.ownership.stage = STAGE_NONE;
        assert_int_equal(pause_rc, stages[i] == STAGE_IMPORTING ? 0 : -EAGAIN);
        assert_int_equal(start_rc, pause_rc);
    }
}

/* --- limits --- */

static void only_an_idle_dump_is_closed(void **state)
{
    (void)state;
    assert_int_equal(step(2, "open"), 0);
    node_sim_pass_time(&node, DUMP_IDLE_MS - SECOND_MS);
    assert_int_equal(step(2, "start"), 0);
    node_sim_pass_time(&node, SECOND_MS);
    assert_int_equal(step(1, "start"), -ENOENT);
    assert_int_equal(step(2, "read"), 0);
}

static void the_number_of_dumps_is_limited(void **state)
{
    (void)state;
    for (uint64_t ticket = 1; ticket <= DUMPS_MAX; ticket++)
        assert_int_equal(step(ticket, "open"), 0);
    assert_int_equal(step(DUMPS_MAX + 1, "open"), -EBUSY);
    assert_int_equal(step(1, "close"), 0);
    assert_int_equal(step(DUMPS_MAX + 1, "open"), 0);
}

static void a_read_fails_before_the_start_and_after_a_lost_reply(void **state)
{
    (void)state;
    assert_int_equal(step(1, "read"), -ENOENT);
    assert_int_equal(step(1, "rewind"), -EINVAL);
    assert_int_equal(step(1, "start"), 0);
    do
        assert_int_equal(step(1, "read"), 0);
    while (!kv_reply_bytes(&client.reply).len);
    assert_int_equal(step(1, "read"), -ENOENT);
}

static void set_large_keys(unsigned count, size_t bytes)
{
    static char value[VALUE_BYTES];
    char key[16];
    memset(value, 'v', bytes);
    for (unsigned i = 0; i < count; i++) {
        snprintf(key, sizeof key, "%u", i);
        assert_int_equal(call(request_set(key, bytes_make(value, bytes), NULL)), 0);
    }
}

static void only_the_dump_that_keeps_most_memory_is_aborted(void **state)
{
    (void)state;
    unsigned count = (unsigned)(snapshots_overhead_max(store) / VALUE_BYTES) + 8;
    set_large_keys(count, VALUE_BYTES);
    assert_int_equal(step(1, "start"), 0);
    set_large_keys(count / 2, 1);
    assert_int_equal(step(1, "start"), 0);
    assert_int_equal(step(2, "open"), 0);
    assert_int_equal(step(2, "start"), 0);
    set_large_keys(count, 1);
    assert_int_equal(step(1, "read"), -ENOMEM);
    assert_int_equal(step(2, "read"), 0);
}

/* --- the client --- */

/* Downloads a snapshot, and returns the expiry time of the key's item, or -1 if there is no such item. */
static int64_t dumped_expiry_ns(const char *key)
{
    struct cli cli = {.command = &(struct command){.name = "dump", .flags = CMD_READ_ONLY}, .loop = &node.loop};
    struct copy copy = {.cli = &cli};
    struct download download = {0};
    struct copy_item item;
    char address[sizeof node.socket.sun_path + 16];
    int64_t expires_ns = -1;
    snprintf(address, sizeof address, "kv+unix://%s", node.socket.sun_path);
    assert_int_equal(cli_locate(&cli, address, "-s"), 0);
    assert_int_equal(download_run(&download, &copy, node.socket.sun_path, NULL), EXIT_OK);
    cli_disconnect(&cli);
    struct item_source *source = source_download_new(&cli, &download);
    while (source->next(source, &copy, &item) > 0)
        if (strcmp(item.path, key) == 0)
            expires_ns = item.expires_ns;
    source->close(source);
    download_close(&download);
    return expires_ns;
}

static void a_dumped_key_keeps_its_ttl_after_a_clock_step(void **state)
{
    (void)state;
    struct kv_request request = request_set("hour", bytes_of("x"), NULL);
    request.options = KV_OPT_TTL;
    request.ttl_ms = HOUR_MS;
    assert_int_equal(call(request), 0);
    assert_int_equal(call(request_set("permanent", bytes_of("x"), NULL)), 0);
    for (int hours = -5; hours <= 5; hours += 10) {
        loop_sim_set_wall(hours * HOUR_MS);
        node_sim_pass_time(&node, SECOND_MS);
        int64_t ttl_ms = (dumped_expiry_ns("hour") - clock_real_ns(clock_system())) / NS_PER_MS;
        assert_in_range(ttl_ms, HOUR_MS - 60 * SECOND_MS, HOUR_MS);
        assert_int_equal(dumped_expiry_ns("permanent"), 0);
    }
    uv_timer_stop(&node.engine.expiry_timer); /* the snapshot then has an expired key */
    loop_sim_advance(HOUR_MS);
    assert_int_equal(dumped_expiry_ns("hour"), -1);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)
    const struct CMUnitTest tests[] = {
        TEST(a_pause_ends_at_its_first_deadline_without_a_request),
        TEST(a_shard_stays_paused_until_the_last_dump_resumes_or_closes),
        TEST(a_pause_does_not_survive_a_promotion),
        TEST(a_demotion_ends_a_pause),
        TEST(a_paused_dump_does_not_start_while_slots_change_their_owner),
        TEST(only_an_idle_dump_is_closed),
        TEST(the_number_of_dumps_is_limited),
        TEST(a_read_fails_before_the_start_and_after_a_lost_reply),
        TEST(only_the_dump_that_keeps_most_memory_is_aborted),
        TEST(a_dumped_key_keeps_its_ttl_after_a_clock_step),
    };
    return cmocka_run_group_tests(tests, node_sim_setup_logging, NULL);
}
