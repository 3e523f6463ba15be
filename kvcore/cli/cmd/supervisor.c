#include "kvcore/cli/cmd/supervisor.h"

#include "kvcore/os/clock.h"

#include <dirent.h>
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

enum { POLL_MS = 10, EXIT_CANNOT_RUN = 126, EXIT_NOT_FOUND = 127 };

/* Returns 0 if the process has ended. */
static pid_t read_parent(pid_t process)
{
    char text[256];
    snprintf(text, sizeof text, "/proc/%d/stat", (int)process);
    FILE *file = fopen(text, "re");
    if (!file)
        return 0;
    text[fread(text, 1, sizeof text - 1, file)] = '\0';
    fclose(file);
    const char *name_end = strrchr(text, ')'); /* "PID (NAME) STATE PARENT" */
    return name_end ? atoi(name_end + strlen(") S ")) : 0;
}

static void signal_descendants(int number)
{
    DIR *processes = opendir("/proc");
    pid_t self = getpid();
    for (const struct dirent *entry; processes && (entry = readdir(processes));) {
        pid_t process = atoi(entry->d_name), ancestor = process;
        while (ancestor && ancestor != self)
            ancestor = read_parent(ancestor);
        if (ancestor && process != self)
            kill(process, number);
    }
    if (processes)
        closedir(processes);
}

/* Returns when no descendant is left. Repeats SIGKILL, because a process may fork during the search. */
static void stop_descendants(int64_t kill_ms)
{
    if (clock_now_ms() < kill_ms)
        signal_descendants(SIGTERM);
    for (pid_t ended; (ended = waitpid(-1, NULL, WNOHANG)) >= 0;) {
        if (ended)
            continue;
        if (clock_now_ms() >= kill_ms)
            signal_descendants(SIGKILL);
        poll(NULL, 0, POLL_MS);
    }
}

static pid_t spawn(char **command, const sigset_t *mask)
{
    pid_t child = fork();
    if (child > 0)
        return child;
    if (child == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        signal(SIGPIPE, SIG_DFL);
        sigprocmask(SIG_SETMASK, mask, NULL);
        execvp(command[0], command);
    }
    int error = errno;
    fprintf(stderr, "kv: lock: cannot run %s: %s\n", command[0], strerror(error));
    if (child == 0)
        _exit(error == ENOENT ? EXIT_NOT_FOUND : EXIT_CANNOT_RUN);
    return -1;
}

/* Returns the result for supervisor_finish. `mask` is the signal mask for the command. */
static int supervise(int fd, char **command, const sigset_t *mask)
{
    struct supervisor_message message, deadlines = {0};
    struct signalfd_siginfo info;
    sigset_t exits;
    sigemptyset(&exits);
    sigaddset(&exits, SIGCHLD);
    struct pollfd events[] = {{.fd = fd, .events = POLLIN},
                              {.fd = signalfd(-1, &exits, SFD_CLOEXEC | SFD_NONBLOCK), .events = POLLIN}};
    pid_t child = 0;
    for (ssize_t len;;) {
        /* The timeout of poll does not count during suspend, so it must be short. */
        poll(events, 2, child ? 10 * POLL_MS : -1);
        while ((len = recv(fd, &message, sizeof message, MSG_DONTWAIT)) > 0)
            if (!message.signal)
                deadlines = message;
            else if (!child)
                return W_EXITCODE(0, message.signal);
            else if (!message.is_from_terminal)
                kill(child, message.signal);
        if (len == 0 || (child && clock_now_ms() >= deadlines.term_ms))
            break;
        if (!child && clock_now_ms() < deadlines.term_ms && (child = spawn(command, mask)) < 0)
            return W_EXITCODE(EXIT_CANNOT_RUN, 0);
        while (read(events[1].fd, &info, sizeof info) > 0)
            continue;
        int status;
        for (pid_t ended; (ended = waitpid(-1, &status, WNOHANG)) > 0;)
            if (ended == child)
                return status;
    }
    stop_descendants(deadlines.kill_ms);
    return SUPERVISOR_STOPPED;
}

int supervisor_start(struct supervisor *supervisor, char **command)
{
    int fds[2];
    char self[16] = "";
    sigset_t all, mask;
    if (readlink("/proc/self", self, sizeof self - 1) < 0 || atoi(self) != getpid())
        return -ESRCH; /* /proc is missing, or has the process ids of another namespace */
    if (prctl(PR_SET_CHILD_SUBREAPER, 1) < 0 || socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, fds) < 0)
        return -errno;
    signal(SIGCHLD, SIG_DFL);
    sigfillset(&all);
    sigprocmask(SIG_BLOCK, &all, &mask);
    pid_t pid = fork();
    if (pid == 0) {
        close(fds[0]);
        prctl(PR_SET_NAME, "kv-lock"); /* so that `killall -9 kv` leaves this process to stop the command */
        prctl(PR_SET_CHILD_SUBREAPER, 1);
        int result = supervise(fds[1], command, &mask);
        struct supervisor_message unread;
        /* Unread messages would make kv's recv fail with ECONNRESET. */
        shutdown(fds[1], SHUT_RD);
        while (recv(fds[1], &unread, sizeof unread, MSG_DONTWAIT) > 0)
            continue;
        send(fds[1], &result, sizeof result, MSG_NOSIGNAL);
        _exit(0);
    }
    int rc = pid < 0 ? -errno : 0;
    sigprocmask(SIG_SETMASK, &mask, NULL);
    close(fds[1]);
    if (rc < 0)
        close(fds[0]);
    *supervisor = (struct supervisor){.pid = pid, .fd = fds[0]};
    return rc;
}

void supervisor_send(const struct supervisor *supervisor, struct supervisor_message message)
{
    int saved_errno = errno;
    send(supervisor->fd, &message, sizeof message, MSG_DONTWAIT | MSG_NOSIGNAL);
    errno = saved_errno;
}

int supervisor_finish(struct supervisor *supervisor)
{
    int result, fd = supervisor->fd;
    supervisor->fd = -1;
    shutdown(fd, SHUT_WR);
    waitpid(supervisor->pid, NULL, 0);
    if (recv(fd, &result, sizeof result, MSG_DONTWAIT) != sizeof result) {
        stop_descendants(0);
        result = SUPERVISOR_DIED;
    }
    close(fd);
    return result;
}
