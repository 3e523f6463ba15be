/* Process setup for daemons: signals and the limit on open files. */
#ifndef KV_OS_DAEMON_H
#define KV_OS_DAEMON_H

#include "kvcore/base/errmsg.h"

#include <stdint.h>
#include <uv.h>

enum { DAEMON_SIGNALS = 4 };

/* The handlers for SIGTERM, SIGINT and SIGHUP, which request a shutdown, and for SIGUSR1, which requests a reload. A
 * shutdown signal that was ignored at program start stays ignored. SIGUSR1 does not keep the loop running. */
struct daemon_signals {
    void (*on_shutdown)(void *user); /* called after the signal has been logged */
    void *user;
    void (*on_reload)(void *reload_user);
    void *reload_user;
    /* The caller zeroes the fields below. */
    uv_signal_t handles[DAEMON_SIGNALS];
    int count; /* number of initialized handles */
};

/* Installs the handlers. Returns a libuv error on failure; the caller must still call daemon_signals_close. */
int daemon_signals_start(struct daemon_signals *signals, uv_loop_t *loop);
/* Closes the handlers, and ignores their signals from now on, so that none aborts the shutdown. Accepts a struct that
 * was never started. The struct must stay valid until the loop has ended. */
void daemon_signals_close(struct daemon_signals *signals);

/* The first call of a daemon: calls crash_init, opens any closed standard descriptor, ignores SIGPIPE, ignores SIGUSR1
 * until there is something to reload, and sizes the thread pool. */
void daemon_init_process(const char *name);

/* Reports the end of startup to systemd, if $NOTIFY_SOCKET is set; see sd_notify(3). */
void daemon_notify_ready(void);

/* Raises the soft limit on open files to the hard limit. */
void daemon_raise_file_limit(void);
/* Prints an error and returns false if the soft limit is too low for a daemon to start. */
bool daemon_check_file_limit(const char *name);

/* Checks, without modifying anything, that `path` is a writable directory or can be created as one. */
int daemon_check_directory(const char *path, struct errmsg *errmsg);

#endif
