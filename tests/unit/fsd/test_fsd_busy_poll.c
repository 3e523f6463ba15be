/* Tests when the mount's loop stays awake, and that it sleeps otherwise. */
#include "fsd/request/busy_poll.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

enum { START_NS = 1000 * 1000 * 1000 };

static void one_stays_awake_as_long_as_each_request_soon_follows_the_last(void **state)
{
    (void)state;
    struct poll_state pace = {0};
    uint64_t now_ns = START_NS;
    for (int i = 0; i < 100; i++) {
        assert_true(poll_state_on_served(&pace, now_ns));
        now_ns += BUSY_POLL_WAIT_NS;
        assert_true(poll_state_on_idle(&pace, now_ns));
    }
}

static void a_wait_that_was_too_long_is_followed_by_a_rest_in_proportion(void **state)
{
    (void)state;
    for (uint64_t waited_ns = BUSY_POLL_WAIT_NS + 1; waited_ns < START_NS; waited_ns *= 7) {
        struct poll_state pace = {0};
        uint64_t until_ns = START_NS + waited_ns + BUSY_POLL_BACKOFF * waited_ns;
        assert_true(poll_state_on_served(&pace, START_NS));
        assert_false(poll_state_on_idle(&pace, START_NS + waited_ns));
        assert_false(poll_state_on_served(&pace, START_NS + waited_ns + 1));
        assert_false(poll_state_on_served(&pace, until_ns - 1));
        assert_true(poll_state_on_served(&pace, until_ns));
    }
}

static void count_turn(uv_prepare_t *prepare) { ++*(int *)prepare->data; }

static void the_loop_looks_again_and_again_and_then_sleeps(void **state)
{
    (void)state;
    uv_loop_t loop;
    uv_prepare_t prepare;
    struct busy_poll poll;
    int turns = 0;
    assert_int_equal(uv_loop_init(&loop), 0);
    uv_prepare_init(&loop, &prepare);
    prepare.data = &turns;
    uv_prepare_start(&prepare, count_turn);
    uv_unref((uv_handle_t *)&prepare);
    busy_poll_init(&poll, &loop);
    busy_poll_served(&poll);
    assert_int_equal(uv_backend_timeout(&loop), 0);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0); /* ends when nothing is active */
    assert_true(turns > 0);
    busy_poll_close(&poll);
    uv_close((uv_handle_t *)&prepare, NULL);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&loop), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(one_stays_awake_as_long_as_each_request_soon_follows_the_last),
        cmocka_unit_test(a_wait_that_was_too_long_is_followed_by_a_rest_in_proportion),
        cmocka_unit_test(the_loop_looks_again_and_again_and_then_sleeps),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
