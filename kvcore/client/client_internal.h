/* What client.c and shard_channel.c share. client.c has the client's life and its calls; shard_channel.c makes the
 * channels, and turns what they report into what the router and the client's user have to know.
 *
 *   DIRECT   one channel, the seed, has the calls. There is no router, and a request costs nothing extra.
 *   ROUTED   from the start for kv+hash://; else from the moment that the seed shows a cluster or a proxy. The router
 *            takes over the seed's calls, and the seed becomes the channel of its shard. There is no way back: a
 *            cluster that has ended leaves a router with one shard.
 */
#ifndef KV_CLIENT_CLIENT_INTERNAL_H
#define KV_CLIENT_CLIENT_INTERNAL_H

#include "kvcore/client/channel.h"
#include "kvcore/client/link/peers.h"
#include "kvcore/client/watch/watch_mux.h"
#include "kvcore/rpc/reply_copy.h"
#include "kvcore/topology/member_address.h"

#include <sys/queue.h>

/* A channel of the client. It stays in the list until the loop has closed it. */
struct member {
    struct client *client;
    struct channel *channel;
    struct router_shard *shard; /* NULL while the client is direct */
    bool connected;
    bool held; /* its leases are trusted */
    int64_t until_ms;
    bool closing;
    TAILQ_ENTRY(member) list;
};

struct map_search {
    struct peers peers;
    bool is_open; /* `peers` is */
    int64_t due_ms;
    unsigned turn;
};

struct client {
    struct backend backend; /* first, so that a pointer to it is one to the client */
    uv_loop_t *loop;
    struct client_options options;
    char *name;
    struct address address;
    TAILQ_HEAD(, member) members;
    struct member *seed;        /* the channel to the given address; NULL: there is none, or none any more */
    struct router *router;      /* NULL: the client is direct */
    struct watch_mux *watchers; /* the router's; NULL: there is none, or they are closed */
    uv_timer_t timer;           /* the router's */
    uint64_t root;              /* see subtree_root.h; 0: the store's */
    uint64_t session;           /* the key of its sessions in a cluster; 0: none yet */
    bool in_cluster;            /* see client_in_cluster */
    bool by_proxy;              /* the channels are tunnels */
    bool has_locked;            /* it has asked for a lock, which a cluster may move to any shard */
    uint32_t left_out;          /* see ring.h */
    struct member *restarted;   /* during on_restart: whose node it is */
    int64_t until_ms;           /* when the first trusted lease ends; 0: none is trusted */
    /* While the client is direct: the last recall and the last question, if they have no answer yet; else 0. */
    uint64_t open_ticket, open_question;
    struct map_search map_search;
    bool reports_inuse;
    struct buf
        inuse; /* the last report of client_report_inuse: one struct kv_ref, with the server's id, for each inode */
    bool given_up, closing, timer_closed;
    struct reply_copy answer; /* the reply that client_call returned */
    void (*on_closed)(void *user);
    void *on_closed_user;
};

/* --- client.c --- */

/* Makes the router, without a map. -ENOMEM. */
int client_route(struct client *client);
/* Frees a closing client if the loop has let go of everything. */
void client_settle(struct client *client);

/* --- map_search.c --- */

/* Call this when an attempt to reach a shard has failed. */
void map_search_step(struct client *client);
/* Calls client_settle when it has finished. */
void map_search_close(struct client *client);

/* --- shard_channel.c --- */

extern const struct router_ops members_router_ops;

/* Makes the channel to the given address. */
int members_seed(struct client *client);
/* Sends the last report of client_report_inuse, if there is one. */
void member_report_inuse(const struct member *member);
void member_close(struct member *member);

#endif
