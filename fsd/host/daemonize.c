#include "fsd/host/daemonize.h"

#include "kvcore/base/log.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/wait.h>
#include <unistd.h>

/* Runs in the parent. Exits when the child reports that it is ready, or terminates. */
[[noreturn]] static void wait_for_child(pid_t child, int fd)
{
    char byte;
    ssize_t got;
    do {
        got = read(fd, &byte, 1);
    } while (got < 0 && errno == EINTR);
    if (got == 1)
        _exit(0);
    int status;
    while (waitpid(child, &status, 0) < 0 && errno == EINTR)
        continue;
    _exit(WIFEXITED(status) && WEXITSTATUS(status) ? WEXITSTATUS(status) : 1);
}

int daemonize_begin(struct daemonize_state *state)
{
    int ends[2];
    state->ready_fd = -1;
    if (pipe2(ends, O_CLOEXEC) != 0)
        return -errno;
    pid_t child = fork();
    if (child < 0) {
        int rc = -errno;
        close(ends[0]);
        close(ends[1]);
        return rc;
    }
    if (child > 0) {
        close(ends[1]);
        wait_for_child(child, ends[0]);
    }
    close(ends[0]);
    state->ready_fd = ends[1];
    return 0;
}

void daemonize_detach(void)
{
    setsid();
    int null = open("/dev/null", O_RDWR | O_CLOEXEC);
    if (null >= 0) {
        dup2(null, STDIN_FILENO);
        dup2(null, STDOUT_FILENO);
        dup2(null, STDERR_FILENO);
        if (null > STDERR_FILENO)
            close(null);
    }
    log_set_level(LOG_LEVEL_INFO);
    log_to_syslog();
}

void daemonize_ready(struct daemonize_state *state)
{
    if (state->ready_fd < 0)
        return;
    daemonize_detach();
    while (write(state->ready_fd, "", 1) < 0 && errno == EINTR)
        continue;
    daemonize_close(state);
}

void daemonize_close(struct daemonize_state *state)
{
    if (state->ready_fd >= 0)
        close(state->ready_fd);
    state->ready_fd = -1;
}
