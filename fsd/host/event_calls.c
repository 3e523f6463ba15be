#include "fsd/host/event_calls.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/openat2.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/xattr.h>
#include <unistd.h>

static int result_of(int rc) { return rc < 0 ? -errno : rc; }

int event_calls_open(int dir_fd, const char *path)
{
    static const struct open_how how = {.flags = O_PATH | O_NOFOLLOW | O_CLOEXEC,
                                        .resolve = RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS | RESOLVE_NO_XDEV};
    return result_of((int)syscall(SYS_openat2, dir_fd, path, &how, sizeof how));
}

int event_calls_attrib(int fd)
{
    char path[sizeof "/proc/self/fd/" + 12];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int rc = result_of(removexattr(path, "system.kvfs"));
    return rc == -ENOENT ? -ENOSYS : rc;
}

int event_calls_modify(int fd)
{
    static const struct timespec times[] = {{.tv_nsec = UTIME_OMIT}, {.tv_nsec = UTIME_NOW}};
    return result_of(utimensat(fd, "", times, AT_EMPTY_PATH));
}

int event_calls_close_write(int fd)
{
    char path[sizeof "/proc/self/fd/" + 12];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int opened = result_of(open(path, O_WRONLY | O_NONBLOCK | O_CLOEXEC));
    if (opened >= 0)
        close(opened);
    return opened >= 0 ? 0 : opened == -ENOENT ? -ENOSYS : opened;
}

int event_calls_create(int dir_fd, const char *name, bool is_dir)
{
    return result_of(is_dir ? mkdirat(dir_fd, name, S_IRWXU) : mknodat(dir_fd, name, S_IFREG | S_IRUSR, 0));
}

int event_calls_delete(int dir_fd, const char *name, bool is_dir)
{
    return result_of(unlinkat(dir_fd, name, is_dir ? AT_REMOVEDIR : 0));
}

int event_calls_move(int from_fd, const char *from, int to_fd, const char *to)
{
    return result_of(renameat2(from_fd, from, to_fd, to, RENAME_NOREPLACE));
}
