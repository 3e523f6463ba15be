/* Measures how long a wait inside the mount has lasted that the store does not explain.
 *
 * A program keeps its kernel locks while its request is at the store, which may take a lease duration or a whole
 * outage. So after each DEADLOCK_TIMER_PERIOD_MS, the timer stops until the requests that are then at the store have
 * their replies. Later requests do not extend that stop, so a real deadlock also ends on a busy mount.
 *
 * The timer counts ticks instead of reading a clock, so it also stops while kvfs does not run.
 */
#ifndef KV_FSD_COHERENCE_DEADLOCK_TIMER_H
#define KV_FSD_COHERENCE_DEADLOCK_TIMER_H

#include <stdint.h>

enum { DEADLOCK_TIMER_PERIOD_MS = 50 };

struct fs;
struct kernel_request;

/* A zeroed struct has just started. */
struct deadlock_timer {
    unsigned elapsed_ms;
    uint64_t interrupted_ms, checked_ms; /* when a signal was first noticed and last checked, in loop time */
    uint64_t awaited; /* the kernel's number of the last request for which the timer has stopped, or 0 */
};

/* Call this every `tick_ms`. */
void deadlock_timer_tick(struct deadlock_timer *timer, const struct fs *fs, unsigned tick_ms);
/* Returns whether a signal must end the request's wait, by the rules for a call to the store. Call it at each tick. */
bool deadlock_timer_is_interrupted(struct deadlock_timer *timer, struct kernel_request *req);

#endif
