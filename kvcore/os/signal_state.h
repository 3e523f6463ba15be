/* Ignored signals: those that the parent process has set to be ignored, and those that must not abort a shutdown. */
#ifndef KV_OS_SIGNAL_STATE_H
#define KV_OS_SIGNAL_STATE_H

#include <uv.h>

/* Returns whether the program inherited SIG_IGN for this signal, in which case the signal must stay ignored. nohup(1)
 * ignores SIGHUP, and a shell without job control ignores SIGINT for background commands. Call this before installing a
 * handler. */
bool signal_is_ignored(int number);

/* Closes the handle. If it was started, its signal is ignored until the process exits. */
void signal_close_and_ignore(uv_signal_t *handle);

#endif
