/* Decides whether the signal that interrupted a system call will terminate the calling process. */
#ifndef KV_FSD_HOST_SIGNALS_H
#define KV_FSD_HOST_SIGNALS_H

#include <sys/types.h>

/* Returns 1 if the thread has a signal that terminates its process, or 0. With `include_handled`, SIGINT,
 * SIGTERM, SIGHUP and SIGQUIT count even if the process has a handler for them. Handled timer signals, SIGCHLD and
 * Ctrl-Z never count. Returns -errno if the thread is not visible in /proc. */
int signals_check_fatal(pid_t thread, bool include_handled);
/* Returns whether the thread is known to be exiting because of a signal, or about to. */
bool signals_is_killed(pid_t thread);
/* Returns whether a thread of an ended process has yet to exit. Such a thread has a fatal signal; any other merely has
 * the same id. If /proc cannot be read, every thread with that id counts. */
bool signals_is_exiting(pid_t thread);

#endif
