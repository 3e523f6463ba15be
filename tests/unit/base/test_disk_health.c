/* Tests of the classification of a disk from samples. */
#include "kvcore/os/disk_health.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static enum disk_health observe(struct disk_monitor *monitor, uint64_t call, int error, int64_t duration_ms)
{
    for (int64_t ms = 0; ms < duration_ms; ms += DISK_SAMPLE_MS)
        disk_monitor_sample(monitor, call, error, monitor->sampled_ms + DISK_SAMPLE_MS);
    return monitor->health;
}

static void consecutive_slow_calls_are_healthy(void **state)
{
    struct disk_monitor monitor = {0};
    (void)state;
    for (uint64_t call = 1; call < 10; call++)
        assert_int_equal(observe(&monitor, call, 0, 2500), DISK_HEALTHY);
}

static void a_disk_stays_hung_between_calls_that_are_too_slow(void **state)
{
    struct disk_monitor monitor = {0};
    (void)state;
    for (uint64_t call = 1; call < 10; call++) {
        assert_int_equal(observe(&monitor, call, 0, 3000), call == 1 ? DISK_HEALTHY : DISK_HUNG);
        assert_int_equal(observe(&monitor, call, 0, 100), DISK_HUNG);
        assert_int_equal(observe(&monitor, 0, 0, 1000), DISK_HUNG);
    }
    assert_int_equal(observe(&monitor, 0, 0, 4000), DISK_HEALTHY);
}

static void a_paused_process_does_not_blame_its_disk(void **state)
{
    struct disk_monitor monitor = {0};
    (void)state;
    observe(&monitor, 1, 0, 200);
    disk_monitor_sample(&monitor, 1, 0, 60000);
    assert_int_equal(monitor.health, DISK_HEALTHY);
}

static void an_error_counts_once_it_has_lasted(void **state)
{
    struct disk_monitor monitor = {0};
    (void)state;
    assert_int_equal(observe(&monitor, 0, -ENOSPC, 900), DISK_HEALTHY);
    assert_int_equal(observe(&monitor, 0, -EDQUOT, 100), DISK_FULL);
    assert_int_equal(observe(&monitor, 0, -EIO, 100), DISK_FAILING);
    assert_int_equal(observe(&monitor, 0, 0, 100), DISK_HEALTHY);
}

static void brief_errors_do_not_add_up(void **state)
{
    struct disk_monitor monitor = {0};
    (void)state;
    for (int i = 0; i < 3; i++) {
        assert_int_equal(observe(&monitor, 0, -EIO, 900), DISK_HEALTHY);
        assert_int_equal(observe(&monitor, 0, 0, 100), DISK_HEALTHY);
    }
}

static void a_full_disk_that_hangs_is_hung(void **state)
{
    struct disk_monitor monitor = {0};
    (void)state;
    assert_int_equal(observe(&monitor, 1, -EFBIG, 3000), DISK_FULL);
    assert_int_equal(observe(&monitor, 1, -ENOSPC, 100), DISK_HUNG);
    assert_int_equal(observe(&monitor, 0, -ENOSPC, 4900), DISK_HUNG);
    assert_int_equal(observe(&monitor, 0, -ENOSPC, 100), DISK_FULL);
}

static void only_unsynced_data_explains_a_wait(void **state)
{
    (void)state;
    assert_int_equal(disk_expected_wait_ms(200), 0);
    assert_int_equal(disk_expected_wait_ms(4000000), 1000);
    assert_int_equal(disk_expected_wait_ms(UINT64_MAX), DISK_HUNG_MS);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(consecutive_slow_calls_are_healthy),
        cmocka_unit_test(a_disk_stays_hung_between_calls_that_are_too_slow),
        cmocka_unit_test(a_paused_process_does_not_blame_its_disk),
        cmocka_unit_test(an_error_counts_once_it_has_lasted),
        cmocka_unit_test(brief_errors_do_not_add_up),
        cmocka_unit_test(a_full_disk_that_hangs_is_hung),
        cmocka_unit_test(only_unsynced_data_explains_a_wait),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
