#include "kvcore/os/daemon.h"

#include "kvcore/base/log.h"
#include "kvcore/os/signal_state.h"
#include "kvcore/os/stdio_fds.h"

#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

static void on_signal(uv_signal_t *handle, int number)
{
    struct shutdown_signals *signals = handle->data;
    log_info("stopping: %s", strsignal(number));
    signals->on_shutdown(signals->user);
}

int shutdown_signals_start(struct shutdown_signals *signals, uv_loop_t *loop, void (*on_shutdown)(void *user),
                           void *user)
{
    static const int numbers[SHUTDOWN_SIGNALS] = {SIGTERM, SIGINT, SIGHUP};
    int rc = 0;
    *signals = (struct shutdown_signals){.on_shutdown = on_shutdown, .user = user};
    for (int i = 0; rc == 0 && i < SHUTDOWN_SIGNALS; i++) {
        uv_signal_t *handle = &signals->handles[i];
        rc = uv_signal_init(loop, handle);
        if (rc < 0)
            break;
        signals->count++;
        handle->data = signals;
        if (!signal_is_ignored(numbers[i]))
            rc = uv_signal_start(handle, on_signal, numbers[i]);
    }
    return rc;
}

void shutdown_signals_close(struct shutdown_signals *signals)
{
    for (int i = 0; i < signals->count; i++)
        uv_close((uv_handle_t *)&signals->handles[i], NULL);
}

static void on_reload_signal(uv_signal_t *handle, int number)
{
    (void)number;
    struct reload_signal *reload = handle->data;
    reload->on_reload(reload->user);
}

int reload_signal_start(struct reload_signal *reload, uv_loop_t *loop, void (*on_reload)(void *user), void *user)
{
    int rc = uv_signal_init(loop, &reload->handle);
    if (rc < 0)
        return rc;
    reload->on_reload = on_reload;
    reload->user = user;
    reload->handle.data = reload;
    uv_unref((uv_handle_t *)&reload->handle);
    return uv_signal_start(&reload->handle, on_reload_signal, SIGUSR1);
}

void reload_signal_close(struct reload_signal *reload)
{
    if (!reload->on_reload)
        return;
    reload->on_reload = NULL;
    uv_close((uv_handle_t *)&reload->handle, NULL);
    signal(SIGUSR1, SIG_IGN); /* libuv has restored the default action, which would abort the shutdown */
}

void daemon_init_process(void)
{
    stdio_fds_ensure_open();
    signal(SIGPIPE, SIG_IGN);
    signal(SIGUSR1, SIG_IGN);
    setenv("UV_THREADPOOL_SIZE", "16", false); /* calls that wait for a hung disk must leave threads for other work */
}

void daemon_raise_file_limit(void)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) < 0)
        return;
    limit.rlim_cur = limit.rlim_max;
    setrlimit(RLIMIT_NOFILE, &limit);
}

int daemon_check_directory(const char *path, struct errmsg *errmsg)
{
    char copy[PATH_MAX], *existing = copy;
    struct stat file;
    int rc;
    snprintf(copy, sizeof copy, "%s", path);
    while ((rc = stat(existing, &file) < 0 ? -errno : 0) == -ENOENT && strcmp(existing, ".") != 0)
        existing = dirname(existing);
    if (rc == 0)
        rc = !S_ISDIR(file.st_mode) ? -ENOTDIR : access(existing, W_OK | X_OK) < 0 ? -errno : 0;
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot use the directory '%s': %s", path, strerror(-rc)) : 0;
}
