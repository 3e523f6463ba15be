/* Gives a test control of libuv's clock and thread pool. After loop_sim_begin, time advances and queued work runs only
 * when the test requests it, so a whole node runs deterministically in one thread.
 *
 *   loop_sim_begin()   until this call, the real clock and thread pool are used
 *   uv_run(loop, UV_RUN_NOWAIT), loop_sim_advance(ms), loop_sim_work(...)      in any order
 *
 * Each clock read advances the time by a third of a millisecond, so that time-limited loops terminate.
 */
#ifndef KV_TESTS_SUPPORT_LOOP_SIM_H
#define KV_TESTS_SUPPORT_LOOP_SIM_H

#include <stddef.h>
#include <stdint.h>

/* An alternative to loop_sim_begin, for tests with real sockets and threads. The clock then counts only uv_sleep and
 * the waits of the loop that time out, so a process that is slow or not scheduled misses no deadline. Each wait really
 * takes `slowdown` times as long, which gives other threads and processes more time. A timerfd never expires. */
void loop_sim_use_idle_clock(int slowdown);

void loop_sim_begin(void);
void loop_sim_advance(uint64_t ms);
void loop_sim_advance_ns(uint64_t ns);
/* Sets how far each clock read advances the time. */
void loop_sim_set_read_ns(uint64_t ns);
/* Sets the wall clock `ahead_ms` ahead of the monotonic clocks. */
void loop_sim_set_wall(int64_t ahead_ms);

/* Runs the completion callbacks of the work items that finished during uv_sleep. */
void loop_sim_deliver(void);

/* Returns the number of queued work items. */
size_t loop_sim_waiting(void);
/* Runs the nth work item (0 is the oldest) and its completion callback. Returns false if there is no such item. */
bool loop_sim_work(size_t nth);

#endif
