/* Health checks for --eject: detects which of the independent nodes of a kv+hash:// address are down.
 *
 * Each node is pinged over a connection that carries nothing else, so a long request queue is not mistaken for a
 * failure. A node is down from the time that this connection fails, or a ping gets no reply for PROBE_TIMEOUT_MS, until
 * its next reply.
 */
#ifndef KV_PROXY_PROBES_H
#define KV_PROXY_PROBES_H

#include "kvcore/client/client.h"

enum { PROBE_PERIOD_MS = 200, PROBE_TIMEOUT_MS = 1000 };

struct node_probe {
    struct kv_call ping; /* must be first: the call pointer is cast to the probe */
    struct probes *probes;
    struct client *client;
    uint32_t shard;
    bool is_pinging, down;
};

struct probes {
    /* Set by the owner. Called when a node goes down or comes back. */
    void (*on_change)(struct probes *probes);
    /* The fields below are private. */
    struct node_probe all[ADDRESS_NODES_MAX];
    unsigned count;
    uv_timer_t timer;
    bool running;
};

/* Starts probing the nodes of `ring`. Returns -ENOMEM or a libuv error on failure; probes_close must still be
 * called. */
int probes_start(struct probes *probes, uv_loop_t *loop, const struct slot_map *ring, const struct login *login);

/* Stops probing. Accepts a zeroed struct. The struct must stay valid until the loop has ended. */
void probes_close(struct probes *probes);

unsigned probes_down_count(const struct probes *probes);

/* Makes `client` eject exactly the nodes that are down. Returns -ENOMEM on failure. */
int probes_apply(const struct probes *probes, struct client *client);

#endif
