/* Makes many shards look like one store: a struct backend in front of one backend for each shard. It has no sockets and
 * no clock of its own. docs/reference/protocol.md, "Clusters", has the rules that it follows.
 *
 *   request                                    goes to
 *   a key, or a name in the root               the owner of its slot
 *   an id, or a name in another directory      where the id was last seen, else the owner of its slot of birth
 *   mget, exists, del; mset with `split`       the owner of each key; the answers are merged in order
 *   stat, ls and readdir of the root           every shard that has slots; merged
 *   changes of the root's attributes           the owner of slot 0, then all others
 *   statfs, info, clients, locks, snapshot,    all shards; merged
 *   sync of the root
 *   anything else without a node               one shard, the same as long as it answers
 *
 * A request that a shard refuses with a stamp is sent where it belongs, so callers see no such error. Deadline, cancel
 * and withdraw hold throughout. Requests for one key, or for one id, are carried out in the order of their submission.
 * A change without an answer is never sent to another shard.
 *
 * A map with the cluster id 0 describes independent nodes. They send no stamps, and a request with nodes on two of them
 * fails with -EXDEV.
 */
#ifndef KV_CLIENT_ROUTE_ROUTER_H
#define KV_CLIENT_ROUTE_ROUTER_H

#include "kvcore/rpc/backend.h"
#include "kvcore/rpc/recall.h"
#include "kvcore/topology/slot_map.h"

struct router;
struct router_shard;

/* None of these may call the router, except on_map. */
struct router_ops {
    /* Makes the backend for a shard of the present map. Its events are to be reported with `shard`, which lasts as long
     * as the router. The backend may answer at once. */
    int (*open)(void *user, struct router_shard *shard, const struct map_shard *entry, struct backend **ret_backend);
    /* The backend has no calls, and gets none any more. */
    void (*close)(void *user, struct backend *backend);
    int64_t (*now_ms)(void *user);
    /* Asks for router_tick at this time, but not from within this call. It replaces the time asked for before. */
    void (*wake)(void *user, int64_t at_ms);
    /* The router goes by another map now. `moved`: slots have other owners. May be NULL. */
    void (*on_map)(void *user, bool moved);
    /* Sends a request that gets no answer. Needed only with leases. */
    void (*tell)(void *user, struct backend *backend, const struct kv_request *request);
};

struct router_options {
    uint32_t timeout_ms; /* deadline of each request; 0: none */
    /* Connects to all shards, not only to those that are needed. And stat of the root and statfs do without a shard
     * that is down or silent, since a kernel asks for them on its way to any name. */
    bool for_mount;
    /* Not 0: when a shard has been down or silent for so long while others answer, requests about the root or a name in
     * it end with -ETIMEDOUT if they need that shard. A kernel holds the root's lock while such a request waits, and so
     * would keep everybody from the other shards' names. */
    uint32_t root_wait_ms;
};

/* The router begins without a map: give it one, or attach a shard to read it from. Borrows `ops`. -ENOMEM. */
int router_new(const struct router_ops *ops, void *user, const struct router_options *options,
               struct router **ret_router);
/* Ends all requests with `code`, and later ones too. */
void router_stop(struct router *router, int code);
/* The shards' backends must not answer any more; the caller closes them. Calls that are left end with -ECANCELED before
 * this returns. Accepts NULL. */
void router_free(struct router *router);

struct backend *router_backend(struct router *router);
void router_tick(struct router *router);

/* Sends a request to one shard, as backend_submit does; it is cancelled or withdrawn at router_backend. A stamped error
 * reaches the caller, and makes the router read the map if that is newer. A shard that is not in the map gives KV_MOVED
 * with the map's version as its stamp. */
const struct kv_reply *router_submit_to(struct router *router, uint32_t shard, const struct kv_request *request,
                                        struct kv_call *call);

/* KV_OP_WATCH goes to this backend from now on, if the map is a cluster's or has several nodes. Borrows. */
void router_set_watcher(struct router *router, struct backend *watcher);

/* Callers see this directory as the root (subtree_root.h). */
void router_set_root(struct router *router, uint64_t id);

/* --- the map --- */

/* NULL: none has been read yet. Borrowed until the loop's next turn. */
const struct slot_map *router_map(const struct router *router);
/* Takes the map. One that is not newer than the router's, or is of another cluster, is dropped. */
void router_set_map(struct router *router, struct slot_map *map);
/* Reads the map again soon, unless the router has `version` or a later one. 0: in any case. */
void router_refresh(struct router *router, uint64_t version);

/* --- the shards --- */

enum {
    ROUTER_NO_SHARD = 0,                   /* a proxy: it tells the map, and is closed then */
    ROUTER_UNNAMED = SHARD_NUMBER_MAX + 1, /* router_shard_is will tell the number */
};

/* Gives the router a backend that exists already. NULL: out of memory. */
struct router_shard *router_attach(struct router *router, uint32_t number, struct backend *backend);

/* The backend has a connection now, and is about to send what waits. Must be reported each time. */
void router_shard_up(struct router_shard *shard);
/* It has lost its connection, or has failed to make one. */
void router_shard_down(struct router_shard *shard);

/* What a node says in its answer to hello. Zeroed: it is in no cluster. */
struct router_claim {
    uint64_t cluster, version;
    uint32_t number;
};

/* May a node that says this serve as the shard? `is_same_node`: it has the data of the one that served last. */
bool router_shard_accepts(const struct router_shard *shard, const struct router_claim *claim, bool is_same_node);
/* The accepted node says this. If it has left the cluster, it is the whole store from now on. */
void router_shard_is(struct router_shard *shard, const struct router_claim *claim);

uint32_t router_shard_number(const struct router_shard *shard);
/* Makes the backends of all shards, now and in later maps. */
void router_connect_all(struct router *router);

/* A request that the backend attached last had before there was a router. */
struct router_adoption {
    bool stays; /* it has been sent, and so has to be answered there */
    bool withdrawn;
    int64_t deadline_ms; /* 0: from now on */
};

/* Takes over such a request. If it stays, the backend has to answer *ret_leg in place of `call`; else it forgets the
 * request. -ENOMEM. */
int router_adopt(struct router *router, const struct kv_request *request, struct kv_call *call,
                 const struct router_adoption *adoption, struct kv_call **ret_leg);

/* --- leases and open files, for a caller that sees one session --- */

/* A shard has sent a recall; NULL: the router's caller makes one up. Returns the ticket for router_recalled. */
uint64_t router_recall(struct router *router, struct router_shard *shard, const struct kv_recall *recall);
/* Acknowledges all recalls up to this ticket, each at its shard. */
void router_recalled(struct router *router, uint64_t ticket);
/* A shard asks about open files. Returns the number for the request KV_OP_KEEP, which the router passes on to the
 * shards that have asked. */
uint64_t router_gone(struct router_shard *shard, const struct kv_gone *gone);
/* The shard's leases have ended. */
void router_shard_lapsed(struct router_shard *shard);
/* The answer to a change has come after its call had ended. */
void router_late(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply);
/* Leaves those of the caller's held nodes that it may claim at this shard, and returns their number. */
size_t router_filter_claim(const struct router_shard *shard, struct kv_ref *nodes, size_t count);
/* Sends a request that gets no answer to the shard of its node. */
void router_tell(struct router *router, const struct kv_request *request);

#endif
