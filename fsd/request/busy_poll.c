#include "fsd/request/busy_poll.h"

#include <sched.h>

bool pace_served(struct pace *pace, uint64_t now_ns)
{
    if (!pace->awake && now_ns < pace->rests_until_ns)
        return false;
    pace->awake = true;
    pace->served_ns = now_ns;
    return true;
}

bool pace_waited(struct pace *pace, uint64_t now_ns)
{
    uint64_t waited_ns = now_ns - pace->served_ns;
    if (waited_ns > PACE_AWAKE_NS) {
        pace->awake = false;
        pace->rests_until_ns = now_ns + waited_ns * PACE_REST;
    }
    return pace->awake;
}

/* Called once in each turn of the loop, before it polls for events. */
static void on_idle(uv_idle_t *idle)
{
    struct busy_poll *poll = idle->data;
    sched_yield();
    if (!pace_waited(&poll->pace, uv_hrtime()))
        uv_idle_stop(idle);
}

void busy_poll_init(struct busy_poll *poll, uv_loop_t *loop)
{
    *poll = (struct busy_poll){.idle.data = poll};
    uv_idle_init(loop, &poll->idle);
}

void busy_poll_served(struct busy_poll *poll)
{
    if (pace_served(&poll->pace, uv_hrtime()))
        uv_idle_start(&poll->idle, on_idle);
}

void busy_poll_close(struct busy_poll *poll) { uv_close((uv_handle_t *)&poll->idle, NULL); }
