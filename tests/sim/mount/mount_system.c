#include "tests/sim/mount/mount_system.h"

#include "fsd/host/inode_probe.h"
#include "fsd/host/kernel.h"
#include "fsd/host/mountinfo.h"
#include "fsd/host/mountpoint.h"
#include "fsd/host/proc.h"
#include "kvcore/base/log.h"
#include "kvcore/net/busy_poll.h"
#include "kvcore/os/boottime_timer.h"
#include "kvcore/os/clock.h"
#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_text.h"

#include <stdarg.h>

enum { DESCRIPTORS_MAX = 64 };

static struct vfs_file *descriptors[DESCRIPTORS_MAX];
static uint32_t openers[DESCRIPTORS_MAX]; /* thread ids */

static struct vfs *own_vfs(void) { return &fiber_self()->host->vfs; }

WRAP(proc_syscall_classify);

enum proc_syscall_kind __wrap_proc_syscall_classify(int thread)
{
    if (!thread)
        return PROC_SYSCALL_UNKNOWN;
    if (fiber_find((uint32_t)thread)->is_in_chdir)
        return PROC_SYSCALL_CHDIR;
    return fiber_find((uint32_t)thread)->is_listing ? PROC_SYSCALL_GETDENTS : PROC_SYSCALL_OTHER;
}

WRAP(proc_stat_read);

char __wrap_proc_stat_read(int thread, uint64_t *ret_ticks)
{
    enum { TICK_US = 10000 };
    char state = fiber_state((uint32_t)thread);
    if (state == 'X')
        return 0;
    const struct fiber *fiber = fiber_find((uint32_t)thread);
    *ret_ticks = fiber->is_listing || fiber->is_reading ? 0 : (fiber_now_us() - fiber->stalled_us) / TICK_US;
    return state;
}

WRAP(proc_read_run_time);

bool __wrap_proc_read_run_time(int thread, uint64_t *ret_ns)
{
    (void)thread;
    (void)ret_ns;
    return false; /* a fiber that is preempted for some milliseconds would seem to run */
}

/* --- inode_probe.h --- */

WRAP(inode_probe_enter);
WRAP(inode_probe_leave);
WRAP(inode_probe_announce);
WRAP(inode_probe_open_handle);
WRAP(inode_probe_open_path);
WRAP(inode_probe_close);
WRAP(inode_probe_fetch);
WRAP(inode_probe_peek);
WRAP(inode_probe_await_lock);
WRAP(inode_probe_thread_state);

int system_add_descriptor(struct vfs_file *file)
{
    int fd = 0;
    while (descriptors[fd])
        CHECK(++fd < DESCRIPTORS_MAX);
    descriptors[fd] = file;
    openers[fd] = fiber_self()->tid;
    return fd;
}

struct vfs_file *system_find_descriptor(int fd) { return descriptors[fd]; }

void system_close_orphaned_files(void)
{
    for (int fd = 0; fd < DESCRIPTORS_MAX; fd++)
        if (descriptors[fd] && fiber_state(openers[fd]) == 'X')
            __wrap_inode_probe_close(fd);
}

int __wrap_inode_probe_enter(const char *mountpoint, const char *device)
{
    (void)mountpoint;
    (void)device;
    return run_has_bug(BUG_NO_BARRIER) ? -ENODEV : FIBER_SYSCALL(vfs_access(own_vfs()->root, S_IXUSR));
}

void __wrap_inode_probe_leave(void) {}

int __wrap_inode_probe_announce(void)
{
    int rc = FIBER_SYSCALL(vfs_access(own_vfs()->root, S_IXUSR));
    return rc < 0 ? rc : FIBER_SYSCALL(vfs_statfs(own_vfs()));
}

static int open_handle(uint64_t ino)
{
    struct vfs_file *file = NULL;
    int rc = fiber_self()->host->is_privileged ? vfs_open_handle(own_vfs(), ino, &file) : -EPERM;
    TRACE("  opens %s by handle: %s", text_of_nodeid(ino), text_of_error(rc));
    return rc < 0 ? rc : system_add_descriptor(file);
}

int __wrap_inode_probe_open_handle(uint64_t ino) { return FIBER_SYSCALL(open_handle(ino)); }

static int open_path(const char *path, uint64_t id)
{
    struct vfs_file *file;
    int rc = run_has_bug(BUG_HANDLES_ONLY) ? -EPERM : vfs_open(own_vfs(), path, O_PATH, &file);
    if (rc == 0 && file->inode->attr.ino != id) {
        vfs_close(file);
        rc = -ESTALE;
    }
    TRACE("  opens %s: %s", path, text_of_error(rc));
    return rc < 0 ? rc : system_add_descriptor(file);
}

int __wrap_inode_probe_open_path(const char *path, uint64_t id) { return FIBER_SYSCALL(open_path(path, id)); }

void __wrap_inode_probe_close(int fd)
{
    vfs_close(descriptors[fd]);
    descriptors[fd] = NULL;
}

int __wrap_inode_probe_fetch(int fd)
{
    fiber_yield("probe");
    return FIBER_SYSCALL(vfs_stat(descriptors[fd]->inode, true, NULL));
}

int __wrap_inode_probe_peek(int fd, struct stat *ret_attr)
{
    fiber_yield("peek");
    const struct fuse_attr *attr = &descriptors[fd]->inode->attr;
    TRACE("  sees %s", text_of_attr(attr));
    *ret_attr = (struct stat){.st_ino = attr->ino,
                              .st_mode = attr->mode,
                              .st_nlink = attr->nlink,
                              .st_uid = attr->uid,
                              .st_gid = attr->gid,
                              .st_size = (off_t)attr->size,
                              .st_blksize = attr->blksize,
                              .st_blocks = (blkcnt_t)attr->blocks,
                              .st_atim = {(time_t)attr->atime, attr->atimensec},
                              .st_mtim = {(time_t)attr->mtime, attr->mtimensec},
                              .st_ctim = {(time_t)attr->ctime, attr->ctimensec}};
    return 0;
}

int __wrap_inode_probe_await_lock(int fd)
{
    fiber_yield("probe");
    CHECK(FIBER_SYSCALL(vfs_removexattr(descriptors[fd]->inode, "system.kvfs")) < 0);
    return 0;
}

int __wrap_inode_probe_thread_state(pid_t thread) { return fiber_state((uint32_t)thread); }

/* --- the mount point and the kernel --- */

WRAP(mountpoint_check);
WRAP(mountpoint_open);
WRAP(mountpoint_denies_write);
WRAP(mountinfo_search);
WRAP(kernel_invalidates_negative);
WRAP(kernel_limits_read_to_first_size);

int __wrap_mountpoint_check(const char *path, bool nonempty, char *ret_path, size_t path_bytes, struct errmsg *errmsg)
{
    (void)nonempty;
    (void)errmsg;
    CHECK(strlen(path) < path_bytes);
    memmove(ret_path, path, strlen(path) + 1);
    return 0;
}

static int open_and_close(const char *name)
{
    struct vfs_file *file;
    int rc = vfs_open(own_vfs(), name, O_RDONLY, &file);
    return rc < 0 ? rc : vfs_close(file);
}

void __wrap_mountpoint_open(const char *path, const char *name)
{
    (void)path;
    CHECK(FIBER_SYSCALL(open_and_close(name)) == 0);
}

bool __wrap_mountpoint_denies_write(const char *path)
{
    (void)path;
    return FIBER_SYSCALL(vfs_access(own_vfs()->root, S_IWUSR | S_IXUSR)) == -EACCES;
}

/* Keeps the worker of dir_follower.h out of the host's own mounts. */
bool __wrap_mountinfo_search(mountinfo_finder *find, const char *query, char *result, size_t result_bytes)
{
    return find(query, "", result, result_bytes);
}

bool __wrap_kernel_limits_read_to_first_size(const char *release)
{
    (void)release;
    return fiber_self()->host->vfs.kernel >= LINUX_7_3;
}

bool __wrap_kernel_invalidates_negative(const char *release)
{
    (void)release;
    return true;
}

/* --- the process --- */

WRAP(busy_poll_served);
WRAP(uv_random);
WRAP(log_line);
WRAP(boottime_timer_set);
WRAP(boottime_timer_stop);

void __wrap_busy_poll_served(struct busy_poll *poll) { (void)poll; }

static void on_boottime_timer(uv_timer_t *substitute)
{
    struct boottime_timer *timer = substitute->data;
    timer->on_expiry(timer);
}

/* A timerfd does not follow the virtual clock. Each host has one, for its leases. */
static uv_timer_t *substitute_timer(struct boottime_timer *timer)
{
    uv_timer_t *substitute = &fiber_self()->host->lease_timer;
    if (!substitute->data) {
        uv_timer_init(timer->poll.loop, substitute);
        substitute->data = timer;
    }
    CHECK(substitute->data == timer);
    return substitute;
}

void __wrap_boottime_timer_set(struct boottime_timer *timer, int64_t at_ms)
{
    int64_t left_ms = at_ms - clock_now_ms();
    uv_timer_start(substitute_timer(timer), on_boottime_timer, left_ms > 0 ? (uint64_t)left_ms : 1, 0);
}

void __wrap_boottime_timer_stop(struct boottime_timer *timer) { uv_timer_stop(substitute_timer(timer)); }

int __wrap_uv_random(uv_loop_t *loop, uv_random_t *request, void *data, size_t len, unsigned flags, uv_random_cb on_end)
{
    CHECK(!loop && !request && !flags && !on_end);
    for (size_t i = 0; i < len; i++)
        ((uint8_t *)data)[i] = (uint8_t)run_below(256);
    return 0;
}

void __wrap_log_line(enum log_level level, const char *format, ...)
{
    char text[256];
    va_list args;
    if (level == LOG_LEVEL_DEBUG)
        return;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    TRACE("  logs: %s", text);
}
