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
    struct boottime_timer *timer = poll->data;
    uint64_t expirations;
    /* The read fails if the timer was set again after the descriptor became readable, in which case nothing has
     * expired. */
    if (read(timer->fd, &expirations, sizeof expirations) == sizeof expirations)
        timer->on_expiry(timer);
}

int boottime_timer_init(struct boottime_timer *timer, uv_loop_t *loop, void (*on_expiry)(struct boottime_timer *timer))
{
    *timer = (struct boottime_timer){.on_expiry = on_expiry, .data = timer->data};
    timer->fd = timerfd_create(CLOCK_BOOTTIME, TFD_NONBLOCK | TFD_CLOEXEC);
    if (timer->fd < 0)
        return -errno;
    int rc = uv_poll_init(loop, &timer->poll, timer->fd);
    if (rc < 0) {
        close(timer->fd);
        return rc;
    }
    timer->poll.data = timer;
    CHECK(uv_poll_start(&timer->poll, UV_READABLE, on_readable) == 0);
    return 0;
}

static void set(struct boottime_timer *timer, struct timespec at)
{
    struct itimerspec when = {.it_value = at};
    CHECK(timerfd_settime(timer->fd, TFD_TIMER_ABSTIME, &when, NULL) == 0);
}

void boottime_timer_set(struct boottime_timer *timer, int64_t at_ms)
{
    at_ms = at_ms > 0 ? at_ms : 1; /* a time of zero would stop the timer */
    set(timer, (struct timespec){at_ms / 1000, at_ms % 1000 * 1000000});
}

void boottime_timer_stop(struct boottime_timer *timer) { set(timer, (struct timespec){0}); }

static void on_poll_closed(uv_handle_t *handle)
{
    struct boottime_timer *timer = handle->data;
    timer->on_closed(timer);
}

void boottime_timer_close(struct boottime_timer *timer, void (*on_closed)(struct boottime_timer *timer))
{
    timer->on_closed = on_closed;
    uv_poll_stop(&timer->poll);
    close(timer->fd);
    uv_close((uv_handle_t *)&timer->poll, on_poll_closed);
}
