/* Overrides, at link time, the functions through which libuv and kvfs use the clock and the thread pool. */
#include "tests/support/loop_sim.h"

#include "kvcore/base/check.h"

#include <dlfcn.h>
#include <stdatomic.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <uv.h>

enum { WORKS_MAX = 1024, CLOCK_READ_NS = 333333, IDLE_CLOCK_READ_NS = 1000 };

struct waiting_work {
    uv_work_t *work;
    uv_work_cb on_work;
    uv_after_work_cb on_end;
    bool done; /* on_work has run, on_end has not */
};

static bool started;
static uint64_t now_ns, wall_ahead_ns, read_ns;
static struct waiting_work works[WORKS_MAX];
static size_t work_count;
static atomic_int idle_slowdown; /* 0 if the idle clock is not in use */
static _Atomic uint64_t idle_ns = 1000000000000000000;

void loop_sim_use_idle_clock(int slowdown) { idle_slowdown = slowdown; }

int epoll_pwait(int fd, struct epoll_event *events, int events_max, int timeout_ms, const sigset_t *signals)
{
    static thread_local typeof(epoll_pwait) *real;
    if (!real)
        *(void **)&real = dlsym(RTLD_NEXT, "epoll_pwait");
    if (!idle_slowdown || timeout_ms <= 0)
        return real(fd, events, events_max, timeout_ms, signals);
    int count = real(fd, events, events_max, timeout_ms * idle_slowdown, signals);
    if (count == 0)
        idle_ns += (uint64_t)timeout_ms * 1000000;
    return count;
}

/* libuv calls either function, depending on its version. */
int epoll_wait(int fd, struct epoll_event *events, int events_max, int timeout_ms)
{
    return epoll_pwait(fd, events, events_max, timeout_ms, NULL);
}

void loop_sim_begin(void)
{
    started = true;
    read_ns = CLOCK_READ_NS;
    wall_ahead_ns = 0;
    now_ns = 1000000000000000000;
}

void loop_sim_advance(uint64_t ms) { now_ns += ms * 1000000; }

void loop_sim_advance_ns(uint64_t ns) { now_ns += ns; }

void loop_sim_set_read_ns(uint64_t ns) { read_ns = ns; }

void loop_sim_set_wall(int64_t ahead_ms) { wall_ahead_ns = (uint64_t)(ahead_ms * 1000000); }

int clock_gettime(clockid_t clock, struct timespec *ret_now)
{
    uint64_t shown_ns;
    if (started)
        shown_ns = (now_ns += read_ns) + (clock == CLOCK_REALTIME ? wall_ahead_ns : 0);
    else if (idle_slowdown && clock != CLOCK_REALTIME)
        shown_ns = atomic_fetch_add(&idle_ns, IDLE_CLOCK_READ_NS) + IDLE_CLOCK_READ_NS;
    else
        return (int)syscall(SYS_clock_gettime, clock, ret_now);
    *ret_now = (struct timespec){(time_t)(shown_ns / 1000000000), (long)(shown_ns % 1000000000)};
    return 0;
}

/* Calls libuv's own uv_queue_work, which the definition below shadows. */
static int real_queue_work(uv_loop_t *loop, uv_work_t *work, uv_work_cb on_work, uv_after_work_cb on_end)
{
    int (*queue)(uv_loop_t *, uv_work_t *, uv_work_cb, uv_after_work_cb);
    *(void **)&queue = dlsym(RTLD_NEXT, "uv_queue_work");
    CHECK(queue);
    return queue(loop, work, on_work, on_end);
}

int uv_queue_work(uv_loop_t *loop, uv_work_t *work, uv_work_cb on_work, uv_after_work_cb on_end)
{
    if (!started)
        return real_queue_work(loop, work, on_work, on_end);
    CHECK(work_count < WORKS_MAX);
    work->loop = loop;
    works[work_count++] = (struct waiting_work){work, on_work, on_end, false};
    return 0;
}

/* Simulates the thread pool making progress while the loop thread sleeps. */
void uv_sleep(unsigned ms)
{
    if (!started) {
        usleep(ms * 1000);
        idle_ns += ms * 1000000ull;
        return;
    }
    now_ns += ms * 1000000ull;
    for (; ms > 0; ms--) { /* each work item takes a millisecond */
        size_t next = 0;
        while (next < work_count && works[next].done)
            next++;
        if (next == work_count)
            return;
        works[next].done = true;
        works[next].on_work(works[next].work);
    }
}

void loop_sim_deliver(void)
{
    for (size_t i = 0; i < work_count;)
        if (works[i].done)
            loop_sim_work(i);
        else
            i++;
}

size_t loop_sim_waiting(void) { return work_count; }

bool loop_sim_work(size_t nth)
{
    if (nth >= work_count)
        return false;
    struct waiting_work next = works[nth];
    for (work_count--; nth < work_count; nth++)
        works[nth] = works[nth + 1];
    if (!next.done)
        next.on_work(next.work);
    next.on_end(next.work, 0);
    return true;
}
