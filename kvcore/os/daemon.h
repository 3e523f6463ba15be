/* Process setup for daemons: signals and the limit on open files. */
#ifndef KV_OS_DAEMON_H
#define KV_OS_DAEMON_H

#include "kvcore/base/errmsg.h"

#include <stdint.h>
#include <uv.h>

enum { SHUTDOWN_SIGNALS = 3 };

/* Handlers for SIGTERM, SIGINT and SIGHUP. A signal that was ignored at program start stays ignored. */
struct shutdown_signals {
    uv_signal_t handles[SHUTDOWN_SIGNALS];
    int count; /* number of initialized handles */
    void (*on_shutdown)(void *user);
    void *user;
};

/* Installs the handlers, which log the signal and call on_shutdown. Returns a libuv error on failure; the caller must
 * still call shutdown_signals_close. */
int shutdown_signals_start(struct shutdown_signals *signals, uv_loop_t *loop, void (*on_shutdown)(void *user),
                           void *user);
/* Closes the handlers. Accepts a zeroed struct. The struct must stay valid until the loop has ended. */
void shutdown_signals_close(struct shutdown_signals *signals);

/* The handler for SIGUSR1. It does not keep the loop running. */
struct reload_signal {
    uv_signal_t handle;
    void (*on_reload)(void *user); /* NULL unless the handle is open */
    void *user;
};

/* Returns a libuv error on failure; the caller must still call reload_signal_close. */
int reload_signal_start(struct reload_signal *reload, uv_loop_t *loop, void (*on_reload)(void *user), void *user);
/* Ignores the signal from now on. Accepts a zeroed struct, which must stay valid until the loop has ended. */
void reload_signal_close(struct reload_signal *reload);

/* The first call of a daemon: opens any closed standard descriptor, ignores SIGPIPE, ignores SIGUSR1 until there is
 * something to reload, and sizes the thread pool. */
void daemon_init_process(void);

/* Raises the soft limit on open files to the hard limit. */
void daemon_raise_file_limit(void);

/* Checks, without modifying anything, that `path` is a writable directory or can be created as one. */
int daemon_check_directory(const char *path, struct errmsg *errmsg);

#endif
