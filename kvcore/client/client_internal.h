/* Internal state of the client. client.c implements its lifecycle and calls; shard_channel.c creates the channels and
 * forwards their events to the router and the caller. A client is in one of two modes:
 *
 * - Direct: one channel, the seed, handles all calls. There is no router, and so no routing overhead.
 * - Routed: from the start for kv+hash://, otherwise as soon as the seed finds a cluster or a proxy. The router takes
 *   over the seed's calls, and the seed becomes the channel of its shard. The switch is permanent: after a cluster is
 *   disbanded, the router has one shard.
 */
#ifndef KV_CLIENT_CLIENT_INTERNAL_H
#define KV_CLIENT_CLIENT_INTERNAL_H

#include "kvcore/client/channel.h"
#include "kvcore/client/link/peers.h"
#include "kvcore/client/watch/watch_mux.h"
#include "kvcore/rpc/reply_copy.h"
#include "kvcore/topology/member_address.h"

#include <sys/queue.h>

/* A client's channel to one shard. It stays in the list until the loop has closed it. */
struct shard_channel {
    struct client *client;
    struct channel *channel;
    struct router_shard *shard; /* NULL while the client is direct */
    uint32_t serial;            /* identifies the channel in the client's log; 0 if it is not logged */
    bool connected;
    bool has_lease; /* its leases are valid */
    int64_t until_ms, cache_end_ms;
    bool closing;
    TAILQ_ENTRY(shard_channel) list;
};

struct map_search {
    struct peers peers;
    bool is_open; /* `peers` is open */
    int64_t due_ms;
    unsigned turn;
};

struct client {
    struct backend backend; /* must be first: the backend pointer is cast to the client */
    uv_loop_t *loop;
    struct client_options options;
    char *name;
    struct address address;
    TAILQ_HEAD(, shard_channel) channels;
    struct shard_channel *seed;      /* the channel to the given address, or NULL */
    struct router *router;           /* NULL while the client is direct */
    struct watch_mux *watchers;      /* the router's watch backend; NULL if absent or closed */
    uv_timer_t timer;                /* drives router_tick */
    uint64_t root;                   /* see subtree_root.h; 0 for the store's root */
    uint64_t session;                /* key of the sessions at all shards of a cluster; 0 if none yet */
    bool in_cluster;                 /* see client_in_cluster */
    bool has_rejected_cluster;       /* see client_has_rejected_cluster */
    bool by_proxy;                   /* the channels are tunnels */
    bool has_locked;                 /* the caller has requested a lock, which may migrate to any shard */
    uint32_t ejected;                /* see ring.h */
    struct shard_channel *restarted; /* during on_restart: the channel whose node has restarted */
    int64_t until_ms;                /* earliest expiry of the valid leases; 0 if there are none */
    /* While the client is direct: the last unacknowledged recall and in-use query, or 0. */
    uint64_t open_recall, open_query;
    struct map_search map_search;
    struct resume_log *log; /* NULL without client_resume */
    uint32_t last_serial;
    uint64_t loss_count;
    struct hash_set *held_ids; /* see write_hold.h */
    struct bulk_link bulk_link;
    bool reports_inuse;
    struct buf inuse; /* The last client_report_inuse: one struct kv_ref per inode, with the server's id. */
    LIST_HEAD(, root_lookup) root_lookups;
    bool has_warned_of_root;
    bool aborted, closing, timer_closed;
    struct reply_copy result; /* the reply that client_call returned */
    void (*on_closed)(void *user);
    void *on_closed_user;
};

/* --- client.c --- */

/* Creates the router, without a map. Returns -ENOMEM on failure. */
int client_start_router(struct client *client);
/* Frees a closing client once the loop has released all its handles. */
void client_finish_close(struct client *client);

/* --- root_lookup.c --- */

bool root_lookup_is_needed(const struct client *client, const struct kv_request *request);
/* Like backend_submit, but looks up the client's root first. */
const struct kv_reply *root_lookup_submit(struct client *client, const struct kv_request *request,
                                          struct kv_call *call);
/* Like backend_cancel. Returns false if the call is not waiting for the root. */
bool root_lookup_cancel(struct client *client, const struct kv_call *call, int code);

/* --- routing_record.c --- */

enum { ROUTING_ROOT, ROUTING_KEY, ROUTING_BY_PROXY, ROUTING_VERSION, ROUTING_SEED, ROUTING_CHANNELS, ROUTING_NUMBERS };

/* Logs the slot map and the list of channels, and makes new channels log their state. Does nothing without a log. */
void routing_record_save(struct client *client);

/* --- map_search.c --- */

/* Call this when a connection attempt to a shard has failed. */
void map_search_step(struct client *client);
/* Closes the search's connections, and then calls client_finish_close. */
void map_search_close(struct client *client);

/* --- shard_channel.c --- */

extern const struct router_ops shard_channel_router_ops;

/* Creates the channel to the given address. */
int shard_channel_open_seed(struct client *client);
/* Sends the last report of client_report_inuse, if there is one. */
void shard_channel_report_inuse(const struct shard_channel *conn);
void shard_channel_close(struct shard_channel *conn);

#endif
