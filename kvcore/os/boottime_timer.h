/* A libuv timer that keeps counting while the machine is suspended.
 *
 * uv_timer_t uses CLOCK_MONOTONIC, which stops during suspend: a timer with one second left when a laptop is closed
 * still has one second left hours later. This timer takes a deadline on clock_mono_ms. If the deadline passes during
 * suspend, the timer fires as soon as the machine resumes.
 */
#ifndef KV_OS_BOOTTIME_TIMER_H
#define KV_OS_BOOTTIME_TIMER_H

#include <uv.h>

struct boottime_timer {
    uv_poll_t poll;
    int fd; /* a timerfd(2) */
    void (*on_expiry)(struct boottime_timer *timer);
    void (*on_closed)(struct boottime_timer *timer);
    void *data; /* user data */
};

/* Initializes a stopped timer. Returns -errno on failure, and the timer then needs no close. */
int boottime_timer_init(struct boottime_timer *timer, uv_loop_t *loop, void (*on_expiry)(struct boottime_timer *timer));

/* Fires once at `at_ms`, or in the next loop iteration if that time has passed, but never inside this call. Replaces
 * any earlier deadline. */
void boottime_timer_set(struct boottime_timer *timer, int64_t at_ms);
void boottime_timer_stop(struct boottime_timer *timer);

/* Calls on_closed when the loop no longer uses the timer. */
void boottime_timer_close(struct boottime_timer *timer, void (*on_closed)(struct boottime_timer *timer));

#endif
