/* Keeps an unavailable shard from delaying INFO and CONFIG GET, which Redis clients send when they connect.
 *
 * These commands query the store with `info`, which needs a reply from every shard, and omit its fields if it fails.
 * The proxy cancels such a request after INFO_DEADLINE_MS, and considers the store stalled. It then rejects further
 * ones immediately, and repeats an `info` of its own until that gets a reply. So only the clients that arrive in the
 * first INFO_DEADLINE_MS of an outage wait at all.
 *
 * Rejected: adding up the shards that reply, because a client would take that sum for the total.
 */
#ifndef KV_PROXY_INFO_DEADLINE_H
#define KV_PROXY_INFO_DEADLINE_H

#include "kvcore/client/client.h"

#include <sys/queue.h>

enum { INFO_DEADLINE_MS = 1000 };

/* A request in flight that has a deadline. */
struct info_wait {
    TAILQ_ENTRY(info_wait) list;
    struct backend *backend;
    struct kv_call *call; /* NULL unless the wait is in the list */
    uint64_t deadline_ms;
};

struct info_deadline {
    bool is_stalled; /* `probe` is in flight */
    /* The fields below are private. */
    struct client *client;
    struct kv_call probe;
    TAILQ_HEAD(, info_wait) waits; /* in deadline order */
    uv_timer_t timer;
};

/* Borrows `client`, which sends the probes. */
void info_deadline_init(struct info_deadline *deadline, uv_loop_t *loop, struct client *client);

/* Call this before freeing the client. The struct must stay valid until the loop has ended. */
void info_deadline_close(struct info_deadline *deadline);

/* Cancels the call with -ETIMEDOUT unless info_deadline_end comes first. */
void info_deadline_begin(struct info_deadline *deadline, struct info_wait *wait, struct backend *backend,
                         struct kv_call *call);
void info_deadline_end(struct info_deadline *deadline, struct info_wait *wait);

#endif
