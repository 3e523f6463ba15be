/* Lets a test control libuv's time and thread pool. In a program that links this, the clock stands still until the test
 * moves it, and the pool works only when the test says so. So a whole node runs in one thread, and in the same way each
 * time.
 *
 *   loop_sim_begin()   from here on; before it, time and pool are the machine's
 *   uv_run(loop, UV_RUN_NOWAIT), loop_sim_advance(ms), loop_sim_work(...)      in whatever order
 *
 * Each reading of the clock advances it by a third of a millisecond, so that loops with a time limit end.
 */
#ifndef KV_TESTS_SUPPORT_LOOP_SIM_H
#define KV_TESTS_SUPPORT_LOOP_SIM_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

void loop_sim_begin(void);
void loop_sim_advance(uint64_t ms);
/* Sets the wall clock so many ms ahead of the others. */
void loop_sim_set_wall(int64_t ahead_ms);

/* While the loop's thread sleeps (uv_sleep) the pool does a piece of work in so many ms; 1 at first. */
void loop_sim_set_pool_ms(uint64_t ms);

/* Tells the loop of what the pool has done meanwhile. */
void loop_sim_deliver(void);

/* Pieces of work that wait in the pool. */
size_t loop_sim_waiting(void);
/* Does the nth of them (0: the oldest) and tells who queued it. False: there is none. */
bool loop_sim_work(size_t nth);

#endif
