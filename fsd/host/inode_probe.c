#include "fsd/host/inode_probe.h"

#include "fsd/host/mountinfo.h"
#include "fsd/host/proc_status.h"
#include "kvcore/base/check.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <sys/statfs.h>
#include <sys/sysmacros.h>
#include <sys/xattr.h>
#include <unistd.h>

enum {
    HANDLE_TYPE = 0x81, /* FUSE's file handle type: inode number and generation (fuse_encode_fh) */
    HANDLE_BYTES = 12,
};

int inode_probe_enter(const char *mountpoint, const char *device)
{
    static thread_local bool is_unshared;
    char path[PATH_MAX];
    if (!is_unshared && unshare(CLONE_FS) != 0)
        return -errno;
    is_unshared = true;
    snprintf(path, sizeof path, "%s", mountpoint);
    if (!device[0] ||
        (!mountinfo_is_on_device(path, device) && !mountinfo_search(mountinfo_find_path, device, path, sizeof path)))
        return -ENODEV;
    return chdir(path) == 0 ? 0 : -errno;
}

void inode_probe_leave(void) { CHECK(chdir("/") == 0); }

int inode_probe_announce(void) { return statfs(".", &(struct statfs){0}) == 0 ? 0 : -errno; }

int inode_probe_open_handle(uint64_t ino)
{
    struct {
        struct file_handle head;
        uint32_t ino_high, ino_low, generation;
    } handle = {{.handle_bytes = HANDLE_BYTES, .handle_type = HANDLE_TYPE}, (uint32_t)(ino >> 32), (uint32_t)ino, 0};
    int fd = open_by_handle_at(AT_FDCWD, &handle.head, O_PATH | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

int inode_probe_open_path(const char *path, uint64_t id)
{
    struct stat file = {0}, root = {0};
    int fd = open(path, O_PATH | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    if (inode_probe_peek(fd, &file) == 0 && inode_probe_peek(AT_FDCWD, &root) == 0 && file.st_ino == id &&
        file.st_dev == root.st_dev)
        return fd;
    close(fd);
    return -ESTALE;
}

void inode_probe_close(int fd) { close(fd); }

int inode_probe_fetch(int fd)
{
    struct statx file;
    return statx(fd, "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, &file) == 0 ? 0 : -errno;
}

static struct timespec to_timespec(struct statx_timestamp time) { return (struct timespec){time.tv_sec, time.tv_nsec}; }

int inode_probe_peek(int fd, struct stat *ret_attr)
{
    struct statx file;
    if (statx(fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_BASIC_STATS, &file) != 0)
        return -errno;
    *ret_attr = (struct stat){.st_dev = makedev(file.stx_dev_major, file.stx_dev_minor),
                              .st_ino = file.stx_ino,
                              .st_mode = file.stx_mode,
                              .st_nlink = file.stx_nlink,
                              .st_uid = file.stx_uid,
                              .st_gid = file.stx_gid,
                              .st_size = (off_t)file.stx_size,
                              .st_blksize = (blksize_t)file.stx_blksize,
                              .st_blocks = (blkcnt_t)file.stx_blocks,
                              .st_atim = to_timespec(file.stx_atime),
                              .st_mtim = to_timespec(file.stx_mtime),
                              .st_ctim = to_timespec(file.stx_ctime)};
    return 0;
}

/* The kernel checks no permission for the namespace "system". A read-only mount fails before it takes the lock, but has
 * no writes to wait for. */
int inode_probe_await_lock(int fd)
{
    char path[sizeof "/proc/self/fd/" + 12];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    return removexattr(path, "system.kvfs") != 0 && errno == ENOENT ? -ENOENT : 0;
}

int inode_probe_write_back(int fd)
{
    char path[sizeof "/proc/self/fd/" + 12];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int opened = open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (opened < 0)
        return -errno;
    int rc = fdatasync(opened) == 0 ? 0 : -errno;
    close(opened);
    return rc;
}

int inode_probe_thread_state(pid_t thread)
{
    struct proc_status status;
    int rc = proc_status_read(thread, &status, NULL);
    if (rc < 0 && thread && kill(thread, 0) != 0 && errno == ESRCH)
        return 'X';
    return rc < 0 ? rc : status.state;
}
