/* Runs a loop until a condition holds; after too long a wait the test fails. A timer keeps the loop from waiting for
 * ever, since the condition may become true in a turn that then has nothing more to do. */
#ifndef KV_TESTS_SUPPORT_LOOP_UNTIL_H
#define KV_TESTS_SUPPORT_LOOP_UNTIL_H

#include <uv.h>

enum { PATIENCE_MS = 5000, TICK_MS = 10 };

static void on_tick(uv_timer_t *timer) { ++*(int *)timer->data; }

#define loop_until(loop, condition)                                                                                    \
    do {                                                                                                               \
        uv_timer_t patience;                                                                                           \
        int ticks = 0;                                                                                                 \
        uv_timer_init(loop, &patience);                                                                                \
        patience.data = &ticks;                                                                                        \
        uv_update_time(loop);                                                                                          \
        uv_timer_start(&patience, on_tick, TICK_MS, TICK_MS);                                                          \
        while (!(condition) && ticks < PATIENCE_MS / TICK_MS)                                                          \
            uv_run(loop, UV_RUN_ONCE);                                                                                 \
        uv_close((uv_handle_t *)&patience, NULL);                                                                      \
        uv_run(loop, UV_RUN_NOWAIT);                                                                                   \
        assert_in_range(ticks, 0, PATIENCE_MS / TICK_MS - 1);                                                          \
    } while (0)

#endif
