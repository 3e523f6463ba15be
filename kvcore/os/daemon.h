/* What a program that serves connections needs from its process: to hear when it is to stop, and enough files. */
#ifndef KV_OS_DAEMON_H
#define KV_OS_DAEMON_H

#include <stdint.h>
#include <uv.h>

enum { END_SIGNALS = 3 };

/* Watches SIGTERM, SIGINT and SIGHUP, but for those that were ignored when the program started. */
struct end_signals {
    uv_signal_t handles[END_SIGNALS];
    int count; /* that are in the loop */
    void (*on_end)(void *user);
    void *user;
};

/* Each signal is logged, and calls on_end. After one of libuv's errors end_signals_close is still to be called. */
int end_signals_start(struct end_signals *signals, uv_loop_t *loop, void (*on_end)(void *user), void *user);
/* Accepts a zeroed struct. It must stay until the loop has ended. */
void end_signals_close(struct end_signals *signals);

/* Raises the limit of open files as far as it may be. */
void daemon_raise_file_limit(void);

#endif
