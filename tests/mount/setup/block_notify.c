/* Holds a thread of fsd/request/attr_barrier.c in its notice to the kernel until the mount has ended (LD_PRELOAD).
 *
 * The library reports by files in the folder that HELD_NOTICE names: `held` when the thread has arrived, and then
 * `alive` or `freed`, for what has become of the FUSE session. The thread is told from others by its working directory,
 * which is the mount.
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

enum { STEP_US = 1000, GRACE_STEPS = 500 /* after the unmount, for the session to be freed too early */ };

static atomic_bool unmounted, freed;

static void report(const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("HELD_NOTICE"), name);
    close(open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
}

static void pass_on(const char *name, void *session)
{
    void (*next)(void *);
    *(void **)&next = dlsym(RTLD_NEXT, name);
    next(session);
}

void fuse_session_unmount(void *session)
{
    pass_on("fuse_session_unmount", session);
    unmounted = 1;
}

void fuse_session_destroy(void *session)
{
    freed = 1;
    pass_on("fuse_session_destroy", session);
}

int fuse_lowlevel_notify_inval_inode(void *session, uint64_t ino, off_t offset, off_t len)
{
    char folder[PATH_MAX];
    int (*next)(void *, uint64_t, off_t, off_t);
    *(void **)&next = dlsym(RTLD_NEXT, "fuse_lowlevel_notify_inval_inode");
    if (getcwd(folder, sizeof folder) && strcmp(folder, "/") != 0) {
        report("held");
        for (int steps = 0; !freed && steps < GRACE_STEPS; steps += unmounted)
            usleep(STEP_US);
        report(freed ? "freed" : "alive");
    }
    return freed ? 0 : next(session, ino, offset, len);
}
