/* Runs an event loop until a condition holds, and fails the test on timeout. A periodic timer wakes the loop, because
 * the condition may become true in an iteration that then blocks with nothing left to do.
 */
#ifndef KV_TESTS_SUPPORT_LOOP_UNTIL_H
#define KV_TESTS_SUPPORT_LOOP_UNTIL_H

#include <uv.h>

enum { LOOP_TIMEOUT_MS = 5000, TICK_MS = 10 };

static void on_tick(uv_timer_t *timer) { ++*(int *)timer->data; }

#define loop_until(loop, condition)                                                                                    \
    do {                                                                                                               \
        uv_timer_t tick_timer;                                                                                         \
        int ticks = 0;                                                                                                 \
        uv_timer_init(loop, &tick_timer);                                                                              \
        tick_timer.data = &ticks;                                                                                      \
        uv_update_time(loop);                                                                                          \
        uv_timer_start(&tick_timer, on_tick, TICK_MS, TICK_MS);                                                        \
        while (!(condition) && ticks < LOOP_TIMEOUT_MS / TICK_MS)                                                      \
            uv_run(loop, UV_RUN_ONCE);                                                                                 \
        uv_close((uv_handle_t *)&tick_timer, NULL);                                                                    \
        uv_run(loop, UV_RUN_NOWAIT);                                                                                   \
        assert_in_range(ticks, 0, LOOP_TIMEOUT_MS / TICK_MS - 1);                                                      \
    } while (0)

#endif
