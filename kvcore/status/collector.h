/* Polls every member, shard and sentinel of a store, and summarizes the replies in one JSON document: the status. `kv
 * top` and the status page display it, and the check commands evaluate it. docs/reference/status-json.md has its
 * fields.
 *
 * The collector starts from one address, which may name nodes, a proxy or sentinels, and discovers the rest. It has one
 * connection to each daemon and polls them independently, so a daemon that is down or paused delays nothing. Such a
 * daemon stays in the status, marked as down.
 *
 * All strings in the status are valid UTF-8 without control characters, but keys and client names are still chosen by
 * users: a page must insert them as text.
 *
 * All calls and callbacks run on the loop's thread.
 */
#ifndef KV_STATUS_COLLECTOR_H
#define KV_STATUS_COLLECTOR_H

#include "kvcore/topology/address.h"

#include <jansson.h>
#include <uv.h>

struct collector;
struct slot_map;

struct collector_options {
    const char *name;     /* name in the nodes' client lists; a static string */
    uint32_t interval_ms; /* time between two polls, over which rates and percentiles are computed */
    bool this_node;       /* poll only the node or proxy at the address, and discover nothing */
    bool skips_tls;       /* connect to the address itself without TLS; discovered daemons still get the login's */
    /* If not 0, a status waits until each request has its reply or has timed out after this time. */
    uint32_t wait_ms;
    const struct slot_map *map; /* the cluster to poll, if the caller already knows it; copied */
    /* Called once in each interval with the new status, which is borrowed; json_incref keeps it. The first call comes
     * as soon as discovery has finished, and has no rates yet. The callback may call collector_free. */
    void (*on_status)(void *user, json_t *status);
    void *user;
};

/* Creates a collector and starts polling. Copies `address`, whose login is used for every daemon and needs the
 * permission `monitor`. Returns -ENOMEM or a libuv error on failure. An unreachable store is not a failure; the status
 * reports it. */
int collector_new(uv_loop_t *loop, const struct address *address, const struct collector_options *options,
                  struct collector **ret_collector);

/* Stops polling. No callback fires afterwards. The memory is released when the loop has closed the handles. Accepts
 * NULL. */
void collector_free(struct collector *collector);

#endif
