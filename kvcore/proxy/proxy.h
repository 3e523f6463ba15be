/* kvproxy presents a store of many nodes as a single server, for thin clients that handle neither shards nor failover.
 *
 *    thin clients ==> downstreams --+--- the pool: one store client, with a connection to each shard ---> shards
 *                                   +--- a pool for each user ------------------------------------------>
 *                                   +--- a dedicated client, after a lock, hold or watch --------------->
 *    mounts ========> tunnels: one for each mount and shard, byte for byte ----------------------------->
 *
 * The client library routes, splits and retries the requests (kvcore/client/client.h). Its sessions are resumable, so a
 * forwarded write executes exactly once, even across a failover. All requests of one loop iteration are sent with one
 * socket write per shard, and the replies with one per downstream.
 *
 * A client that has its own session sends `hello` with `shard`, and its connection becomes a tunnel to that shard's
 * primary. Its session, leases and locks then live only at the node, so it can continue through any other proxy.
 * Rejected: forwarding such a client's requests. The proxy would have to keep the client's reply cache and guarantee
 * its leases, and could no longer be replaced.
 */
#ifndef KV_PROXY_PROXY_H
#define KV_PROXY_PROXY_H

#include "kvcore/auth/auth.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/client/address_cache.h"
#include "kvcore/client/client.h"
#include "kvcore/net/conn.h"
#include "kvcore/net/listeners.h"
#include "kvcore/page/page.h"
#include "kvcore/proxy/info_deadline.h"
#include "kvcore/proxy/primary_trackers.h"
#include "kvcore/proxy/probes.h"
#include "kvcore/proxy/settings.h"
#include "kvcore/proxy/users_fetch.h"
#include "kvcore/redis/refusals.h"
#include "kvcore/redis/script_cache.h"
#include "kvcore/redis/unknown_commands.h"
#include "kvcore/rpc/op_stats.h"

struct downstream;
struct forward;

struct proxy {
    struct client *pool;
    struct listeners listeners;
    struct http_server *http;        /* NULL without the setting `http` */
    struct page *page;               /* likewise */
    struct live_config *live_config; /* serves the operation `config`; borrowed; set it before adding listeners */
    /* The fields below are private to this directory. */
    uv_loop_t *loop;
    const struct proxy_settings *settings;
    struct address_cache address_cache;
    struct conn_group group;
    struct auth *auth;
    struct users_fetch users_fetch; /* with a password and without users-file */
    LIST_HEAD(, pool) pools;        /* per-user pools */
    struct primary_trackers trackers;
    struct probes probes; /* with --eject */
    struct info_deadline info_deadline;
    LIST_HEAD(, downstream) downstreams;
    TAILQ_HEAD(, downstream) pending_tunnels; /* downstreams that wait for a tunnel, in deadline order */
    uv_timer_t tunnel_timer;
    uv_timer_t stop_timer;
    LIST_HEAD(, forward) spare_forwards;
    uint32_t spare_count;
    uint32_t connections; /* number of open downstreams */
    uint32_t dedicated_clients;
    uint64_t in_flight;                                 /* non-blocking requests in flight */
    uint64_t waiting;                                   /* blocking requests in flight */
    uint64_t request_bytes;                             /* total size of both kinds */
    uint64_t requests, forwarded, unanswered, accepted; /* totals since startup */
    uint64_t started_ms, stop_by_ms;
    bool closing;
    struct tunnels tunnels;
    struct script_cache scripts;
    struct refusals refusals;
    struct unknown_commands unknown_commands;
    int64_t replied_ns;       /* the last reading of the clock for a reply */
    uint64_t replied_loop_ms; /* the loop's time at that reading */
    struct op_stats ops;
};

/* Initializes a zeroed proxy and starts connecting to the store. The caller adds the listeners. Borrows `settings`;
 * both structs must stay valid until the loop has ended. On failure the proxy closes itself, and may set `errmsg`. */
int proxy_start(struct proxy *proxy, uv_loop_t *loop, const struct proxy_settings *settings, struct errmsg *errmsg);

/* Starts the HTTP server if the settings ask for one. Returns a negative code and sets `errmsg` on failure. */
int proxy_open_http(struct proxy *proxy, struct errmsg *errmsg);

/* Stops listening and reading, waits briefly for the replies to requests in flight, and closes everything. */
void proxy_stop(struct proxy *proxy);

#endif
