/* An LD_PRELOAD library that blocks a thread of fsd/coherence/attr_worker.c in its kernel notification until kvfs has
 * disconnected the device. Like a notification that waits for a page, the thread keeps the device open, and then needs
 * the reply to a request.
 *
 * It reports by creating files in the directory $BLOCK_NOTIFY_DIR: `held` when the thread is blocked, then `alive` or
 * `freed` for the state of the connection's descriptor. The thread is recognized by its working directory, the mount.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/uio.h>
#include <unistd.h>

enum { STEP_US = 1000 };

static void report(const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("BLOCK_NOTIFY_DIR"), name);
    close(open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
}

ssize_t writev(int fd, const struct iovec *parts, int count)
{
    char cwd[PATH_MAX];
    ssize_t (*next)(int, const struct iovec *, int);
    *(void **)&next = dlsym(RTLD_NEXT, "writev");
    if (gettid() != getpid() && getcwd(cwd, sizeof cwd) && strcmp(cwd, "/") != 0) {
        int device = fcntl(fd, F_DUPFD_CLOEXEC, 0);
        report("held");
        for (struct stat status; fstat(fd, &status) == 0 && S_ISCHR(status.st_mode);)
            usleep(STEP_US);
        statfs(".", &(struct statfs){0});
        close(device);
        report(fcntl(fd, F_GETFD) < 0 ? "freed" : "alive");
    }
    return next(fd, parts, count);
}
