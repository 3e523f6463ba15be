/* Overrides, at link time, the functions through which libuv and kvfs use the clock and the thread pool. */
#include "tests/support/loop_sim.h"

#include "kvcore/base/check.h"

#include <dlfcn.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <uv.h>

enum { WORKS_MAX = 16, CLOCK_READ_NS = 333333 };

struct waiting_work {
    uv_work_t *work;
    uv_work_cb on_work;
    uv_after_work_cb on_end;
    bool done; /* on_work has run, on_end has not */
};

static bool started;
static uint64_t now_ns, wall_ahead_ns;
static struct waiting_work works[WORKS_MAX];
static size_t work_count;
static uint64_t pool_ms = 1, slept_ms;

void loop_sim_begin(void)
{
    started = true;
    pool_ms = 1;
    wall_ahead_ns = 0;
    now_ns = 1000000000000000000;
}

void loop_sim_advance(uint64_t ms) { now_ns += ms * 1000000; }

void loop_sim_set_wall(int64_t ahead_ms) { wall_ahead_ns = (uint64_t)(ahead_ms * 1000000); }

int clock_gettime(clockid_t clock, struct timespec *ret_now)
{
    if (!started)
        return (int)syscall(SYS_clock_gettime, clock, ret_now);
    now_ns += CLOCK_READ_NS;
    uint64_t shown_ns = now_ns + (clock == CLOCK_REALTIME ? wall_ahead_ns : 0);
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

void loop_sim_set_pool_ms(uint64_t ms) { pool_ms = ms; }

/* Simulates the thread pool making progress while the loop thread sleeps. */
void uv_sleep(unsigned ms)
{
    if (!started) {
        usleep(ms * 1000);
        return;
    }
    now_ns += ms * 1000000ull;
    for (slept_ms += ms; slept_ms >= pool_ms; slept_ms -= pool_ms) {
        size_t next = 0;
        while (next < work_count && works[next].done)
            next++;
        if (next == work_count) {
            slept_ms = 0;
            return;
        }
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
