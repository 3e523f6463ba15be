/* Whether the signal that interrupts a program's call ends the program. */
#ifndef KV_FSD_HOST_SIGNALS_H
#define KV_FSD_HOST_SIGNALS_H

#include <stdbool.h>
#include <sys/types.h>

/* Is there a pending signal that ends this thread's program? With `wishes`, also a signal that the program handles but
 * by which somebody wishes it to end: SIGINT, SIGTERM, SIGHUP, SIGQUIT. Signals of timers or children and Ctrl-Z do not
 * count. True where /proc does not tell. */
bool signals_has_fatal(pid_t thread, bool include_handled);

#endif
