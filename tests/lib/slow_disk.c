/* An LD_PRELOAD library that delays or fails fsync(2) and fdatasync(2), and reports syncs on an event loop.
 *
 * The file named by SLOW_DISK holds the duration of each sync in milliseconds, or `hang`, or `fail` for EIO. A missing
 * or empty file means a healthy disk. A waiting sync rereads the file, so a new value also releases it. A sync that
 * hangs appends the name of its file to SLOW_DISK.hung. A second word limits the setting to paths that contain it.
 *
 * The file SLOW_DISK.writes holds the duration, or `hang`, of each pwrite(2) of an event loop. The second word
 * `large` limits it to long writes. The first long write removes the file.
 *
 * The file SLOW_DISK.reads holds a part of a path. Reads at an offset of such files fail with EIO.
 *
 * A thread that has waited in epoll counts as an event loop. Each of its syncs appends a line to the file named by
 * SLOW_DISK_REPORT.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { POLL_US = 5000, SETTING_BYTES = 64, LARGE_BYTES = 64 << 10 };

static _Thread_local bool is_event_loop;
static int (*next_epoll_pwait)(int, struct epoll_event *, int, int, const sigset_t *);

__attribute__((constructor)) static void find_epoll(void)
{
    *(void **)&next_epoll_pwait = dlsym(RTLD_NEXT, "epoll_pwait");
}

int epoll_pwait(int fd, struct epoll_event *events, int count, int timeout_ms, const sigset_t *signals)
{
    is_event_loop = true;
    return next_epoll_pwait(fd, events, count, timeout_ms, signals);
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout_ms)
{
    return epoll_pwait(fd, events, count, timeout_ms, NULL);
}

static void report_sync(const char *report, const char *suffix, const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s%s", report, suffix);
    int out = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (out < 0)
        return;
    dprintf(out, "%s syncs %s\n", program_invocation_short_name, name);
    close(out);
}

static void read_setting(const char *control, char ret_setting[SETTING_BYTES])
{
    int fd = open(control, O_RDONLY | O_CLOEXEC);
    ssize_t len = fd < 0 ? 0 : read(fd, ret_setting, SETTING_BYTES - 1);
    ret_setting[len < 0 ? 0 : len] = '\0';
    ret_setting[strcspn(ret_setting, "\n")] = '\0';
    if (fd >= 0)
        close(fd);
}

static long long now_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

/* Returns false if the sync must fail. */
static bool wait_for_disk(const char *control, const char *name)
{
    bool has_hung = false;
    for (long long start_ms = now_ms();; usleep(POLL_US)) {
        char setting[SETTING_BYTES];
        read_setting(control, setting);
        const char *filter = strchr(setting, ' ');
        if (filter && !strstr(name, filter + 1))
            return true;
        bool hangs = setting[0] == 'h';
        if (!hangs && now_ms() - start_ms >= atoi(setting))
            return setting[0] != 'f';
        if (hangs && !has_hung)
            report_sync(control, ".hung", name);
        has_hung |= hangs;
    }
}

static void read_path(int fd, char ret_name[PATH_MAX])
{
    char link[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t len = readlink(link, ret_name, PATH_MAX - 1);
    ret_name[len < 0 ? 0 : len] = '\0';
}

/* Sets errno if it returns true. */
static bool is_unreadable(int fd)
{
    char control[PATH_MAX], name[PATH_MAX], part[SETTING_BYTES];
    if (!getenv("SLOW_DISK"))
        return false;

    snprintf(control, sizeof control, "%s.reads", getenv("SLOW_DISK"));
    read_setting(control, part);
    read_path(fd, name);
    errno = EIO;
    return part[0] && strstr(name, part);
}

ssize_t pread(int fd, void *bytes, size_t length, off_t offset)
{
    return is_unreadable(fd) ? -1 : syscall(SYS_pread64, fd, bytes, length, offset);
}

ssize_t preadv2(int fd, const struct iovec *parts, int count, off_t offset, int flags)
{
    return is_unreadable(fd) ? -1 : syscall(SYS_preadv2, fd, parts, count, offset, 0L, flags);
}

static int sync_file(long call, int fd)
{
    const char *control = getenv("SLOW_DISK"), *report = getenv("SLOW_DISK_REPORT");
    char name[PATH_MAX];
    read_path(fd, name);
    if (report && is_event_loop)
        report_sync(report, "", name);
    if (!control || wait_for_disk(control, name))
        return (int)syscall(call, fd);
    errno = EIO;
    return -1;
}

ssize_t pwrite(int fd, const void *bytes, size_t length, off_t offset)
{
    char control[PATH_MAX];
    if (is_event_loop && getenv("SLOW_DISK")) {
        snprintf(control, sizeof control, "%s.writes", getenv("SLOW_DISK"));
        wait_for_disk(control, length >= LARGE_BYTES ? "large" : "small");
        if (length >= LARGE_BYTES)
            unlink(control);
    }
    return syscall(SYS_pwrite64, fd, bytes, length, offset);
}

int fsync(int fd) { return sync_file(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_file(SYS_fdatasync, fd); }
