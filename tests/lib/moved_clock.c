/* Moves the machine's clocks for the processes that load this library (LD_PRELOAD).
 *
 * The file that MOVED_CLOCK names holds two 64-bit numbers: how many seconds the wall clock is ahead, and how many
 * seconds the machine has slept. As on a real machine, CLOCK_MONOTONIC stands still during a sleep, and CLOCK_BOOTTIME
 * goes on. A machine sleeps in real time. So no process may read a clock until that many seconds have passed.
 */
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>

static const volatile int64_t *moved;

__attribute__((constructor)) static void begin(void)
{
    const char *path = getenv("MOVED_CLOCK");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *page = fd < 0 ? MAP_FAILED : mmap(NULL, 16, PROT_READ, MAP_SHARED, fd, 0);
    moved = page == MAP_FAILED ? NULL : page;
}

int clock_gettime(clockid_t clock, struct timespec *ret_now)
{
    static int (*next)(clockid_t, struct timespec *);
    if (!next)
        *(void **)&next = dlsym(RTLD_NEXT, "clock_gettime");
    int rc = next(clock, ret_now);
    if (rc == 0 && moved && clock == CLOCK_REALTIME)
        ret_now->tv_sec += moved[0];
    if (rc == 0 && moved && (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE))
        ret_now->tv_sec -= moved[1];
    return rc;
}
