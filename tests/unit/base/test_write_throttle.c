/* Tests of the throttle for a slow disk. A model disk syncs what a client writes as fast as it may. */
#include "kvcore/engine/writer/write_throttle.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { LARGE_BYTES = 1 << 20, SMALL_BYTES = 100, SLOW_BYTES_PER_MS = 20000, FAST_BYTES_PER_MS = 500000 };

struct model {
    struct write_throttle throttle;
    int64_t now_ms;
    uint64_t batch_bytes;
};

static void write_until_throttled(struct model *model, uint64_t bytes)
{
    do
        model->batch_bytes += bytes;
    while (!write_throttle_add(&model->throttle, bytes, model->now_ms));
}

/* Returns the duration of the last of several syncs. */
static int64_t run(struct model *model, uint64_t write_bytes, uint64_t disk_bytes_per_ms, int64_t latency_ms)
{
    int64_t duration_ms = 0;
    for (int i = 0; i < 10; i++) {
        write_until_throttled(model, write_bytes);
        write_throttle_begin_sync(&model->throttle, model->now_ms);
        duration_ms = latency_ms + (int64_t)(model->batch_bytes / disk_bytes_per_ms);
        model->now_ms += duration_ms;
        model->batch_bytes = 0;
        write_throttle_end_sync(&model->throttle, duration_ms);
    }
    return duration_ms;
}

static struct model new_model(void)
{
    struct model model = {.now_ms = 1000000};
    write_throttle_init(&model.throttle);
    return model;
}

static void syncs_of_a_slow_disk_stay_short(void **state)
{
    (void)state;
    struct model large = new_model(), small = new_model();
    assert_in_range(run(&large, LARGE_BYTES, SLOW_BYTES_PER_MS, 5), 500, 900);
    assert_in_range(run(&small, SMALL_BYTES, SLOW_BYTES_PER_MS, 5), 500, 900);
}

static void the_limit_follows_the_disk_in_both_directions(void **state)
{
    (void)state;
    struct model model = new_model();
    run(&model, LARGE_BYTES, FAST_BYTES_PER_MS, 1);
    assert_int_equal(model.throttle.limit_bytes, WRITE_THROTTLE_BATCH_BYTES_MAX);
    assert_in_range(run(&model, LARGE_BYTES, SLOW_BYTES_PER_MS, 5), 500, 900);
    run(&model, LARGE_BYTES, FAST_BYTES_PER_MS, 1);
    assert_int_equal(model.throttle.limit_bytes, WRITE_THROTTLE_BATCH_BYTES_MAX);
}

static void a_fast_disk_with_long_syncs_gets_large_batches(void **state)
{
    (void)state;
    struct model model = new_model();
    run(&model, LARGE_BYTES, FAST_BYTES_PER_MS, 500);
    assert_true(model.throttle.limit_bytes >= 32 << 20);
}

static void a_bulk_load_delays_no_small_write(void **state)
{
    (void)state;
    struct model model = new_model();
    write_until_throttled(&model, LARGE_BYTES);
    assert_false(write_throttle_add(&model.throttle, SMALL_BYTES, model.now_ms));
    assert_true(write_throttle_add(&model.throttle, LARGE_BYTES, model.now_ms));
}

static void one_huge_write_does_not_wait_but_starts_a_sync(void **state)
{
    (void)state;
    struct model model = new_model();
    assert_false(write_throttle_is_sync_due(&model.throttle));
    assert_false(write_throttle_add(&model.throttle, 500 << 20, model.now_ms));
    assert_true(write_throttle_is_sync_due(&model.throttle));
}

static void a_late_sync_lowers_the_limit_before_it_ends(void **state)
{
    (void)state;
    struct model model = new_model();
    write_throttle_add(&model.throttle, 8 << 20, model.now_ms);
    write_throttle_begin_sync(&model.throttle, model.now_ms);
    write_throttle_add(&model.throttle, 6 << 20, model.now_ms);
    assert_false(write_throttle_add(&model.throttle, LARGE_BYTES, model.now_ms + 100));
    assert_true(write_throttle_add(&model.throttle, LARGE_BYTES, model.now_ms + 1000));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(syncs_of_a_slow_disk_stay_short),
        cmocka_unit_test(the_limit_follows_the_disk_in_both_directions),
        cmocka_unit_test(a_fast_disk_with_long_syncs_gets_large_batches),
        cmocka_unit_test(a_bulk_load_delays_no_small_write),
        cmocka_unit_test(one_huge_write_does_not_wait_but_starts_a_sync),
        cmocka_unit_test(a_late_sync_lowers_the_limit_before_it_ends),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
