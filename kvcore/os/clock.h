/* The clock interface. Decision logic reads the time only through it, so that tests can control the time. */
#ifndef KV_OS_CLOCK_H
#define KV_OS_CLOCK_H

#include <stdint.h>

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

#endif
