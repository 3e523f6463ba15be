/* The time by which keys expire, while people set the wall clock. */
#include "kvcore/store/state/expiry_clock.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define SECOND 1000000000ll
#define HOUR   (3600 * SECOND)

static void the_timeline_begins_on_the_wall_and_goes_on_by_itself(void **state)
{
    (void)state;
    struct expiry_clock timeline = expiry_clock_start(5000, 100 * HOUR);
    assert_int_equal(expiry_clock_now_ns(&timeline, 5000), 100 * HOUR);
    expiry_clock_update(&timeline, 6000, 101 * HOUR); /* set ahead */
    assert_int_equal(expiry_clock_now_ns(&timeline, 6000), 100 * HOUR + SECOND);
    expiry_clock_update(&timeline, 7000, 99 * HOUR); /* set back */
    assert_int_equal(expiry_clock_now_ns(&timeline, 7000), 100 * HOUR + 2 * SECOND);
}

static void what_expires_is_shown_by_the_wall_clock_as_it_is_now(void **state)
{
    (void)state;
    struct expiry_clock timeline = expiry_clock_start(0, 100 * HOUR);
    expiry_clock_update(&timeline, 1000, 100 * HOUR + SECOND + 900000); /* read one after the other */
    assert_int_equal(timeline.wall_offset_ns, 0);
    expiry_clock_update(&timeline, 1000, 101 * HOUR + SECOND);
    assert_int_equal(timeline.wall_offset_ns, HOUR);
    expiry_clock_update(&timeline, 2000, 100 * HOUR + 2 * SECOND);
    assert_int_equal(timeline.wall_offset_ns, 0);
}

/* The clocks of one machine: a run begins with CLOCK_BOOTTIME at 0. */
static void a_restart_goes_on_exactly_while_the_machine_runs(void **state)
{
    (void)state;
    struct expiry_checkpoint anchor = {7, expiry_clock_start(5000, 100 * HOUR), 0};
    struct expiry_clock timeline = expiry_clock_resume(&anchor, 7, 65000, 200 * HOUR, 100 * HOUR);
    assert_int_equal(expiry_clock_now_ns(&timeline, 65000), 100 * HOUR + 60 * SECOND);
    assert_int_equal(timeline.wall_offset_ns, 100 * HOUR - 60 * SECOND);
}

static void after_a_reboot_the_wall_clock_tells_what_has_passed(void **state)
{
    (void)state;
    /* it was an hour ahead, and set right: */
    struct expiry_checkpoint anchor = {7, expiry_clock_start(5000, 101 * HOUR), 0};
    expiry_clock_update(&anchor.clock, 6000, 100 * HOUR + SECOND);
    for (uint64_t run = 0; run <= 8; run += 8) {
        struct expiry_clock timeline = expiry_clock_resume(&anchor, run, 10, 102 * HOUR, 100 * HOUR);
        assert_int_equal(expiry_clock_now_ns(&timeline, 10), 103 * HOUR);
    }
}

/* The battery of the hardware clock is empty: 1970. A key that had ten minutes left has them still. */
static void a_clock_that_has_lost_its_time_prolongs_no_life(void **state)
{
    (void)state;
    struct expiry_checkpoint anchor = {7, expiry_clock_start(5000, 100 * HOUR), 0};
    struct expiry_clock timeline = expiry_clock_resume(&anchor, 8, 10, SECOND, 100 * HOUR + 60 * SECOND);
    assert_int_equal(expiry_clock_now_ns(&timeline, 10), 100 * HOUR + 60 * SECOND);
    expiry_clock_update(&timeline, 1010, 105 * HOUR); /* NTP has come */
    assert_int_equal(expiry_clock_now_ns(&timeline, 1010), 100 * HOUR + 61 * SECOND);
}

static void a_change_is_later_than_the_one_before(void **state)
{
    (void)state;
    assert_int_equal(expiry_clock_write_time(HOUR, HOUR + 1), HOUR + 1);
    assert_int_equal(expiry_clock_write_time(HOUR, HOUR), HOUR + 1);
    assert_int_equal(expiry_clock_write_time(HOUR, HOUR - 5 * SECOND), HOUR + 1);
}

static void a_clock_that_was_ahead_is_forgotten_at_the_next_change(void **state)
{
    (void)state;
    assert_int_equal(expiry_clock_write_time(2 * HOUR, HOUR), HOUR);
    assert_int_equal(expiry_clock_write_time(HOUR, HOUR + SECOND), HOUR + SECOND);
}

static void a_replica_goes_by_the_timeline_of_its_primary(void **state)
{
    (void)state;
    struct expiry_clock timeline = expiry_clock_start(5000, 100 * HOUR);
    assert_true(expiry_clock_sync(&timeline, 101 * HOUR, 6000));
    assert_int_equal(expiry_clock_now_ns(&timeline, 6000), 101 * HOUR);
    assert_false(expiry_clock_sync(&timeline, 101 * HOUR + SECOND / 2, 7000)); /* that message took half a second */
    assert_int_equal(expiry_clock_now_ns(&timeline, 7000), 101 * HOUR + SECOND);
    assert_true(expiry_clock_sync(&timeline, 100 * HOUR, 8000));
    assert_int_equal(expiry_clock_now_ns(&timeline, 8000), 100 * HOUR);
    expiry_clock_update(&timeline, 8000, 100 * HOUR + 3 * SECOND);
    assert_int_equal(timeline.wall_offset_ns, 3 * SECOND);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_timeline_begins_on_the_wall_and_goes_on_by_itself),
        cmocka_unit_test(what_expires_is_shown_by_the_wall_clock_as_it_is_now),
        cmocka_unit_test(a_restart_goes_on_exactly_while_the_machine_runs),
        cmocka_unit_test(after_a_reboot_the_wall_clock_tells_what_has_passed),
        cmocka_unit_test(a_clock_that_has_lost_its_time_prolongs_no_life),
        cmocka_unit_test(a_replica_goes_by_the_timeline_of_its_primary),
        cmocka_unit_test(a_change_is_later_than_the_one_before),
        cmocka_unit_test(a_clock_that_was_ahead_is_forgotten_at_the_next_change),
    };
    return cmocka_run_group_tests_name("timeline", tests, NULL, NULL);
}
