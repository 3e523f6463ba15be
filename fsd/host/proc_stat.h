/* Reads a thread's scheduling state from /proc/PID/task/PID/stat. */
#ifndef KV_FSD_HOST_PROC_STAT_H
#define KV_FSD_HOST_PROC_STAT_H

#include <stdbool.h>
#include <stdint.h>

/* Returns whether /proc shows the thread as running or waiting for a CPU. If so, sets its CPU time in clock ticks. */
bool proc_stat_is_runnable(int thread, uint64_t *ret_ticks);

#endif
