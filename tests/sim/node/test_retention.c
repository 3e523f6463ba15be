/* Tests which snapshots and how much history a node keeps, and that removing the rest is safe. */
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>

#include <cmocka.h>

enum { BASES = 7, MB = 1 << 20, NS_PER_MS = 1000000, DAY_MS = 86400000, TICKS_MAX = 1000 };

/* --- the plan --- */

/* Plans for the empty store and six snapshots of 10 bytes. The bases are 10 ms and 100 bytes of log apart, and the last
 * one is new. `expected` has a K for each base that is kept. */
static void expect_plan(size_t keep, int64_t history_ms, uint64_t bytes_max, uint64_t free_bytes, const char *expected)
{
    const struct retention_policy policy = {keep, history_ms, BASES * 10 * NS_PER_MS, bytes_max};
    struct recovery_base bases[BASES];
    bool kept[BASES];
    char found[BASES + 1] = "";
    for (unsigned i = 0; i < BASES; i++)
        bases[i] = (struct recovery_base){i > 0, i, (i + 1) * 10 * NS_PER_MS, i ? 10 : 0, 100};
    retention_plan(&policy, bases, BASES, free_bytes, kept);
    for (unsigned i = 0; i < BASES; i++)
        found[i] = kept[i] ? 'K' : '.';
    assert_string_equal(found, expected);
}

static void the_newest_snapshots_are_kept_whatever_the_limits(void **state)
{
    (void)state;
    expect_plan(2, 0, UINT64_MAX, UINT64_MAX, ".....KK");
    expect_plan(3, DAY_MS, 0, 0, "....KKK");
    expect_plan(BASES, 0, UINT64_MAX, UINT64_MAX, ".KKKKKK");
}

static void the_history_starts_at_the_last_base_before_its_span(void **state)
{
    (void)state;
    expect_plan(1, 20, UINT64_MAX, UINT64_MAX, "....KKK");
    expect_plan(1, 21, UINT64_MAX, UINT64_MAX, "...KKKK");
    expect_plan(1, 60, UINT64_MAX, UINT64_MAX, "K.K.K.K");
}

static void the_history_stays_within_its_size_limit(void **state)
{
    (void)state;
    expect_plan(1, DAY_MS, 610, UINT64_MAX, "K..K..K");
    expect_plan(1, DAY_MS, 609, UINT64_MAX, ".K..K.K");
    expect_plan(1, DAY_MS, 109, UINT64_MAX, "......K");
}

static void the_history_takes_a_quarter_of_the_space_that_is_free_without_it(void **state)
{
    (void)state;
    expect_plan(1, DAY_MS, UINT64_MAX, 1800, "K..K..K");
    expect_plan(1, DAY_MS, UINT64_MAX, 1780, ".K..K.K");
}

static void an_unreadable_snapshot_does_not_start_the_history(void **state)
{
    (void)state;
    const struct retention_policy policy = {1, 10, 100 * NS_PER_MS, UINT64_MAX};
    const struct recovery_base bases[] = {{true, 1, 1, 10, 10}, {true, 2, 0, 10, 10}, {true, 3, policy.now_ns, 10, 10}};
    bool kept[3];
    retention_plan(&policy, bases, 3, UINT64_MAX, kept);
    assert_true(kept[0]);
}

/* --- a running node --- */

static struct node_sim node;
static struct client_sim client;
static struct snapshots *const snapshots = &node.engine.snapshots;

static int begin(void **state)
{
    (void)state;
    loop_sim_begin();
    node_sim_init(&node, 1);
    node.config.keep_snapshots = 1;
    node.config.snapshots.history_ms = SNAPSHOTS_HISTORY_AUTO;
    return 0;
}

static void start(void)
{
    node_sim_start(&node);
    client_sim_open(&client, &node);
}

static int end(void **state)
{
    (void)state;
    node_sim_stop(&node);
    client_sim_close(&client);
    node_sim_free(&node);
    return 0;
}

static int set(size_t bytes)
{
    static const char value[MB / 8];
    const struct kv_request request = request_set("key", bytes_make(value, bytes), NULL);
    return client_sim_call(&client, &node, &request);
}

static void write_and_snapshot(void)
{
    assert_int_equal(set(1), 0);
    node_sim_snapshot(&node);
}

static void write_log(unsigned megabytes)
{
    for (unsigned i = 0; i < 8 * megabytes; i++)
        assert_int_equal(set(MB / 8), 0);
}

static bool has_history(void) { return snapshots->oldest.index < snapshots->state.last_index; }

static void a_store_keeps_an_hour_by_default(void **state)
{
    (void)state;
    start();
    loop_sim_advance(30 * 60000);
    write_and_snapshot();
    uint64_t first = snapshots->state.last_index;
    loop_sim_advance(59 * 60000);
    write_and_snapshot();
    assert_int_equal(snapshots->oldest.index, 0);
    loop_sim_advance(60000);
    write_and_snapshot();
    assert_int_equal(snapshots->oldest.index, first);
}

static void a_cache_keeps_no_history_by_default(void **state)
{
    (void)state;
    node.config.eviction = EVICT_LRU;
    start();
    write_and_snapshot();
    assert_false(has_history());
}

static void a_store_without_a_log_keeps_no_history(void **state)
{
    (void)state;
    node.config.persistence = PERSISTENCE_SNAPSHOTS;
    start();
    write_and_snapshot();
    write_and_snapshot();
    assert_false(has_history());
}

static void the_default_history_is_limited_to_four_times_maxmemory(void **state)
{
    (void)state;
    node.config.memory_bytes_max = 34 * MB;
    start();
    write_log(132);
    node_sim_snapshot(&node);
    assert_int_equal(snapshots->oldest.index, 0);
    write_log(6);
    node_sim_snapshot(&node);
    assert_int_not_equal(snapshots->oldest.index, 0);
}

static void a_configured_history_ignores_maxmemory_and_eviction(void **state)
{
    (void)state;
    node.config.memory_bytes_max = 2 * MB;
    node.config.eviction = EVICT_LRU;
    node.config.snapshots.history_ms = DAY_MS;
    start();
    write_log(130);
    node_sim_snapshot(&node);
    assert_int_equal(snapshots->oldest.index, 0);
}

/* The free space does not show a quota, so no size limit removes this history. */
static void an_exceeded_quota_removes_the_history(void **state)
{
    (void)state;
    int rc = 0;
    start();
    write_and_snapshot();
    assert_int_equal(set(1), 0);
    assert_true(has_history());
    disk_sim_fail(node.disk, DISK_SIM_ALLOCATE, 1, -EDQUOT, true);
    for (int i = 0; rc == 0 && i < TICKS_MAX; i++)
        rc = set(MB / 8);
    assert_true(disk_is_full_error(rc));
    disk_sim_fail(node.disk, 0, 0, 0, false);
    for (int i = 0; snapshots->taken < 2 && i < TICKS_MAX; i++)
        node_sim_pass_time(&node, SNAPSHOTS_PERIOD_MS);
    assert_false(has_history());
}

/* A process that is killed after it has renamed a snapshot leaves a name that a power loss can still undo. */
static void an_old_snapshot_is_removed_only_after_the_new_name_is_durable(void **state)
{
    (void)state;
    char name[LOG_NAME_BYTES];
    struct snapshot_files files;
    for (uint64_t seed = 1; seed <= 50; seed++) {
        struct disk *disk = disk_sim_new(seed);
        for (uint64_t index = 1; index <= 2; index++) {
            struct disk_file *file;
            snapshot_name(index, name);
            assert_int_equal(disk_sync_names(disk), 0);
            assert_int_equal(disk_open(disk, name, DISK_WRITE | DISK_CREATE, &file), 0);
            disk_close(file);
        }
        disk_sim_fail(disk, DISK_SIM_SYNC_NAMES, seed % 2, -EIO, false);
        int rc = retention_prune(disk, NULL, &(struct retention_policy){.keep = 1}, &files);
        assert_int_equal(disk_sim_calls(disk, DISK_SIM_REMOVE), rc == 0);
        disk_sim_power_off(disk, 0);
        disk_sim_power_on(disk);
        assert_int_equal(retention_scan(disk, &files), 0);
        assert_int_not_equal(files.count, 0);
        disk_free(disk);
    }
}

static void a_snapshot_stays_if_its_log_cannot_be_removed(void **state)
{
    (void)state;
    struct snapshot_files files;
    node.config.snapshots.history_ms = 0;
    start();
    write_and_snapshot();
    disk_sim_fail(node.disk, DISK_SIM_REMOVE, 1, -EIO, false);
    write_and_snapshot();
    assert_int_equal(retention_scan(node.disk, &files), 0);
    assert_int_equal(files.count, 2);
    write_and_snapshot();
    assert_int_equal(snapshots->files.count, 1);
}

static void a_changed_setting_applies_to_the_next_snapshot(void **state)
{
    (void)state;
    start();
    node.config.snapshots.history_ms = 0;
    engine_configure(&node.engine, &node.config);
    write_and_snapshot();
    assert_false(has_history());
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_newest_snapshots_are_kept_whatever_the_limits),
        cmocka_unit_test(the_history_starts_at_the_last_base_before_its_span),
        cmocka_unit_test(the_history_stays_within_its_size_limit),
        cmocka_unit_test(the_history_takes_a_quarter_of_the_space_that_is_free_without_it),
        cmocka_unit_test(an_unreadable_snapshot_does_not_start_the_history),
        TEST(a_store_keeps_an_hour_by_default),
        TEST(a_cache_keeps_no_history_by_default),
        TEST(a_store_without_a_log_keeps_no_history),
        TEST(the_default_history_is_limited_to_four_times_maxmemory),
        TEST(a_configured_history_ignores_maxmemory_and_eviction),
        TEST(an_exceeded_quota_removes_the_history),
        cmocka_unit_test(an_old_snapshot_is_removed_only_after_the_new_name_is_durable),
        TEST(a_snapshot_stays_if_its_log_cannot_be_removed),
        TEST(a_changed_setting_applies_to_the_next_snapshot),
    };
    return cmocka_run_group_tests(tests, node_sim_setup_logging, NULL);
}
