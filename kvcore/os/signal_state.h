/* Detects signals that the parent process has set to be ignored, so that the program leaves them ignored. */
#ifndef KV_OS_SIGNAL_STATE_H
#define KV_OS_SIGNAL_STATE_H

#include <stdbool.h>

/* Returns whether the program inherited SIG_IGN for this signal, in which case the signal must stay ignored. nohup(1)
 * ignores SIGHUP, and a shell without job control ignores SIGINT for background commands. Call this before installing a
 * handler. */
bool signal_is_ignored(int number);

#endif
