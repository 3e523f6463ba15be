/* An LD_PRELOAD library that offsets the clocks of the processes that load it.
 *
 * The file named by MOVED_CLOCK holds two 64-bit numbers: the seconds by which the wall clock is ahead, and the seconds
 * for which the machine has been suspended. As on a real machine, CLOCK_MONOTONIC stops during suspend and
 * CLOCK_BOOTTIME keeps counting. A simulated suspend takes real time, so no process may read a clock until that many
 * seconds have passed.
 */
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>

static const volatile int64_t *offsets;

__attribute__((constructor)) static void map_offsets(void)
{
    const char *path = getenv("MOVED_CLOCK");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *page = fd < 0 ? MAP_FAILED : mmap(NULL, 16, PROT_READ, MAP_SHARED, fd, 0);
    offsets = page == MAP_FAILED ? NULL : page;
}

int clock_gettime(clockid_t clock, struct timespec *ret_now)
{
    static int (*next)(clockid_t, struct timespec *);
    if (!next)
        *(void **)&next = dlsym(RTLD_NEXT, "clock_gettime");
    int rc = next(clock, ret_now);
    if (rc == 0 && offsets && clock == CLOCK_REALTIME)
        ret_now->tv_sec += offsets[0];
    if (rc == 0 && offsets && (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE))
        ret_now->tv_sec -= offsets[1];
    return rc;
}
