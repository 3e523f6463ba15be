#include "kvcore/cli/copy/temp_process.h"

#include "kvcore/base/check.h"
#include "kvcore/os/signal_state.h"

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

enum { REMOVE_ATTEMPTS = 100, REMOVE_RETRY_MS = 10, WALK_FDS = 8, EXIT_NOT_RUN = 127 };

static const int end_signals[] = {SIGHUP, SIGINT, SIGQUIT, SIGTERM};

static struct temp_process *current; /* for the signal handler; changes only while signals are blocked */

static sigset_t block_signals(void)
{
    sigset_t all, previous;
    sigfillset(&all);
    sigprocmask(SIG_SETMASK, &all, &previous);
    return previous;
}

/* --- the cleaner --- */

static int remove_entry(const char *path, const struct stat *status, int type, struct FTW *position)
{
    (void)status, (void)type, (void)position;
    return remove(path);
}

/* A process that has just been killed may still complete the creation of a file. */
static void remove_directory(const char *directory)
{
    for (int i = 0; i < REMOVE_ATTEMPTS; i++) {
        if (nftw(directory, remove_entry, WALK_FDS, FTW_DEPTH | FTW_PHYS) == 0 || access(directory, F_OK) < 0)
            return;
        poll(NULL, 0, REMOVE_RETRY_MS);
    }
}

/* Signals stay blocked. The new session protects the cleaner from a SIGKILL for the parent's process group. */
[[noreturn]] static void run_cleaner(const char *directory, const int pipe[2])
{
    pid_t child = 0;
    setsid();
    close(pipe[1]);
    for (pid_t received; read(pipe[0], &received, sizeof received) == sizeof received;)
        child = received;
    if (child)
        kill(-child, SIGKILL);
    remove_directory(directory);
    _exit(0);
}

static void reap(pid_t pid)
{
    while (waitpid(pid, NULL, 0) < 0 && errno == EINTR)
        continue;
}

/* Async-signal-safe. The child is reaped last, so that the cleaner cannot kill another process with its id. */
static void clean_up(struct temp_process *process)
{
    if (process->child)
        kill(process->child, SIGKILL);
    close(process->pipe);
    reap(process->cleaner);
    if (process->child)
        reap(process->child);
    process->child = process->cleaner = 0;
    current = NULL;
}

static void on_signal(int number)
{
    if (current)
        clean_up(current);
    signal(number, SIG_DFL);
    raise(number);
}

static void catch_signals(void)
{
    struct sigaction action = {.sa_handler = on_signal};
    sigfillset(&action.sa_mask);
    for (size_t i = 0; i < sizeof end_signals / sizeof end_signals[0]; i++)
        if (!signal_is_ignored(end_signals[i]))
            sigaction(end_signals[i], &action, NULL);
    signal(SIGCHLD, SIG_DFL); /* if it was inherited as ignored, the kernel would reap the children */
}

static int start_cleaner(struct temp_process *process)
{
    int pipe[2];
    if (pipe2(pipe, O_CLOEXEC) < 0)
        return -errno;
    pid_t pid = fork();
    if (pid == 0)
        run_cleaner(process->directory, pipe);
    int rc = pid < 0 ? -errno : 0;
    close(pipe[0]);
    if (rc < 0) {
        close(pipe[1]);
        return rc;
    }
    process->cleaner = pid;
    process->pipe = pipe[1];
    current = process;
    return 0;
}

int temp_process_init(struct temp_process *process, struct errmsg *errmsg)
{
    const char *parent = getenv("TMPDIR");
    int rc = 0;
    CHECK(!current);
    parent = parent && *parent ? parent : "/tmp";
    *process = (struct temp_process){0};
    snprintf(process->directory, sizeof process->directory, "%s/kv-import-XXXXXX", parent);
    sigset_t mask = block_signals();
    catch_signals();
    if (!mkdtemp(process->directory)) {
        rc = errmsg_set(errmsg, -errno, "cannot create a directory in %s: %s; $TMPDIR selects another place", parent,
                        strerror(errno));
    } else if ((rc = start_cleaner(process)) < 0) {
        errmsg_set(errmsg, rc, "cannot start a process: %s", strerror(-rc));
        rmdir(process->directory);
    }
    sigprocmask(SIG_SETMASK, &mask, NULL);
    return rc;
}

void temp_process_close(struct temp_process *process)
{
    sigset_t mask = block_signals();
    if (process->cleaner)
        clean_up(process);
    sigprocmask(SIG_SETMASK, &mask, NULL);
}

/* --- the child --- */

static bool redirect(int target, const char *path, int flags)
{
    int fd = open(path, flags | O_CLOEXEC, 0600);
    return fd >= 0 && dup2(fd, target) == target;
}

/* The child reports its own id, so there is no moment at which it runs unknown to the cleaner. The parent-death signal
 * covers a SIGKILL for both the parent and the cleaner. */
[[noreturn]] static void run_child(const struct temp_process *process, const char *const *argv, const sigset_t *mask)
{
    pid_t pid = getpid();
    current = NULL;
    if (setsid() < 0 || write(process->pipe, &pid, sizeof pid) != sizeof pid || chdir(process->directory) < 0 ||
        !redirect(STDIN_FILENO, "/dev/null", O_RDONLY) ||
        !redirect(STDOUT_FILENO, TEMP_PROCESS_LOG_NAME, O_WRONLY | O_CREAT) || dup2(STDOUT_FILENO, STDERR_FILENO) < 0)
        _exit(EXIT_NOT_RUN);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    setrlimit(RLIMIT_CORE, &(struct rlimit){0});
    setenv("LC_ALL", "C", 1); /* Redis does not start with a locale that is not installed */
    sigprocmask(SIG_SETMASK, mask, NULL);
    execv(argv[0], (char *const *)(uintptr_t)argv);
    dprintf(STDERR_FILENO, "cannot run the program: %s\n", strerror(errno));
    _exit(EXIT_NOT_RUN);
}

int temp_process_start(struct temp_process *process, const char *const *argv, struct errmsg *errmsg)
{
    sigset_t mask = block_signals();
    pid_t pid = fork();
    if (pid == 0)
        run_child(process, argv, &mask);
    int rc = pid < 0 ? errmsg_set(errmsg, -errno, "cannot start %s: %s", argv[0], strerror(errno)) : 0;
    process->child = pid < 0 ? 0 : pid;
    sigprocmask(SIG_SETMASK, &mask, NULL);
    return rc;
}

bool temp_process_has_ended(const struct temp_process *process, int *ret_signal)
{
    siginfo_t info = {0};
    if (waitid(P_PID, (id_t)process->child, &info, WEXITED | WNOHANG | WNOWAIT) == 0 && !info.si_pid)
        return false;
    *ret_signal = info.si_code == CLD_EXITED ? 0 : info.si_status;
    return true;
}
