/* An LD_PRELOAD library for a single-threaded client, whose timeouts then do not depend on the machine's load.
 *
 * The monotonic clocks advance only while the event loop sleeps and no socket awaits a reply. So every server that
 * accepts a connection must reply.
 */
#include <stdbool.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <time.h>

/* The headers of the replaced functions are omitted, because they may define fortified versions. */
long syscall(long number, ...);

enum { FDS_MAX = 1024, READING_US = 1 /* ends a busy wait */ };

static enum { NO_SOCKET, IDLE, AWAITS_REPLY } states[FDS_MAX];
static int64_t now_us = 1000000000;

static bool is_socket(int fd) { return fd >= 0 && fd < FDS_MAX && states[fd] != NO_SOCKET; }

int clock_gettime(clockid_t clock, struct timespec *ret_now)
{
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_MONOTONIC_COARSE && clock != CLOCK_BOOTTIME)
        return (int)syscall(SYS_clock_gettime, clock, ret_now);
    now_us += READING_US;
    *ret_now = (struct timespec){now_us / 1000000, now_us % 1000000 * 1000};
    return 0;
}

int connect(int fd, const void *address, unsigned len)
{
    if (fd >= 0 && fd < FDS_MAX)
        states[fd] = AWAITS_REPLY;
    return (int)syscall(SYS_connect, fd, address, len);
}

ssize_t write(int fd, const void *data, size_t len)
{
    if (is_socket(fd))
        states[fd] = AWAITS_REPLY;
    return syscall(SYS_write, fd, data, len);
}

ssize_t read(int fd, void *data, size_t len)
{
    ssize_t count = syscall(SYS_read, fd, data, len);
    if (count >= 0 && is_socket(fd))
        states[fd] = IDLE;
    return count;
}

int epoll_pwait(int epoll, void *events, int max, int timeout_ms, const void *mask)
{
    for (int fd = 0; fd < FDS_MAX && timeout_ms > 0; fd++) {
        char address[128];
        /* libuv bypasses close(3), so a closed socket is recognized by this error. */
        if (states[fd] == AWAITS_REPLY && syscall(SYS_getsockname, fd, address, &(unsigned){sizeof address}) == 0)
            timeout_ms = -1;
    }
    int count = (int)syscall(SYS_epoll_pwait, epoll, events, max, timeout_ms, mask, sizeof(uint64_t));
    if (count == 0)
        now_us += timeout_ms * 1000L;
    return count;
}

int epoll_wait(int epoll, void *events, int max, int timeout_ms)
{
    return epoll_pwait(epoll, events, max, timeout_ms, NULL);
}
