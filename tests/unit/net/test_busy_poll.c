/* Tests when an event loop busy-polls and when it sleeps. */
#include "kvcore/net/busy_poll.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

enum { SECOND_NS = 1000 * 1000 * 1000, START_NS = SECOND_NS };

static void polling_continues_while_requests_arrive_quickly(void **state)
{
    (void)state;
    struct poll_state polling = {0};
    uint64_t now_ns = START_NS;
    for (int i = 0; i < 100; i++) {
        assert_true(poll_state_on_served(&polling, now_ns));
        now_ns += BUSY_POLL_WAIT_NS;
        assert_true(poll_state_on_idle(&polling, now_ns));
    }
}

static void long_wait_causes_a_proportional_backoff(void **state)
{
    (void)state;
    for (uint64_t waited_ns = BUSY_POLL_WAIT_NS + 1; waited_ns < SECOND_NS / BUSY_POLL_BACKOFF; waited_ns *= 7) {
        struct poll_state polling = {0};
        uint64_t until_ns = START_NS + waited_ns + BUSY_POLL_BACKOFF * waited_ns;
        assert_true(poll_state_on_served(&polling, START_NS));
        assert_false(poll_state_on_idle(&polling, START_NS + waited_ns));
        assert_false(poll_state_on_served(&polling, START_NS + waited_ns + 1));
        assert_false(poll_state_on_served(&polling, until_ns - 1));
        assert_true(poll_state_on_served(&polling, until_ns));
    }
}

static uint64_t miss(struct poll_state *polling, uint64_t now_ns)
{
    assert_true(poll_state_on_served(polling, now_ns));
    assert_false(poll_state_on_idle(polling, now_ns + BUSY_POLL_WAIT_NS + 1));
    return polling->backoff_until_ns - now_ns;
}

static void consecutive_misses_lengthen_the_backoff_until_a_poll_succeeds(void **state)
{
    (void)state;
    struct poll_state polling = {0};
    uint64_t first_ns = miss(&polling, START_NS), last_ns = 0;
    for (int i = 0; i < 100; i++)
        last_ns = miss(&polling, polling.backoff_until_ns);
    assert_in_range(last_ns, 8 * first_ns, 9 * first_ns);
    assert_true(poll_state_on_served(&polling, polling.backoff_until_ns));
    assert_true(poll_state_on_idle(&polling, polling.backoff_until_ns + 1));
    assert_int_equal(miss(&polling, polling.backoff_until_ns + 2), first_ns);
}

static void backoff_lasts_at_most_a_second(void **state)
{
    (void)state;
    struct poll_state polling = {0};
    uint64_t now_ns = START_NS + 10ull * SECOND_NS;
    assert_true(poll_state_on_served(&polling, START_NS));
    assert_false(poll_state_on_idle(&polling, now_ns));
    assert_false(poll_state_on_served(&polling, now_ns + SECOND_NS - 1));
    assert_true(poll_state_on_served(&polling, now_ns + SECOND_NS));
}

static void count_iteration(uv_prepare_t *prepare) { ++*(int *)prepare->data; }

static void loop_polls_and_then_sleeps(void **state)
{
    (void)state;
    uv_loop_t loop;
    uv_prepare_t prepare;
    struct busy_poll poll;
    int iterations = 0;
    assert_int_equal(uv_loop_init(&loop), 0);
    uv_prepare_init(&loop, &prepare);
    prepare.data = &iterations;
    uv_prepare_start(&prepare, count_iteration);
    uv_unref((uv_handle_t *)&prepare);
    busy_poll_init(&poll, &loop);
    busy_poll_served(&poll);
    assert_int_equal(uv_backend_timeout(&loop), 0);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0); /* returns when no handle is active */
    assert_true(iterations > 0);
    busy_poll_close(&poll);
    uv_close((uv_handle_t *)&prepare, NULL);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&loop), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(polling_continues_while_requests_arrive_quickly),
        cmocka_unit_test(long_wait_causes_a_proportional_backoff),
        cmocka_unit_test(consecutive_misses_lengthen_the_backoff_until_a_poll_succeeds),
        cmocka_unit_test(backoff_lasts_at_most_a_second),
        cmocka_unit_test(loop_polls_and_then_sleeps),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
