/* Reads a thread's scheduling state from /proc/PID/task/PID/stat. That may block (sent_replies.h). */
#ifndef KV_FSD_HOST_PROC_STAT_H
#define KV_FSD_HOST_PROC_STAT_H

#include <stdint.h>

/* Returns the letter of the thread's state and sets its CPU time in clock ticks, or returns 0 if /proc lacks it. */
char proc_stat_read(int thread, uint64_t *ret_ticks);

#endif
