#include "kvcore/os/daemon.h"

#include "kvcore/base/log.h"
#include "kvcore/os/crash.h"
#include "kvcore/os/signal_state.h"
#include "kvcore/os/stdio_fds.h"

#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

enum { OPEN_FILES_MIN = 32 }; /* a node needs about 20 to start */

static void on_signal(uv_signal_t *handle, int number)
{
    struct daemon_signals *signals = handle->data;
    if (number == SIGUSR1) {
        signals->on_reload(signals->reload_user);
        return;
    }
    log_info("stopping: %s", strsignal(number));
    signals->on_shutdown(signals->user);
}

int daemon_signals_start(struct daemon_signals *signals, uv_loop_t *loop)
{
    static const int numbers[DAEMON_SIGNALS] = {SIGTERM, SIGINT, SIGHUP, SIGUSR1};
    int rc = 0;
    for (int i = 0; rc == 0 && i < DAEMON_SIGNALS; i++) {
        uv_signal_t *handle = &signals->handles[i];
        rc = uv_signal_init(loop, handle);
        if (rc < 0)
            break;
        signals->count++;
        handle->data = signals;
        if (numbers[i] == SIGUSR1)
            uv_unref((uv_handle_t *)handle);
        if (numbers[i] == SIGUSR1 || !signal_is_ignored(numbers[i]))
            rc = uv_signal_start(handle, on_signal, numbers[i]);
    }
    return rc;
}

void daemon_signals_close(struct daemon_signals *signals)
{
    for (int i = 0; i < signals->count; i++)
        signal_close_and_ignore(&signals->handles[i]);
}

void daemon_init_process(const char *name)
{
    crash_init(name);
    stdio_fds_ensure_open();
    signal(SIGPIPE, SIG_IGN);
    signal(SIGUSR1, SIG_IGN);
    setenv("UV_THREADPOOL_SIZE", "16", false); /* calls that wait for a hung disk must leave threads for other work */
}

void daemon_notify_ready(void)
{
    static const char message[] = "READY=1";
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    const char *path = getenv("NOTIFY_SOCKET");
    if (!path || (path[0] != '/' && path[0] != '@') || strlen(path) > sizeof address.sun_path)
        return;
    memcpy(address.sun_path, path, strlen(path));
    if (path[0] == '@') /* the abstract namespace */
        address.sun_path[0] = '\0';
    socklen_t len = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + strlen(path));
    int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0 || sendto(fd, message, strlen(message), 0, (struct sockaddr *)&address, len) < 0)
        log_warning("cannot report readiness to the service manager at %s: %s", path, strerror(errno));
    if (fd >= 0)
        close(fd);
}

void daemon_raise_file_limit(void)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) < 0)
        return;
    limit.rlim_cur = limit.rlim_max;
    setrlimit(RLIMIT_NOFILE, &limit);
}

bool daemon_check_file_limit(const char *name)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) < 0 || limit.rlim_cur >= OPEN_FILES_MIN)
        return true;
    log_print(STDERR_FILENO, "%s: the limit on open files is %u, but it needs at least %d; raise it with ulimit -n\n",
              name, (unsigned)limit.rlim_cur, OPEN_FILES_MIN);
    return false;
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
