/* The clock seam: code that decides reads the time through this interface, so that a test can set the time. */
#ifndef KV_OS_CLOCK_H
#define KV_OS_CLOCK_H

#include <stdint.h>

struct clock {
    int64_t (*real_ns)(struct clock *clock); /* since 1970, for timestamps; may jump */
    int64_t (*mono_ms)(struct clock *clock); /* for durations: never jumps, and goes on while the machine sleeps */
};

/* The machine's clocks (clock_gettime(2): CLOCK_REALTIME, CLOCK_BOOTTIME). Never compare uv_now with their times: libuv
 * counts by CLOCK_MONOTONIC, which stands still while the machine sleeps. */
struct clock *clock_system(void);

static inline int64_t clock_real_ns(struct clock *clock) { return clock->real_ns(clock); }
static inline int64_t clock_mono_ms(struct clock *clock) { return clock->mono_ms(clock); }

/* The system's monotonic time, for code that has no struct clock. */
static inline int64_t clock_now_ms(void) { return clock_mono_ms(clock_system()); }

#endif
