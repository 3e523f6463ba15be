#include "kvcore/net/busy_poll.h"

#include <sched.h>

enum { BACKOFF_NS_MAX = 1000 * 1000 * 1000, MISSES_MAX = 8 };

bool poll_state_on_served(struct poll_state *state, uint64_t now_ns)
{
    if (!state->is_polling && now_ns < state->backoff_until_ns)
        return false;
    if (state->is_polling && state->has_polled)
        state->misses = 0;
    state->is_polling = true;
    state->has_polled = false;
    state->served_ns = now_ns;
    return true;
}

bool poll_state_on_idle(struct poll_state *state, uint64_t now_ns)
{
    uint64_t waited_ns = now_ns - state->served_ns;
    state->has_polled = true;
    if (waited_ns > BUSY_POLL_WAIT_NS) {
        uint64_t backoff_ns = (waited_ns + (uint64_t)state->misses * BUSY_POLL_WAIT_NS) * BUSY_POLL_BACKOFF;
        state->misses += state->misses < MISSES_MAX;
        state->is_polling = false;
        state->backoff_until_ns = now_ns + (backoff_ns < BACKOFF_NS_MAX ? backoff_ns : BACKOFF_NS_MAX);
    }
    return state->is_polling;
}

/* Called once per loop iteration, before the loop polls for events. */
static void on_idle(uv_idle_t *idle)
{
    struct busy_poll *poll = idle->data;
    sched_yield();
    if (!poll_state_on_idle(&poll->state, uv_hrtime()))
        uv_idle_stop(idle);
}

void busy_poll_init(struct busy_poll *poll, uv_loop_t *loop)
{
    *poll = (struct busy_poll){.idle.data = poll};
    uv_idle_init(loop, &poll->idle);
}

void busy_poll_served(struct busy_poll *poll)
{
    if (poll_state_on_served(&poll->state, uv_hrtime()))
        uv_idle_start(&poll->idle, on_idle);
}

void busy_poll_close(struct busy_poll *poll) { uv_close((uv_handle_t *)&poll->idle, NULL); }
