#include "fsd/leases/watchdog.h"

#include "fsd/fuse/kernel_notify.h"
#include "fsd/host/mountinfo.h"
#include "fsd/host/proc_status.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <sys/timerfd.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

enum {
    DELAY_MS = 50,           /* the watchdog acts this long after the deadline, so that kvfs can act first */
    ENTRIES_PER_READ = 4096, /* entries of the stopped daemon's inode table */
    DEVICE_FD = 3,           /* descriptor numbers in the watchdog process */
    PAGE_FD = 4,
};

/* Memory that kvfs and the watchdog share. */
struct watchdog_page {
    _Atomic int64_t until_ms; /* when the leases expire, or 0 for never */
    pid_t kvfs;
    char mountpoint[PATH_MAX];
    const struct lookup_counts *inodes; /* an address in kvfs's memory */
};

/* --- the kvfs process --- */

static int page_new(struct watchdog_page **ret_page)
{
    int fd = memfd_create(WATCHDOG_NAME, MFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    void *page = MAP_FAILED;
    if (ftruncate(fd, sizeof(struct watchdog_page)) == 0)
        page = mmap(NULL, sizeof(struct watchdog_page), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (page == MAP_FAILED) {
        int rc = -errno;
        close(fd);
        return rc;
    }
    *ret_page = page;
    return fd;
}

/* Avoids fork(2), which would copy the page tables of an embedded store. */
static int spawn(int fuse_fd, int page_fd, pid_t *ret_pid)
{
    char *const argv[] = {WATCHDOG_NAME, NULL}, *const envp[] = {NULL};
    posix_spawn_file_actions_t actions;
    int rc = posix_spawn_file_actions_init(&actions);
    if (rc)
        return -rc;
    /* Duplicate both descriptors to higher numbers first, so that neither dup2 overwrites the source of the other. */
    int device = fcntl(fuse_fd, F_DUPFD_CLOEXEC, PAGE_FD + 1), page = fcntl(page_fd, F_DUPFD_CLOEXEC, PAGE_FD + 1);
    rc = device < 0 || page < 0 ? errno : posix_spawn_file_actions_adddup2(&actions, device, DEVICE_FD);
    /* Redirect to /dev/null: a program that reads the output of the kvfs command waits until every writer has closed
     * it. */
    if (!rc)
        rc = posix_spawn_file_actions_addopen(&actions, STDIN_FILENO, "/dev/null", O_RDWR, 0);
    for (int fd = STDOUT_FILENO; !rc && fd <= STDERR_FILENO; fd++)
        rc = posix_spawn_file_actions_adddup2(&actions, STDIN_FILENO, fd);
    if (!rc)
        rc = posix_spawn_file_actions_adddup2(&actions, page, PAGE_FD);
    if (!rc)
        rc = posix_spawn(ret_pid, "/proc/self/exe", &actions, NULL, argv, envp);
    posix_spawn_file_actions_destroy(&actions);
    if (device >= 0)
        close(device);
    if (page >= 0)
        close(page);
    return -rc;
}

int watchdog_start(struct watchdog *watchdog, int fuse_fd, const char *mountpoint, const struct lookup_counts *inodes)
{
    struct watchdog_page *page = NULL;
    int page_fd = page_new(&page);
    if (page_fd < 0)
        return page_fd;
    page->kvfs = getpid();
    page->inodes = inodes;
    snprintf(page->mountpoint, sizeof page->mountpoint, "%s", mountpoint);
    int rc = spawn(fuse_fd, page_fd, &watchdog->pid);
    close(page_fd);
    if (rc < 0) {
        munmap(page, sizeof *page);
        return rc;
    }
    prctl(PR_SET_PTRACER,
          watchdog->pid); /* lets the watchdog read this process under Yama; fails harmlessly without Yama */
    watchdog->page = page;
    return 0;
}

void watchdog_set_deadline(struct watchdog *watchdog, int64_t until_ms)
{
    if (watchdog->page)
        atomic_store(&watchdog->page->until_ms, until_ms);
}

void watchdog_stop(struct watchdog *watchdog)
{
    if (!watchdog->page)
        return;
    kill(watchdog->pid, SIGKILL);
    while (waitpid(watchdog->pid, NULL, 0) < 0 && errno == EINTR)
        continue;
    munmap(watchdog->page, sizeof *watchdog->page);
    *watchdog = (struct watchdog){0};
}

/* --- the watchdog process --- */

static bool read_memory(pid_t pid, const void *from, void *to, size_t bytes)
{
    struct iovec local = {to, bytes}, remote = {(void *)(uintptr_t)from, bytes};
    return process_vm_readv(pid, &local, 1, &remote, 1, 0) == (ssize_t)bytes;
}

/* Expires either the directories and open files, which are urgent, or the other inodes. Stops at a renewal.
 * Errors are ignored: an inode that the kernel has already forgotten needs no invalidation. */
static void expire_inodes(struct kernel_conn *conn, const struct watchdog_page *page, int64_t until_ms, bool urgent)
{
    static struct lookup_entry entries[ENTRIES_PER_READ];
    struct lookup_counts inodes = {0};
    kernel_notify_attrs(conn, FUSE_ROOT_ID);
    if (!read_memory(page->kvfs, page->inodes, &inodes, sizeof inodes))
        return;
    for (size_t at = 0, count; at < inodes.capacity && (page->until_ms == until_ms || page->until_ms <= clock_now_ms());
         at += count) {
        count = inodes.capacity - at < ENTRIES_PER_READ ? inodes.capacity - at : ENTRIES_PER_READ;
        if (!read_memory(page->kvfs, inodes.entries + at, entries, count * sizeof *entries))
            return;
        for (size_t i = 0; i < count; i++)
            if (entries[i].id && urgent == ((entries[i].flags & (LOOKUP_DIRECTORY | LOOKUP_KEPT_OPEN)) != 0))
                kernel_notify_attrs(conn, ino_of_id(entries[i].id));
    }
}

/* Waits until DELAY_MS after `until_ms`, or until kvfs exits. Returns true if kvfs has exited. Uses a timerfd because
 * the timeout of poll(2) does not count time in suspend. Returns at least every POLL_MS, because a change of the
 * deadline does not wake the watchdog. */
static bool wait_for_exit(int kvfs, int timer, int64_t until_ms, int64_t done_ms)
{
    enum { POLL_MS = 250 };
    int64_t at_ms = until_ms && until_ms != done_ms ? until_ms + DELAY_MS : 0; /* 0 disarms the timer */
    struct itimerspec when = {.it_value = {at_ms / 1000, at_ms % 1000 * 1000000}};
    struct pollfd fds[] = {{.fd = kvfs, .events = POLLIN}, {.fd = timer, .events = POLLIN}};
    timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL);
    return poll(fds, 2, POLL_MS) > 0 && fds[0].revents;
}

/* Returns the FUSE connection's number, which is the minor number of the mount's device, or 0 if unknown. */
static unsigned connection_at(const char *mountpoint) { return minor(mountinfo_stat_device(mountpoint)); }

/* Returns whether the main thread of the process has exited while other threads remain. */
static bool is_zombie_leader(pid_t pid)
{
    struct proc_status status;
    return proc_status_read(pid, &status, NULL) == 0 && status.state == 'Z';
}

/* Aborts the FUSE connection. Does nothing if it is already closed, because another mount may have reused its number.
 * If fusectl is not mounted, falls back to a forced unmount, which only root may do. */
static void abort_connection(unsigned connection, const char *mountpoint)
{
    char path[64];
    struct pollfd device = {.fd = DEVICE_FD};
    if (!connection || poll(&device, 1, 0) < 0 || device.revents & POLLERR)
        return;
    snprintf(path, sizeof path, "/sys/fs/fuse/connections/%u/abort", connection);
    int fd = open(path, O_WRONLY | O_CLOEXEC);
    bool aborts = fd >= 0 && write(fd, "1", 1) == 1;
    if (fd >= 0)
        close(fd);
    if (aborts)
        return;
    /* An open descriptor keeps the mount in place, so that no program writes into the underlying directory. */
    int held = open(mountpoint, O_PATH | O_CLOEXEC);
    if (held >= 0 && connection_at(mountpoint) == connection)
        (void)umount2(mountpoint, MNT_FORCE);
    if (held >= 0)
        close(held);
}

int watchdog_main(void)
{
    prctl(PR_SET_NAME, WATCHDOG_NAME);
    syscall(SYS_close_range, PAGE_FD + 1, ~0u, 0);
    log_to_syslog(); /* for a crash report */
    const struct watchdog_page *page = mmap(NULL, sizeof *page, PROT_READ, MAP_SHARED, PAGE_FD, 0);
    if (page == MAP_FAILED)
        return 1;
    int kvfs = (int)syscall(SYS_pidfd_open, page->kvfs, 0), timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC);
    if (kvfs < 0 || timer < 0)
        return 1;
    struct kernel_conn conn = {.send = kernel_conn_write, .fd = DEVICE_FD};
    unsigned connection = connection_at(page->mountpoint);
    /* Stopping kvfs from its terminal must not stop the watchdog too. daemonize.h explains why this cannot be done
     * earlier. */
    setsid();
    for (int64_t done_ms = 0; !wait_for_exit(kvfs, timer, atomic_load(&page->until_ms), done_ms);) {
        int64_t until_ms = atomic_load(&page->until_ms);
        if (is_zombie_leader(page->kvfs))
            abort_connection(connection, page->mountpoint);
        if (!until_ms || until_ms == done_ms || clock_now_ms() < until_ms + DELAY_MS)
            continue;
        expire_inodes(&conn, page, until_ms, true);
        expire_inodes(&conn, page, until_ms, false);
        done_ms = until_ms;
    }
    kernel_notify_epoch(&conn);
    return 0;
}
