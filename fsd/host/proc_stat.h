/* Reads a thread's scheduling state from /proc/PID/task/PID/stat. */
#ifndef KV_FSD_HOST_PROC_STAT_H
#define KV_FSD_HOST_PROC_STAT_H

#include <stdbool.h>
#include <stdint.h>

/* User and system time are each rounded down, so this difference proves that a thread has run for one whole tick. */
enum { PROC_STAT_PROGRESS_TICKS = 3 };

/* Returns the letter of the thread's state and sets its CPU time in clock ticks, or returns 0 if /proc lacks it. */
char proc_stat_read(int thread, uint64_t *ret_ticks);

/* Returns whether a thread in this state may not have applied the reply that it has been sent. `goal_ticks` starts at
 * 0, and keeps the CPU time that proves the opposite. */
static inline bool proc_stat_is_stalled(char state, uint64_t ticks, uint64_t *goal_ticks)
{
    if (state != 'R' && state != 'D')
        return false;
    if (!*goal_ticks)
        *goal_ticks = ticks + PROC_STAT_PROGRESS_TICKS;
    return ticks < *goal_ticks;
}

#endif
