/* Busy-polls briefly for the next request, to reduce latency.
 *
 * A program that uses a mount, and a client without a pipeline, waits for each reply before it sends the next request.
 * A daemon that sleeps between requests wakes late if its CPU has gone idle, by 20 to 60 microseconds on a virtual
 * machine. So after each request or reply the event loop polls for some microseconds instead of sleeping, and yields
 * the CPU between polls.
 *
 * Polling gains nothing if no request arrives or other processes occupy the CPU. Both cases show as a wait longer than
 * BUSY_POLL_WAIT_NS. After such a wait, polling is disabled for BUSY_POLL_BACKOFF times as long, so it wastes at most
 * 1/BUSY_POLL_BACKOFF of the time. The backoff is limited to a second, because a longer wait means a stopped process.
 * For a lightly loaded server that would still be a tenth of its CPU time, so consecutive misses lengthen the backoff.
 */
#ifndef KV_NET_BUSY_POLL_H
#define KV_NET_BUSY_POLL_H

#include <stdint.h>
#include <uv.h>

enum { BUSY_POLL_WAIT_NS = 50 * 1000, BUSY_POLL_BACKOFF = 32 };

/* Decides when to poll and when to back off. Times are on a monotonic clock. Initialize it with zeros. */
struct poll_state {
    uint64_t served_ns;        /* when the last request or reply was served; valid while polling */
    uint64_t backoff_until_ns; /* no polling before this time; valid while not polling */
    unsigned misses;           /* waits that were too long, since polling last found a request */
    bool is_polling;
    bool has_polled; /* since served_ns */
};

/* Call this after serving a request or reply. Returns whether to poll. */
bool poll_state_on_served(struct poll_state *state, uint64_t now_ns);
/* Call this when the loop found nothing to serve. Returns whether to keep polling. */
bool poll_state_on_idle(struct poll_state *state, uint64_t now_ns);

struct busy_poll {
    uv_idle_t idle; /* keeps the loop from sleeping while it is active */
    struct poll_state state;
};

void busy_poll_init(struct busy_poll *poll, uv_loop_t *loop);
void busy_poll_served(struct busy_poll *poll);
/* The loop must run once more afterwards. */
void busy_poll_close(struct busy_poll *poll);

#endif
