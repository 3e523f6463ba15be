/* Runs the timers, clocks and random numbers of kvcore/client under virtual time, in place of libuv and the kernel. */
#include "kvcore/os/boottime_timer.h"
#include "kvcore/os/random.h"
#include "tests/sim/cluster/cluster_internal.h"

#include <sys/timerfd.h>

WRAPPED(uv_now);
WRAPPED(uv_update_time);
WRAPPED(uv_timer_init);
WRAPPED(uv_timer_start);
WRAPPED(uv_timer_stop);
WRAPPED(uv_is_active);
WRAPPED(uv_is_closing);
WRAPPED(uv_close);
WRAPPED(boottime_timer_init);
WRAPPED(boottime_timer_close);
WRAPPED(timerfd_settime);
WRAPPED(clock_system);
WRAPPED(random_jitter);
WRAPPED(random_nonzero);
WRAPPED(random_fill);

/* Outlives its handle, because events may still refer to it. */
struct sim_timer {
    uv_timer_t *handle;
    uv_timer_cb on_expiry;
    uv_close_cb on_closed;
    int64_t due_ms; /* 0 if stopped */
    uint64_t repeat_ms;
    bool is_closing;
};

/* --- timers --- */

static struct sim_timer *timer_of(const void *handle) { return ((const uv_handle_t *)handle)->u.reserved[0]; }

static void on_timer(void *subject, uint64_t number, struct bytes bytes)
{
    struct sim_timer *timer = subject;
    (void)number, (void)bytes;
    if (timer->due_ms != cluster.now_ms)
        return;
    timer->due_ms = 0;
    if (timer->repeat_ms)
        __wrap_uv_timer_start(timer->handle, timer->on_expiry, timer->repeat_ms, timer->repeat_ms);
    timer->on_expiry(timer->handle);
}

static void on_timer_closed(void *subject, uint64_t number, struct bytes bytes)
{
    struct sim_timer *timer = subject;
    (void)number, (void)bytes;
    timer->on_closed((uv_handle_t *)timer->handle);
}

int __wrap_uv_timer_init(uv_loop_t *loop, uv_timer_t *handle)
{
    struct sim_timer *timer = handle->u.reserved[0] = sim_alloc(sizeof *timer);
    timer->handle = handle;
    handle->loop = loop;
    return 0;
}

int __wrap_uv_timer_start(uv_timer_t *handle, uv_timer_cb on_expiry, uint64_t timeout_ms, uint64_t repeat_ms)
{
    struct sim_timer *timer = timer_of(handle);
    CHECK(!timer->is_closing);
    timer->repeat_ms = repeat_ms;
    timer->on_expiry = on_expiry;
    if (timeout_ms > INT32_MAX) /* never within a run */
        return __wrap_uv_timer_stop(handle);
    if (timer->due_ms != cluster.now_ms + (int64_t)timeout_ms)
        sim_post_for_client((int64_t)timeout_ms, on_timer, timer);
    timer->due_ms = cluster.now_ms + (int64_t)timeout_ms;
    return 0;
}

int __wrap_uv_timer_stop(uv_timer_t *handle)
{
    timer_of(handle)->due_ms = 0;
    return 0;
}

int __wrap_uv_is_active(const uv_handle_t *handle) { return timer_of(handle)->due_ms != 0; }

int __wrap_uv_is_closing(const uv_handle_t *handle) { return timer_of(handle)->is_closing; }

void __wrap_uv_close(uv_handle_t *handle, uv_close_cb on_closed)
{
    struct sim_timer *timer = timer_of(handle);
    CHECK(!timer->is_closing);
    *timer = (struct sim_timer){.handle = timer->handle, .on_closed = on_closed, .is_closing = true};
    if (on_closed)
        sim_post_for_client(0, on_timer_closed, timer);
}

/* --- the lease timer, whose descriptor is an index into cluster.lease_timers --- */

static uv_timer_t *lease_timer_at(int fd) { return ((uv_timer_t **)(void *)cluster.lease_timers.data)[fd]; }

static void on_lease_timer(uv_timer_t *handle)
{
    struct boottime_timer *timer = handle->data;
    timer->on_expiry(timer);
}

static void on_lease_timer_closed(uv_handle_t *handle)
{
    struct boottime_timer *timer = handle->data;
    timer->on_closed(timer);
}

int __wrap_boottime_timer_init(struct boottime_timer *timer, uv_loop_t *loop,
                               void (*on_expiry)(struct boottime_timer *timer))
{
    uv_timer_t *handle = sim_alloc(sizeof *handle);
    handle->data = timer;
    timer->on_expiry = on_expiry;
    timer->fd = (int)(cluster.lease_timers.len / sizeof handle);
    CHECK(buf_append(&cluster.lease_timers, &handle, sizeof handle) == 0);
    return __wrap_uv_timer_init(loop, handle);
}

int __wrap_timerfd_settime(int fd, int flags, const struct itimerspec *when, struct itimerspec *ret_before)
{
    int64_t at_ms = when->it_value.tv_sec * 1000 + when->it_value.tv_nsec / 1000000;
    (void)flags, (void)ret_before;
    if (!at_ms)
        return __wrap_uv_timer_stop(lease_timer_at(fd));
    return __wrap_uv_timer_start(lease_timer_at(fd), on_lease_timer,
                                 at_ms > cluster.now_ms ? (uint64_t)(at_ms - cluster.now_ms) : 0, 0);
}

void __wrap_boottime_timer_close(struct boottime_timer *timer, void (*on_closed)(struct boottime_timer *timer))
{
    timer->on_closed = on_closed;
    __wrap_uv_close((uv_handle_t *)lease_timer_at(timer->fd), on_lease_timer_closed);
}

/* --- clocks and random numbers --- */

uint64_t __wrap_uv_now(const uv_loop_t *loop)
{
    (void)loop;
    return (uint64_t)cluster.now_ms;
}

void __wrap_uv_update_time(uv_loop_t *loop) { (void)loop; }

static int64_t mono_ms(struct clock *clock)
{
    (void)clock;
    return cluster.now_ms;
}

static int64_t real_ns(struct clock *clock) { return sim_real_ns(mono_ms(clock)); }

struct clock *__wrap_clock_system(void)
{
    static struct clock clock = {real_ns, mono_ms};
    return &clock;
}

uint32_t __wrap_random_jitter(uint32_t max) { return sim_below(max + 1ull); }

uint64_t __wrap_random_nonzero(void) { return rng_next(&cluster.rng) | 1; }

/* Uses a copy of the generator, so that the events of a seed do not depend on these calls. */
void __wrap_random_fill(void *ret_data, size_t len)
{
    struct rng rng = cluster.rng;
    for (size_t i = 0; i < len; i++)
        ((uint8_t *)ret_data)[i] = (uint8_t)rng_next(&rng);
}
