#include "fsd/cache/watchdog.h"

#include "fsd/cache/fuse_epoch.h"
#include "fsd/host/mountinfo.h"
#include "kvcore/os/clock.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <linux/fuse.h>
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
    LATER_MS = 50,     /* the guard acts this much later than kvfs itself would */
    SLOTS_READ = 4096, /* of the stopped kvfs's table, at once */
    DEVICE_FD = 3,     /* descriptors of the guard's process */
    PAGE_FD = 4,
};

/* Memory that kvfs and the guard share. */
struct guard_page {
    _Atomic int64_t until_ms; /* when the leases end; 0: never */
    pid_t kvfs;
    char mountpoint[PATH_MAX];
    const struct inodes *inodes; /* an address in kvfs's memory */
    atomic_bool names;           /* the kernel keeps some names */
};

/* --- kvfs's side --- */

static int page_new(struct guard_page **ret_page)
{
    int fd = memfd_create(GUARD_NAME, MFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    void *page = MAP_FAILED;
    if (ftruncate(fd, sizeof(struct guard_page)) == 0)
        page = mmap(NULL, sizeof(struct guard_page), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (page == MAP_FAILED) {
        int rc = -errno;
        close(fd);
        return rc;
    }
    *ret_page = page;
    return fd;
}

/* Not by fork(2), which would copy the page tables of a store. */
static int spawn(int fuse_fd, int page_fd, pid_t *ret_pid)
{
    char *const argv[] = {GUARD_NAME, NULL}, *const envp[] = {NULL};
    posix_spawn_file_actions_t actions;
    int rc = posix_spawn_file_actions_init(&actions);
    if (rc)
        return -rc;
    /* Copies with higher numbers, so that neither lies where the other is to be. */
    int device = fcntl(fuse_fd, F_DUPFD_CLOEXEC, PAGE_FD + 1), page = fcntl(page_fd, F_DUPFD_CLOEXEC, PAGE_FD + 1);
    rc = device < 0 || page < 0 ? errno : posix_spawn_file_actions_adddup2(&actions, device, DEVICE_FD);
    /* A program that reads what the kvfs command prints waits until all have closed that output; so the guard gets
     * /dev/null. */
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

int guard_start(struct guard *guard, int fuse_fd, const char *mountpoint, const struct inodes *inodes, bool names)
{
    struct guard_page *page = NULL;
    int page_fd = page_new(&page);
    if (page_fd < 0)
        return page_fd;
    page->kvfs = getpid();
    page->inodes = inodes;
    page->names = names;
    snprintf(page->mountpoint, sizeof page->mountpoint, "%s", mountpoint);
    int rc = spawn(fuse_fd, page_fd, &guard->pid);
    close(page_fd);
    if (rc < 0) {
        munmap(page, sizeof *page);
        return rc;
    }
    prctl(PR_SET_PTRACER,
          guard->pid); /* where only parents may read their children; without that module it is an error */
    guard->page = page;
    return 0;
}

void guard_trust(struct guard *guard, int64_t until_ms)
{
    if (guard->page)
        atomic_store(&guard->page->until_ms, until_ms);
}

void guard_end_epochs(struct guard *guard)
{
    if (guard->page)
        guard->page->names = false;
}

void guard_stop(struct guard *guard)
{
    if (!guard->page)
        return;
    kill(guard->pid, SIGKILL);
    while (waitpid(guard->pid, NULL, 0) < 0 && errno == EINTR)
        continue;
    munmap(guard->page, sizeof *guard->page);
    *guard = (struct guard){0};
}

/* --- the guard's --- */

/* The result of the write does not matter: an inode that the kernel has forgotten meanwhile is as good as expired. */
static void expire_inode(uint64_t id)
{
    struct {
        struct fuse_out_header header;
        struct fuse_notify_inval_inode_out inode;
    } notice = {{sizeof notice, FUSE_NOTIFY_INVAL_INODE, 0}, {ino_of_id(id), -1, 0}};
    if (write(DEVICE_FD, &notice, sizeof notice) < 0)
        return;
}

static bool read_memory(pid_t pid, const void *from, void *to, size_t bytes)
{
    struct iovec local = {to, bytes}, remote = {(void *)(uintptr_t)from, bytes};
    return process_vm_readv(pid, &local, 1, &remote, 1, 0) == (ssize_t)bytes;
}

static void expire_inodes(const struct guard_page *page)
{
    static struct inode_slot slots[SLOTS_READ];
    struct inodes inodes = {0};
    expire_inode(1);
    if (!read_memory(page->kvfs, page->inodes, &inodes, sizeof inodes))
        return;
    for (size_t at = 0, count; at < inodes.capacity; at += count) {
        count = inodes.capacity - at < SLOTS_READ ? inodes.capacity - at : SLOTS_READ;
        if (!read_memory(page->kvfs, inodes.slots + at, slots, count * sizeof *slots))
            return;
        for (size_t i = 0; i < count; i++)
            if (slots[i].id)
                expire_inode(slots[i].id);
    }
}

/* Waits until LATER_MS after `until_ms`, or until kvfs has ended, which returns true. The timer also counts time that
 * the machine sleeps through; poll(2) by itself does not. It returns at least every LOOK_MS, since a time that is put
 * off wakes nobody. */
static bool waits_for_kvfs(int kvfs, int timer, int64_t until_ms, int64_t done_ms)
{
    enum { LOOK_MS = 1000 };
    int64_t at_ms = until_ms && until_ms != done_ms ? until_ms + LATER_MS : 0; /* 0: no time */
    struct itimerspec when = {.it_value = {at_ms / 1000, at_ms % 1000 * 1000000}};
    struct pollfd fds[] = {{.fd = kvfs, .events = POLLIN}, {.fd = timer, .events = POLLIN}};
    timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL);
    return poll(fds, 2, LOOK_MS) > 0 && fds[0].revents;
}

/* The number of the FUSE connection, which is the minor number of the mount's device; 0: unknown. */
static unsigned connection_at(const char *mountpoint) { return minor(mounted_number(mountpoint)); }

/* Has the first thread of the process ended, while others have not? */
static bool is_half_dead(pid_t pid)
{
    char path[32], state = 0;
    snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
    FILE *stat = fopen(path, "re");
    bool is_read = stat && fscanf(stat, "%*d (%*[^)]) %c", &state) == 1;
    if (stat)
        fclose(stat);
    return is_read && state == 'Z';
}

/* Does nothing if the connection is gone already, since another mount may have its number by now. fusectl is not
 * mounted everywhere; root can do without it. */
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
    /* An open descriptor keeps the mount in place, so that nobody writes into the directory beneath it. */
    int held = open(mountpoint, O_PATH | O_CLOEXEC);
    if (held >= 0 && connection_at(mountpoint) == connection)
        (void)umount2(mountpoint, MNT_FORCE);
    if (held >= 0)
        close(held);
}

int guard_main(void)
{
    prctl(PR_SET_NAME, GUARD_NAME);
    syscall(SYS_close_range, PAGE_FD + 1, ~0u, 0);
    const struct guard_page *page = mmap(NULL, sizeof *page, PROT_READ, MAP_SHARED, PAGE_FD, 0);
    if (page == MAP_FAILED)
        return 1;
    int kvfs = (int)syscall(SYS_pidfd_open, page->kvfs, 0), timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC);
    if (kvfs < 0 || timer < 0)
        return 1;
    unsigned connection = connection_at(page->mountpoint);
    /* A user who stops kvfs from its terminal must not stop the guard as well. Not done earlier: see daemonize.h. */
    setsid();
    for (int64_t done_ms = 0; !waits_for_kvfs(kvfs, timer, atomic_load(&page->until_ms), done_ms);) {
        int64_t until_ms = atomic_load(&page->until_ms);
        if (is_half_dead(page->kvfs))
            abort_connection(connection, page->mountpoint);
        if (!until_ms || until_ms == done_ms || clock_now_ms() < until_ms + LATER_MS)
            continue;
        if (page->names)
            epoch_begins(DEVICE_FD);
        expire_inodes(page);
        done_ms = until_ms;
    }
    epoch_begins(DEVICE_FD);
    return 0;
}
