/* Signals that were ignored when the program started. */
#ifndef KV_OS_SIGNAL_STATE_H
#define KV_OS_SIGNAL_STATE_H

#include <stdbool.h>

/* Was the program started with this signal ignored? nohup(1) does that with SIGHUP, and a shell without job control
 * with SIGINT of its background commands. The program must then leave the signal ignored. Ask before setting a
 * handler. */
bool signal_is_ignored(int number);

#endif
