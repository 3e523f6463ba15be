/* Tests when a primary stretches its lease, and when it returns to the setting. */
#include "replica/sync/stretch.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { LEASE_MS = 300, HEARTBEAT_MS = 60, START_MS = 100000 };

static struct stretch stretch;
static int64_t now_ms;

static int set_up(void **state)
{
    (void)state;
    now_ms = START_MS;
    stretch_set(&stretch, 0, now_ms);
    return 0;
}

/* Two replicas with these round-trip times acknowledge every heartbeat. */
static void run(int64_t duration_ms, int64_t first_ms, int64_t second_ms)
{
    for (int64_t end_ms = now_ms + duration_ms; now_ms < end_ms; now_ms += HEARTBEAT_MS) {
        stretch_record_ack(&stretch, now_ms - first_ms, LEASE_MS, now_ms);
        stretch_record_ack(&stretch, now_ms - second_ms, LEASE_MS, now_ms);
        stretch_tick(&stretch, LEASE_MS, now_ms);
    }
}

static void replicas_that_are_slow_in_turn_stretch_nothing(void **state)
{
    (void)state;
    run(1000, 1, 1);
    run(1000, 900, 1);
    run(1000, 1, 900);
    assert_int_equal(stretch.ms, 0);
}

static void distant_replicas_keep_a_stretched_lease(void **state)
{
    (void)state;
    run(3 * STRETCH_PERIOD_MS, 400, 500);
    assert_in_range(stretch.ms, 800, 1000);
}

/* The acknowledgements of the heartbeats during the stall arrive together. */
static void stall(int64_t duration_ms)
{
    int64_t start_ms = now_ms;
    now_ms += duration_ms;
    for (int64_t heartbeat_ms = start_ms; heartbeat_ms < now_ms - HEARTBEAT_MS; heartbeat_ms += HEARTBEAT_MS)
        stretch_record_ack(&stretch, heartbeat_ms, LEASE_MS, now_ms);
}

static void second_stall_stretches_the_lease_for_at_most_two_periods(void **state)
{
    (void)state;
    run(1000, 1, 1);
    stall(1400);
    run(1000, 1, 1);
    assert_int_equal(stretch.ms, 0);
    stall(400);
    run(STRETCH_PERIOD_MS - 100, 1, 1);
    assert_int_equal(stretch.ms, 1000);
    run(STRETCH_PERIOD_MS + 300, 1, 1);
    assert_int_equal(stretch.ms, 0);
}

static void outage_stretches_nothing(void **state)
{
    (void)state;
    for (int i = 0; i < 2; i++) {
        run(1000, 1, 1);
        now_ms += STRETCH_MS_MAX;
    }
    run(1000, 1, 1);
    assert_int_equal(stretch.ms, 0);
}

static void value_is_bounded(void **state)
{
    (void)state;
    run(3000, 2000, 2000);
    assert_int_equal(stretch.ms, STRETCH_MS_MAX);
    stretch_set(&stretch, INT32_MAX, now_ms);
    assert_int_equal(stretch.ms, STRETCH_MS_MAX);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(replicas_that_are_slow_in_turn_stretch_nothing, set_up),
        cmocka_unit_test_setup(distant_replicas_keep_a_stretched_lease, set_up),
        cmocka_unit_test_setup(second_stall_stretches_the_lease_for_at_most_two_periods, set_up),
        cmocka_unit_test_setup(outage_stretches_nothing, set_up),
        cmocka_unit_test_setup(value_is_bounded, set_up),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
