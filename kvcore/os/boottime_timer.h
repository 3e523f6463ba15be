/* A timer for a libuv loop that goes on while the machine sleeps. uv_timer_t counts by CLOCK_MONOTONIC, which stands
 * still then: a timer with a second left when a laptop was closed still has a second left when the laptop is opened,
 * hours later.
 * An alarm is set to a time of clock_mono_ms. If that time passes while the machine sleeps, the alarm rings as soon as
 * the machine wakes.
 */
#ifndef KV_OS_BOOTTIME_TIMER_H
#define KV_OS_BOOTTIME_TIMER_H

#include <uv.h>

struct alarm {
    uv_poll_t poll;
    int fd; /* a timerfd(2) */
    void (*on_ring)(struct alarm *alarm);
    void (*on_closed)(struct alarm *alarm);
    void *data; /* for the owner */
};

/* Prepares an alarm that is not set yet. After an error (-errno) there is nothing to close. */
int alarm_init(struct alarm *alarm, uv_loop_t *loop, void (*on_ring)(struct alarm *alarm));

/* Rings once, at `at_ms` or, if that has passed, at the loop's next turn; never inside this call. Replaces an earlier
 * time. */
void alarm_set(struct alarm *alarm, int64_t at_ms);
void alarm_stop(struct alarm *alarm);

/* on_closed fires when the loop no longer uses the alarm. */
void alarm_close(struct alarm *alarm, void (*on_closed)(struct alarm *alarm));

#endif
