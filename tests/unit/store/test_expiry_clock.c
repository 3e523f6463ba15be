/* Tests the expiry clock while the wall clock is stepped. */
#include "kvcore/store/state/expiry_clock.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define SECOND 1000000000ll
#define HOUR   (3600 * SECOND)

static void clock_starts_at_wall_time_and_ignores_steps(void **state)
{
    (void)state;
    struct expiry_clock clock = expiry_clock_start(5000, 100 * HOUR);
    assert_int_equal(expiry_clock_now_ns(&clock, 5000), 100 * HOUR);
    expiry_clock_update(&clock, 6000, 101 * HOUR); /* stepped forward */
    assert_int_equal(expiry_clock_now_ns(&clock, 6000), 100 * HOUR + SECOND);
    expiry_clock_update(&clock, 7000, 99 * HOUR); /* stepped back */
    assert_int_equal(expiry_clock_now_ns(&clock, 7000), 100 * HOUR + 2 * SECOND);
}

static void wall_offset_tracks_wall_clock_steps(void **state)
{
    (void)state;
    struct expiry_clock clock = expiry_clock_start(0, 100 * HOUR);
    /* jitter between the two clock reads is ignored */
    expiry_clock_update(&clock, 1000, 100 * HOUR + SECOND + 900000);
    assert_int_equal(clock.wall_offset_ns, 0);
    expiry_clock_update(&clock, 1000, 101 * HOUR + SECOND);
    assert_int_equal(clock.wall_offset_ns, HOUR);
    expiry_clock_update(&clock, 2000, 100 * HOUR + 2 * SECOND);
    assert_int_equal(clock.wall_offset_ns, 0);
}

/* The boot id is unchanged, so CLOCK_BOOTTIME has kept counting. */
static void restart_without_reboot_resumes_exactly(void **state)
{
    (void)state;
    struct expiry_checkpoint checkpoint = {7, expiry_clock_start(5000, 100 * HOUR), 0};
    struct expiry_clock clock = expiry_clock_resume(&checkpoint, 7, 65000, 200 * HOUR, 100 * HOUR);
    assert_int_equal(expiry_clock_now_ns(&clock, 65000), 100 * HOUR + 60 * SECOND);
    assert_int_equal(clock.wall_offset_ns, 100 * HOUR - 60 * SECOND);
}

static void after_a_reboot_elapsed_time_comes_from_the_wall_clock(void **state)
{
    (void)state;
    /* The wall clock was an hour ahead and was then corrected. */
    struct expiry_checkpoint checkpoint = {7, expiry_clock_start(5000, 101 * HOUR), 0};
    expiry_clock_update(&checkpoint.clock, 6000, 100 * HOUR + SECOND);
    for (uint64_t boot_id = 0; boot_id <= 8; boot_id += 8) {
        struct expiry_clock clock = expiry_clock_resume(&checkpoint, boot_id, 10, 102 * HOUR, 100 * HOUR);
        assert_int_equal(expiry_clock_now_ns(&clock, 10), 103 * HOUR);
    }
}

/* A dead battery resets the hardware clock to 1970. A key that had ten minutes left still has ten minutes. */
static void reset_hardware_clock_does_not_extend_ttls(void **state)
{
    (void)state;
    struct expiry_checkpoint checkpoint = {7, expiry_clock_start(5000, 100 * HOUR), 0};
    struct expiry_clock clock = expiry_clock_resume(&checkpoint, 8, 10, SECOND, 100 * HOUR + 60 * SECOND);
    assert_int_equal(expiry_clock_now_ns(&clock, 10), 100 * HOUR + 60 * SECOND);
    expiry_clock_update(&clock, 1010, 105 * HOUR); /* NTP corrects the wall clock */
    assert_int_equal(expiry_clock_now_ns(&clock, 1010), 100 * HOUR + 61 * SECOND);
}

static void write_timestamps_increase_strictly(void **state)
{
    (void)state;
    assert_int_equal(expiry_clock_write_time(HOUR, HOUR + 1), HOUR + 1);
    assert_int_equal(expiry_clock_write_time(HOUR, HOUR), HOUR + 1);
    assert_int_equal(expiry_clock_write_time(HOUR, HOUR - 5 * SECOND), HOUR + 1);
}

static void write_timestamps_follow_a_large_backward_step(void **state)
{
    (void)state;
    assert_int_equal(expiry_clock_write_time(2 * HOUR, HOUR), HOUR);
    assert_int_equal(expiry_clock_write_time(HOUR, HOUR + SECOND), HOUR + SECOND);
}

static void replica_syncs_to_the_clock_of_its_primary(void **state)
{
    (void)state;
    struct expiry_clock clock = expiry_clock_start(5000, 100 * HOUR);
    assert_true(expiry_clock_sync(&clock, 101 * HOUR, 6000));
    assert_int_equal(expiry_clock_now_ns(&clock, 6000), 101 * HOUR);
    /* this message was delayed by half a second */
    assert_false(expiry_clock_sync(&clock, 101 * HOUR + SECOND / 2, 7000));
    assert_int_equal(expiry_clock_now_ns(&clock, 7000), 101 * HOUR + SECOND);
    assert_true(expiry_clock_sync(&clock, 100 * HOUR, 8000));
    assert_int_equal(expiry_clock_now_ns(&clock, 8000), 100 * HOUR);
    expiry_clock_update(&clock, 8000, 100 * HOUR + 3 * SECOND);
    assert_int_equal(clock.wall_offset_ns, 3 * SECOND);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(clock_starts_at_wall_time_and_ignores_steps),
        cmocka_unit_test(wall_offset_tracks_wall_clock_steps),
        cmocka_unit_test(restart_without_reboot_resumes_exactly),
        cmocka_unit_test(after_a_reboot_elapsed_time_comes_from_the_wall_clock),
        cmocka_unit_test(reset_hardware_clock_does_not_extend_ttls),
        cmocka_unit_test(replica_syncs_to_the_clock_of_its_primary),
        cmocka_unit_test(write_timestamps_increase_strictly),
        cmocka_unit_test(write_timestamps_follow_a_large_backward_step),
    };
    return cmocka_run_group_tests_name("expiry_clock", tests, NULL, NULL);
}
