#include "kvcore/os/daemon.h"

#include "kvcore/base/log.h"
#include "kvcore/os/signal_state.h"
#include "kvcore/os/stdio_fds.h"

#include <string.h>
#include <sys/resource.h>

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

void daemon_init_process(void)
{
    stdio_fds_ensure_open();
    signal(SIGPIPE, SIG_IGN);
    signal(SIGUSR1, SIG_IGN);
}

void daemon_raise_file_limit(void)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) < 0)
        return;
    limit.rlim_cur = limit.rlim_max;
    setrlimit(RLIMIT_NOFILE, &limit);
}
