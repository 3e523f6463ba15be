/* Finds out which of the independent nodes of a kv+hash:// address are down, for --eject.
 *
 * Each node gets pings over a connection that carries nothing else, so a long queue of requests is not taken for
 * silence. It is down from when that connection fails, or a ping has no answer for PROBE_SILENT_MS, to its next answer.
 */
#ifndef KV_PROXY_PROBES_H
#define KV_PROXY_PROBES_H

#include "kvcore/client/client.h"

enum { PROBE_PERIOD_MS = 200, PROBE_SILENT_MS = 1000 };

struct probe {
    struct kv_call ping; /* first, so that a pointer to it is one to the probe */
    struct probes *probes;
    struct client *client;
    uint32_t shard;
    bool asks, down;
};

struct probes {
    /* Set by the owner: a node has gone down, or is back. */
    void (*on_change)(struct probes *probes);
    /* The fields below are private. */
    struct probe all[ADDRESS_NODES_MAX];
    unsigned count;
    uv_timer_t timer;
    bool running;
};

/* Probes the nodes of `ring`. After an error (-ENOMEM, libuv's) probes_close is still to be called. */
int probes_start(struct probes *probes, uv_loop_t *loop, const struct slot_map *ring, const struct login *login);

/* Accepts a zeroed struct. It must stay until the loop has ended. */
void probes_close(struct probes *probes);

unsigned probes_down_count(const struct probes *probes);

/* Makes a client of the ring leave out the nodes that are down, and no others. -ENOMEM. */
int probes_apply(const struct probes *probes, struct client *client);

#endif
