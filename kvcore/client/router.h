/* Makes many shards look like one store: a struct backend in front of one backend for each shard. It has no sockets and
 * no clock of its own. docs/protocol.md, "Clusters", has the rules that it follows.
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
#ifndef KV_CLIENT_ROUTER_H
#define KV_CLIENT_ROUTER_H

#include "kvcore/rpc/backend.h"
#include "kvcore/rpc/slot_map.h"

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
};

struct router_options {
    uint32_t timeout_ms; /* deadline of each request; 0: none */
    /* Connects to all shards, not only to those that are needed. And stat of the root and statfs do without a shard
     * that is down or silent, since a kernel asks for them on its way to any name. */
    bool for_mount;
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

/* KV_OP_WATCH goes to this backend from now on, once there is a map; without one it goes to a single shard. Borrows. */
void router_set_watcher(struct router *router, struct backend *watcher);

/* --- the map --- */

/* NULL: none has been read yet. Borrowed until the loop's next turn. */
const struct slot_map *router_map(const struct router *router);
/* Takes the map. One that is not newer than the router's, or is of another cluster, is dropped. */
void router_set_map(struct router *router, struct slot_map *map);
/* Reads the map again soon, unless the router has `version` or a later one. 0: in any case. */
void router_refresh(struct router *router, uint64_t version);

/* --- the shards --- */

/* Gives the router a backend that exists already. Number 0: it is no shard, and is closed when it has told the map.
 * NULL: out of memory. */
struct router_shard *router_attach(struct router *router, uint32_t number, struct backend *backend);

/* The backend has a connection now, and is about to send what waits. Must be reported each time. */
void router_shard_up(struct router_shard *shard);
/* It has lost its connection, or has failed to make one. */
void router_shard_down(struct router_shard *shard);

#endif
