/* An LD_PRELOAD library that blocks a thread of fsd/request/attr_worker.c in its kernel notification until the file
 * system has been unmounted.
 *
 * It reports by creating files in the directory $BLOCK_NOTIFY_DIR: `held` when the thread is blocked, then `alive` or
 * `freed` for the state of the connection's descriptor. The thread is recognized by its working directory, the mount.
 */
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

enum { STEP_US = 1000, GRACE_STEPS = 500 /* time after the unmount in which to detect a premature free */ };

static atomic_bool unmounted;

static void report(const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("BLOCK_NOTIFY_DIR"), name);
    close(open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
}

void fuse_session_unmount(void *session)
{
    void (*next)(void *);
    *(void **)&next = dlsym(RTLD_NEXT, "fuse_session_unmount");
    next(session);
    unmounted = 1;
}

ssize_t writev(int fd, const struct iovec *parts, int count)
{
    char cwd[PATH_MAX];
    ssize_t (*next)(int, const struct iovec *, int);
    *(void **)&next = dlsym(RTLD_NEXT, "writev");
    if (gettid() != getpid() && getcwd(cwd, sizeof cwd) && strcmp(cwd, "/") != 0) {
        report("held");
        for (int steps = 0; fcntl(fd, F_GETFD) >= 0 && steps < GRACE_STEPS; steps += unmounted)
            usleep(STEP_US);
        report(fcntl(fd, F_GETFD) < 0 ? "freed" : "alive");
    }
    return next(fd, parts, count);
}
