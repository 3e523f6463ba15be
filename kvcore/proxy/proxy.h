/* kvproxy: a server for clients that know of one node only, and a client of all nodes of a store.
 *
 *   thin clients ===> guests ---+--- the pool: one client of the store, a connection to each shard ---> shards
 *                               +--- a pool for each user -------------------------------------------->
 *                               +--- a guest's own client, once it locks, holds or watches ----------->
 *   mounts =========> tunnels: one for each mount and shard, byte for byte ---------------------------->
 *
 * The client library routes, splits and repeats (kvcore/client/client.h). Its sessions last, so a change that is passed
 * on happens once, also across a failover. All that the guests have sent in one turn of the loop leaves in one write
 * for each shard, and the answers in one for each guest.
 *
 * A client with a session of its own says `hello` with `shard`, and its connection becomes a tunnel to that shard's
 * primary. Its session, leases and locks are then the node's business alone, and it can go on through any other proxy.
 * Rejected: to pass such a client's requests on. The proxy would have to keep its stored answers and answer for its
 * leases, and could not be replaced.
 */
#ifndef KV_PROXY_PROXY_H
#define KV_PROXY_PROXY_H

#include "kvcore/auth/door.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/client/client.h"
#include "kvcore/net/conn.h"
#include "kvcore/net/listeners.h"
#include "kvcore/proxy/primary_trackers.h"
#include "kvcore/proxy/probes.h"
#include "kvcore/proxy/settings.h"

struct guest;
struct forward;

struct proxy {
    struct client *pool;
    struct listeners listeners;
    /* The fields below are for the files of this folder. */
    uv_loop_t *loop;
    const struct proxy_settings *settings;
    struct conn_hub hub;
    struct door *door;
    LIST_HEAD(, pool) pools; /* of users */
    struct scouts scouts;
    struct probes probes; /* with --eject */
    LIST_HEAD(, guest) guests;
    TAILQ_HEAD(, guest) seekers; /* guests that wait for a tunnel, in the order of their deadlines */
    uv_timer_t seek_timer;
    uv_timer_t stop_timer;
    LIST_HEAD(, forward) spare_forwards;
    uint32_t spare_count;
    uint32_t connections; /* of guests */
    uint32_t own_clients;
    uint64_t passing;                                /* requests under way that wait for nothing but the store */
    uint64_t waiting;                                /* the others */
    uint64_t request_bytes;                          /* of both */
    uint64_t requests, passed, unanswered, accepted; /* so far */
    uint64_t started_ms, stop_by_ms;
    bool closing;
    struct tunnels tunnels;
};

/* Prepares a zeroed proxy and begins to connect to the store. The caller adds the listeners. `settings` is borrowed,
 * and both must stay until the loop has ended. After an error, perhaps with a sentence in `errmsg`, the proxy closes by
 * itself. */
int proxy_start(struct proxy *proxy, uv_loop_t *loop, const struct proxy_settings *settings, struct errmsg *errmsg);

/* Stops listening and reading, lets the requests under way have their answers for a moment, and closes everything. */
void proxy_stop(struct proxy *proxy);

/* For guests: the options of every client of the store. */
struct client_options proxy_client_options(const struct proxy *proxy);

/* For guests: makes a client leave out the nodes that are down, with --eject. */
void proxy_leave_out(const struct proxy *proxy, struct client *client);

/* For guests: one has been freed. */
void proxy_guest_left(struct proxy *proxy);

#endif
