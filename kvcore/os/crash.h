/* Logs a report when the process crashes: the version, the signal and the stack of the thread that received it. A
 * failed CHECK logs its condition, and then crashes with SIGABRT. The process ends by the same signal as without a
 * report, with a core dump if those are enabled; a container's first process exits with 128 plus the signal's number.
 *
 * Operators pass reports on, so a report has no registers, no memory contents, and no address that could be stored
 * data.
 */
#ifndef KV_OS_CRASH_H
#define KV_OS_CRASH_H

/* The first call of every program. Opens the log as `name`, a static string, and installs the handlers for all threads.
 * A signal that already has a handler, such as a sanitizer's, keeps that handler. */
void crash_init(const char *name);

/* Makes a crash set *flag, for another process that shares the memory. Accepts NULL. */
void crash_set_flag(_Atomic unsigned *flag);

/* Makes a crash call `on_end` after the report, in the signal handler. SIGQUIT, SIGXCPU and SIGXFSZ then count as
 * crashes too, because they also dump core. Accepts NULL. */
void crash_set_callback(void (*on_end)(void *user), void *user);

#endif
