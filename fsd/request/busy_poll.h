/* Staying awake for the next request. A program that uses a mount waits for one answer after the other. A daemon that
 * sleeps until the next request comes is woken late if its processor has gone idle: by 20 to 60 microseconds on a
 * virtual machine. So after each request or answer the loop polls for some microseconds instead of sleeping, and yields
 * the processor in between.
 *
 * Polling must cost nothing where it gains nothing: because no request comes, or because other processes keep the
 * processor. Both show as a wait of more than BUSY_POLL_WAIT_NS. After such a wait the loop sleeps as usual for
 * BUSY_POLL_BACKOFF times as long. So polling wastes at most one part in BUSY_POLL_BACKOFF of any time.
 *
 * kvcored does not poll: its requests come from many clients, and on two processors polling gained nothing.
 */
#ifndef KV_FSD_REQUEST_BUSY_POLL_H
#define KV_FSD_REQUEST_BUSY_POLL_H

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

enum { BUSY_POLL_WAIT_NS = 50 * 1000, BUSY_POLL_BACKOFF = 32 };

/* When to poll and when to rest. Times are in nanoseconds, by a clock that never goes back. All zeros to begin with. */
struct poll_state {
    uint64_t served_ns;        /* when something was served last; valid while awake */
    uint64_t backoff_until_ns; /* no polling before this time; valid while not awake */
    bool is_polling;
};

/* A request or an answer was served. Returns whether to be awake now. */
bool poll_state_on_served(struct poll_state *state, uint64_t now_ns);
/* The loop found nothing to serve. Returns whether to stay awake. */
bool poll_state_on_idle(struct poll_state *state, uint64_t now_ns);

struct busy_poll {
    uv_idle_t idle; /* while it is active the loop does not sleep */
    struct poll_state state;
};

void busy_poll_init(struct busy_poll *poll, uv_loop_t *loop);
void busy_poll_served(struct busy_poll *poll);
/* The loop must run once more afterwards. */
void busy_poll_close(struct busy_poll *poll);

#endif
