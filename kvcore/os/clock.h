/* The clock interface. Decision logic reads the time only through it, so that tests can control the time. */
#ifndef KV_OS_CLOCK_H
#define KV_OS_CLOCK_H

#include <stdint.h>
#include <time.h>

struct clock {
    int64_t (*real_ns)(struct clock *clock); /* wall-clock time since the Unix epoch, for timestamps; may jump */
    int64_t (*mono_ms)(struct clock *clock); /* monotonic time for durations; includes suspend */
};

/* Returns the system clocks, CLOCK_REALTIME and CLOCK_BOOTTIME. Never compare their values with uv_now: libuv uses
 * CLOCK_MONOTONIC, which stops during suspend. */
struct clock *clock_system(void);

static inline int64_t clock_real_ns(struct clock *clock) { return clock->real_ns(clock); }
static inline int64_t clock_mono_ms(struct clock *clock) { return clock->mono_ms(clock); }

/* Returns the system's monotonic time, for code that has no struct clock. */
static inline int64_t clock_now_ms(void) { return clock_mono_ms(clock_system()); }

/* The same in nanoseconds, for measuring latency. */
static inline int64_t clock_now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    return (int64_t)now.tv_sec * 1000000000 + now.tv_nsec;
}

/* The mono_ms of clock_system. */
int64_t clock_system_mono_ms(struct clock *clock);

/* Returns clock_mono_ms in nanoseconds. Only the system's clock has the finer resolution. */
static inline int64_t clock_mono_ns(struct clock *clock)
{
    return clock->mono_ms == clock_system_mono_ms ? clock_now_ns() : clock->mono_ms(clock) * 1000000;
}

#endif
