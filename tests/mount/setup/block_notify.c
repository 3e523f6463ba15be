/* An LD_PRELOAD library that blocks a thread of fsd/request/attr_barrier.c in its kernel notification until the file
 * system has been unmounted.
 *
 * It reports by creating files in the directory $BLOCK_NOTIFY_DIR: `held` when the thread is blocked, then `alive` or
 * `freed` for the state of the FUSE session. The thread is recognized by its working directory, which is the mount.
 */
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { STEP_US = 1000, GRACE_STEPS = 500 /* time after the unmount in which to detect a premature free */ };

static atomic_bool unmounted, freed;

static void report(const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("BLOCK_NOTIFY_DIR"), name);
    close(open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
}

static void call_next(const char *name, void *session)
{
    void (*next)(void *);
    *(void **)&next = dlsym(RTLD_NEXT, name);
    next(session);
}

void fuse_session_unmount(void *session)
{
    call_next("fuse_session_unmount", session);
    unmounted = 1;
}

void fuse_session_destroy(void *session)
{
    freed = 1;
    call_next("fuse_session_destroy", session);
}

int fuse_lowlevel_notify_inval_inode(void *session, uint64_t ino, off_t offset, off_t len)
{
    char cwd[PATH_MAX];
    int (*next)(void *, uint64_t, off_t, off_t);
    *(void **)&next = dlsym(RTLD_NEXT, "fuse_lowlevel_notify_inval_inode");
    if (getcwd(cwd, sizeof cwd) && strcmp(cwd, "/") != 0) {
        report("held");
        for (int steps = 0; !freed && steps < GRACE_STEPS; steps += unmounted)
            usleep(STEP_US);
        report(freed ? "freed" : "alive");
    }
    return freed ? 0 : next(session, ino, offset, len);
}
