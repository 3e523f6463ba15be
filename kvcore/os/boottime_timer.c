#include "kvcore/os/boottime_timer.h"

#include "kvcore/base/check.h"

#include <errno.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

static void on_readable(uv_poll_t *poll, int status, int events)
{
    (void)status;
    (void)events;
    struct alarm *alarm = poll->data;
    uint64_t rings;
    if (read(alarm->fd, &rings, sizeof rings) == sizeof rings) /* the read fails if the alarm was set again meanwhile */
        alarm->on_ring(alarm);
}

int alarm_init(struct alarm *alarm, uv_loop_t *loop, void (*on_ring)(struct alarm *alarm))
{
    *alarm = (struct alarm){.on_ring = on_ring, .data = alarm->data};
    alarm->fd = timerfd_create(CLOCK_BOOTTIME, TFD_NONBLOCK | TFD_CLOEXEC);
    if (alarm->fd < 0)
        return -errno;
    int rc = uv_poll_init(loop, &alarm->poll, alarm->fd);
    if (rc < 0) {
        close(alarm->fd);
        return rc;
    }
    alarm->poll.data = alarm;
    CHECK(uv_poll_start(&alarm->poll, UV_READABLE, on_readable) == 0);
    return 0;
}

static void set(struct alarm *alarm, struct timespec at)
{
    struct itimerspec when = {.it_value = at};
    CHECK(timerfd_settime(alarm->fd, TFD_TIMER_ABSTIME, &when, NULL) == 0);
}

void alarm_set(struct alarm *alarm, int64_t at_ms)
{
    at_ms = at_ms > 0 ? at_ms : 1; /* a time of zero would stop the timer */
    set(alarm, (struct timespec){at_ms / 1000, at_ms % 1000 * 1000000});
}

void alarm_stop(struct alarm *alarm) { set(alarm, (struct timespec){0}); }

static void on_poll_closed(uv_handle_t *handle)
{
    struct alarm *alarm = handle->data;
    alarm->on_closed(alarm);
}

void alarm_close(struct alarm *alarm, void (*on_closed)(struct alarm *alarm))
{
    alarm->on_closed = on_closed;
    uv_poll_stop(&alarm->poll);
    close(alarm->fd);
    uv_close((uv_handle_t *)&alarm->poll, on_poll_closed);
}
