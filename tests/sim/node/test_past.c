/* Tests that an earlier state is recovered exactly as the running node had it, and that the history is kept. */
#include "kvcore/base/error.h"
#include "kvcore/engine/engine_internal.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/recovery/pinned_disk.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"
#include "tests/support/tree_dump.h"

#include <setjmp.h>

#include <cmocka.h>

enum { STEPS = 40, MINUTE_MS = 60000, DAY_MS = 86400000, NS_PER_MS = 1000000 };

struct observation {
    char *dump;
    uint64_t index;
    int64_t wall_ns, expiry_ns;
};

static struct node_sim node;
static struct client_sim client;

static void start(void)
{
    node_sim_start(&node);
    client_sim_open(&client, &node);
}

static void create(uint64_t seed, int64_t history_ms)
{
    loop_sim_begin();
    loop_sim_set_wall(0);
    node_sim_init(&node, seed);
    node.config.snapshots.history_ms = history_ms;
    start();
}

static void destroy(void)
{
    node_sim_stop(&node);
    client_sim_close(&client);
    node_sim_free(&node);
}

static void write_randomly(struct rng *rng)
{
    static const char *const keys[] = {"a", "b", "d/a", "d/b", "e/f/g"};
    const char *key = keys[rng_below(rng, 5)];
    struct kv_ref refs[] = {kv_ref_key(bytes_of(key)), kv_ref_key(bytes_of("other"))};
    struct bytes values[] = {bytes_of("x"), bytes_of(key)};
    const struct kv_request requests[] = {
        {.op = KV_OP_MSET, .inodes = refs, .values = values, .inode_count = 2},
        {.op = KV_OP_SET, .inode = refs[0], .value = values[1], .options = KV_OPT_TTL, .ttl_ms = 5 * MINUTE_MS},
        {.op = KV_OP_SETATTR, .inode = refs[0], .options = KV_OPT_MTIME, .mtime_ns = (int64_t)(rng_next(rng) >> 2)},
        {.op = KV_OP_DEL, .inodes = refs, .inode_count = 2},
    };
    assert_int_equal(client_sim_call(&client, &node, &requests[0]), 0);
    assert_int_equal(client_sim_call(&client, &node, &requests[rng_below(rng, 4)]), 0);
}

static int64_t expiry_now_ns(const struct store *store)
{
    return expiry_clock_now_ns(&store->expiry_clock, clock_mono_ms(store->options.clock));
}

static struct observation observe(void)
{
    const struct store *store = &node.engine.store;
    node_sim_pass_time(&node, MINUTE_MS);
    loop_sim_advance(1000);
    struct observation seen = {tree_dump(store->state.tree), store->state.index, clock_real_ns(clock_system()),
                               expiry_now_ns(store)};
    loop_sim_advance(1000);
    return seen;
}

static int compare_past(struct moment moment, const struct observation *seen)
{
    static struct engine engine;
    struct errmsg errmsg;
    uv_loop_t loop;
    const unsigned writes = DISK_SIM_ALL & ~(DISK_SIM_OPEN | DISK_SIM_READ | DISK_SIM_SIZE | DISK_SIM_LIST);
    uint64_t calls = disk_sim_calls(node.disk, writes);
    assert_int_equal(uv_loop_init(&loop), 0);
    assert_int_equal(engine_open(&engine, &loop, &(struct engine_options){.config = node.config}, &errmsg), 0);
    int rc = engine_load_past(&engine, node.disk, &moment, &errmsg);
    if (rc == 0) {
        char *dump = tree_dump(engine.store.state.tree);
        assert_int_equal(tree_dump_compare(seen->dump, dump), 0);
        free(dump);
        if (moment.kind != MOMENT_INDEX && seen->expiry_ns)
            assert_true(llabs(expiry_now_ns(&engine.store) - seen->expiry_ns) < 100 * NS_PER_MS);
    }
    engine_close(&engine, NULL, NULL);
    while (uv_loop_close(&loop) < 0)
        uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(disk_sim_calls(node.disk, writes), calls);
    return rc;
}

static struct moment age_of(const struct observation *seen)
{
    int64_t age_ns = expiry_now_ns(&node.engine.store) - seen->expiry_ns;
    return (struct moment){MOMENT_AGE, .time_ns = clock_real_ns(clock_system()) - age_ns};
}

/* Asserts that the state is found by its time, and ends the test. */
static void expect_found_and_destroy(struct observation *seen)
{
    node_sim_run_until_idle(&node);
    assert_int_equal(compare_past((struct moment){MOMENT_TIME, .time_ns = seen->wall_ns}, seen), 0);
    free(seen->dump);
    destroy();
}

static void run_model(uint64_t seed)
{
    struct rng rng = {seed};
    struct observation seen[STEPS];
    create(seed, KEEP_HISTORY_MS_MAX);
    for (int i = 0; i < STEPS; i++) {
        if (rng_below(&rng, 6) == 0)
            node_sim_snapshot(&node);
        if (rng_below(&rng, 6) == 0)
            loop_sim_set_wall(((int64_t)rng_below(&rng, 9) - 4) * DAY_MS);
        if (rng_below(&rng, 8) == 0) {
            node_sim_kill(&node, false);
            client_sim_close(&client);
            start();
        }
        write_randomly(&rng);
        seen[i] = observe();
    }
    for (int i = 0; i < STEPS; i++) {
        assert_int_equal(compare_past((struct moment){MOMENT_INDEX, .index = seen[i].index}, &seen[i]), 0);
        assert_int_equal(compare_past((struct moment){MOMENT_TIME, .time_ns = seen[i].wall_ns}, &seen[i]), 0);
        assert_int_equal(compare_past(age_of(&seen[i]), &seen[i]), 0);
    }
    /* The directory of a replica or of an earlier release lists no steps. */
    assert_int_equal(disk_remove(node.disk, CLOCK_CHECKPOINT_NAME), 0);
    loop_sim_set_wall(5 * DAY_MS);
    for (int i = 0; i < STEPS; i++) {
        seen[i].expiry_ns = 0;
        assert_int_equal(compare_past((struct moment){MOMENT_TIME, .time_ns = seen[i].wall_ns}, &seen[i]), 0);
        free(seen[i].dump);
    }
    destroy();
}

static void each_state_is_found_despite_snapshots_crashes_and_clock_steps(void **state)
{
    (void)state;
    struct rng rng = rng_start("past");
    for (unsigned i = rng_seed_count(4); i > 0; i--)
        run_model(rng_next(&rng));
}

static void a_write_after_a_small_step_back_is_not_shown_before_it(void **state)
{
    (void)state;
    struct rng rng = rng_start("step");
    create(1, 0);
    write_randomly(&rng);
    struct observation seen = observe();
    loop_sim_set_wall(-90000);
    write_randomly(&rng);
    node_sim_pass_time(&node, 5 * MINUTE_MS);
    assert_int_equal(compare_past((struct moment){MOMENT_TIME, .time_ns = seen.wall_ns}, &seen), 0);
    assert_int_equal(compare_past(age_of(&seen), &seen), 0);
    free(seen.dump);
    destroy();
}

static void the_span_is_kept_with_few_snapshots(void **state)
{
    (void)state;
    struct rng rng = rng_start("span");
    struct observation seen[STEPS];
    create(1, 15 * MINUTE_MS);
    for (int i = 0; i < STEPS; i++) {
        write_randomly(&rng);
        node_sim_snapshot(&node);
        seen[i] = observe();
        assert_in_range(node.engine.snapshots.files.count, 1, 6);
        if (i >= 14)
            assert_int_equal(compare_past(age_of(&seen[i - 14]), &seen[i - 14]), 0);
    }
    assert_int_equal(compare_past(age_of(&seen[10]), &seen[10]), -ERANGE);
    for (int i = 0; i < STEPS; i++)
        free(seen[i].dump);
    destroy();
}

static void pinned_files_outlive_appends_and_removals(void **state)
{
    (void)state;
    struct rng rng = rng_start("pin");
    struct disk *pinned;
    struct recovery recovery;
    create(1, 0);
    write_randomly(&rng);
    node_sim_snapshot(&node);
    write_randomly(&rng);
    uint64_t index = node.engine.store.state.index;
    disk_sim_fail(node.disk, DISK_SIM_OPEN, 2, -ENOENT, false);
    assert_int_equal(pinned_disk_new(node.disk, &pinned), 0);
    for (int i = 0; i < 3; i++) {
        write_randomly(&rng);
        node_sim_snapshot(&node);
    }
    const struct recovery_options options = {0};
    assert_int_equal(recovery_run(pinned, &options, NULL, NULL, &recovery, NULL), 0);
    assert_int_equal(recovery.index, index);
    tree_free(recovery.tree);
    disk_free(pinned);
    destroy();
}

/* Logs a file as the target of a migration does: with the time that it had on the source shard. */
static void import_file(int64_t time_ns)
{
    struct store *store = &node.engine.store;
    struct effect effect = {.kind = EFFECT_CREATE,
                            .flags = EFFECT_MIGRATING,
                            .time_ns = time_ns,
                            .dir = ROOT_ID,
                            .name = bytes_of("imported"),
                            .mode = S_IFREG | 0644};
    effect.id = tree_next_id(store->state.tree, store->state.tree->root, effect.name);
    node_sim_apply(&node, &effect);
}

static void the_old_time_of_a_migrated_file_reveals_no_later_write(void **state)
{
    (void)state;
    struct rng rng = rng_start("migrated");
    create(1, 0);
    write_randomly(&rng);
    struct observation seen = observe();
    write_randomly(&rng);
    import_file(seen.wall_ns - NS_PER_MS);
    write_randomly(&rng);
    expect_found_and_destroy(&seen);
}

static void a_moment_in_the_future_or_a_skipped_index_is_rejected(void **state)
{
    (void)state;
    struct rng rng = rng_start("range");
    create(1, 0);
    write_randomly(&rng);
    struct observation seen = observe();
    const struct moment next = {MOMENT_INDEX, .index = seen.index + 1};
    const struct moment tomorrow = {MOMENT_TIME, .time_ns = seen.wall_ns + (int64_t)DAY_MS * NS_PER_MS};
    assert_int_equal(compare_past(tomorrow, &seen), -ERANGE);
    assert_int_equal(compare_past(next, &seen), -ERANGE);
    node_sim_kill(&node, true);
    client_sim_close(&client);
    start();
    write_randomly(&rng);
    assert_int_equal(compare_past(next, &seen), -ERANGE);
    free(seen.dump);
    destroy();
}

static void a_record_without_effects_after_a_clock_step_reveals_no_later_write(void **state)
{
    (void)state;
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    struct rng rng = rng_start("no effects");
    for (int starts_epoch = 0; starts_epoch < 2; starts_epoch++) {
        create(1, 0);
        write_randomly(&rng);
        struct observation seen = observe();
        write_randomly(&rng);
        uint64_t before = node.engine.store.state.index, index;
        loop_sim_set_wall(MINUTE_MS / 2);
        engine_check_clock(&node.engine);
        client_sim_close(&client);
        client_sim_open(&client, &node);
        assert_int_equal(
            starts_epoch ? engine_promote(&node.engine, 9, false, &index) : client_sim_call(&client, &node, &hello), 0);
        assert_int_equal(node.engine.store.state.index, before + 1);
        expect_found_and_destroy(&seen);
    }
}

static void a_step_before_the_first_write_does_not_extend_the_history(void **state)
{
    (void)state;
    struct rng rng = rng_start("first");
    create(1, 0);
    loop_sim_set_wall(-DAY_MS);
    write_randomly(&rng);
    struct observation seen = observe(), earlier = seen;
    earlier.expiry_ns -= 10ll * MINUTE_MS * NS_PER_MS;
    assert_int_equal(compare_past(age_of(&earlier), &earlier), -ERANGE);
    expect_found_and_destroy(&seen);
}

static void the_newest_of_too_many_clock_steps_are_kept(void **state)
{
    (void)state;
    struct clock_steps steps = {0};
    for (int i = 0; i <= (int)CLOCK_STEPS_MAX; i++)
        clock_steps_add(&steps, (struct clock_step){.index = (uint64_t)i, .delta_ns = i ? 1 : 1000});
    assert_int_equal(clock_steps_offset_at(&steps, CLOCK_STEPS_MAX, 0), 0);
}

static void a_missing_last_segment_fails_only_the_times_after_it(void **state)
{
    (void)state;
    struct rng rng = rng_start("missing");
    char name[LOG_NAME_BYTES];
    create(1, 0);
    write_randomly(&rng);
    struct observation early = observe();
    write_randomly(&rng);
    segment_name(node.engine.store.state.index + 1, name);
    assert_int_equal(aof_rotate(node.engine.writer.aof), 0);
    write_randomly(&rng);
    node_sim_stop(&node);
    client_sim_close(&client);
    start();
    struct observation late = observe();
    assert_int_equal(disk_remove(node.disk, name), 0);
    assert_true(compare_past(age_of(&late), &late) < 0);
    free(late.dump);
    expect_found_and_destroy(&early);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_state_is_found_despite_snapshots_crashes_and_clock_steps),
        cmocka_unit_test(a_write_after_a_small_step_back_is_not_shown_before_it),
        cmocka_unit_test(the_span_is_kept_with_few_snapshots),
        cmocka_unit_test(pinned_files_outlive_appends_and_removals),
        cmocka_unit_test(the_old_time_of_a_migrated_file_reveals_no_later_write),
        cmocka_unit_test(a_moment_in_the_future_or_a_skipped_index_is_rejected),
        cmocka_unit_test(a_record_without_effects_after_a_clock_step_reveals_no_later_write),
        cmocka_unit_test(a_step_before_the_first_write_does_not_extend_the_history),
        cmocka_unit_test(the_newest_of_too_many_clock_steps_are_kept),
        cmocka_unit_test(a_missing_last_segment_fails_only_the_times_after_it),
    };
    return cmocka_run_group_tests(tests, node_sim_setup_logging, NULL);
}
