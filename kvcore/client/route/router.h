/* Presents many shards as one store: a struct backend that routes each request to per-shard backends. It has no sockets
 * and no clock of its own. The routing rules are specified in docs/dev/protocol.md, "Clusters".
 *
 *    request                                    is sent to
 *    a key, or a name in a spread directory     the owner of its slot; the root counts as a spread directory
 *    an id, or a name in another directory      the id's last known shard, else the owner of its origin slot
 *    mget, exists, del; mset with `split`       the owner of each key; the replies are merged in order
 *    stat, ls, readdir and sync of a spread     the owners of its name and of its range; merged
 *    directory
 *    writes to its attributes                   the owner of its name (slot 0 for the root), then all other copies
 *    statfs, info, clients, locks, snapshot,    all shards; merged
 *    sync of the root
 *    statfs with an inode other than the root   the shards that can store data there; merged
 *    resp, resp_read                            the owner of each key, or all shards for SCAN and the like; merged
 *    any other request without an inode         one shard, the same one while it is responsive
 *
 * The router follows redirects (errors that carry a routing version), so callers never see them. Deadlines, cancel and
 * withdraw apply across redirects. Requests for the same key or id execute in order of submission. A write that has
 * been sent and has no reply is never sent to another shard.
 *
 * A map with cluster id 0 describes independent nodes. They send no redirects, and a request that spans two of them
 * fails with -EXDEV.
 */
#ifndef KV_CLIENT_ROUTE_ROUTER_H
#define KV_CLIENT_ROUTE_ROUTER_H

#include "kvcore/rpc/backend.h"
#include "kvcore/rpc/notifications.h"
#include "kvcore/topology/slot_map.h"

struct router;
struct router_shard;

/* Callbacks of the router's owner. Only on_map may call back into the router. */
struct router_ops {
    /* Creates the backend for a shard of the current map. The owner reports the backend's events with `shard`, which is
     * valid for the router's lifetime. The backend may reply synchronously. */
    int (*open)(void *user, struct router_shard *shard, const struct map_shard *entry, struct backend **ret_backend);
    /* Closes a backend, which has no outstanding calls and will get no more. */
    void (*close)(void *user, struct backend *backend);
    int64_t (*now_ms)(void *user);
    /* Schedules router_tick for `at_ms`, replacing any earlier schedule. Must not call it synchronously. */
    void (*wake)(void *user, int64_t at_ms);
    /* The router has switched to a new map. `moved` means that some slots have a new owner. May be NULL. */
    void (*on_map)(void *user, bool moved);
    /* Sends a notification (a request without a reply). Required only with leases. */
    void (*notify)(void *user, struct backend *backend, const struct kv_request *request);
    /* Returns whether a write or `sync` must wait, because the shard that had its inode before a migration may yet
     * report that it lost earlier writes. May be NULL. */
    bool (*awaits_verifier)(void *user, const struct kv_request *request);
};

struct router_options {
    uint32_t timeout_ms; /* timeout of each request; 0 for none */
    /* Connect to all shards rather than on demand, and let stat of a spread directory and statfs skip shards that are
     * down or unresponsive, because the kernel needs these on every path lookup. */
    bool for_mount;
    /* If not 0: once a shard has been down or unresponsive for this long while others reply, requests for a directory
     * on several shards or a name in it fail with -ETIMEDOUT if they need that shard. The kernel holds the directory's
     * lock during such a request, which would block all access to the names on other shards. */
    uint32_t root_wait_ms;
};

/* Creates a router without a map. Either set a map, or attach a shard to read it from. Borrows `ops`. Returns -ENOMEM
 * on failure. */
int router_new(const struct router_ops *ops, void *user, const struct router_options *options,
               struct router **ret_router);
/* Fails all current and future requests with `code`. */
void router_stop(struct router *router, int code);
/* Frees the router. The shards' backends must deliver no more replies, and the caller closes them. Remaining calls fail
 * with -ECANCELED before this function returns. Accepts NULL. */
void router_free(struct router *router);

struct backend *router_backend(struct router *router);
void router_tick(struct router *router);

/* Like backend_submit, but for one specific shard. Cancel or withdraw the call at router_backend. A redirect is passed
 * to the caller, and makes the router read the map if a newer one exists. A shard that is not in the map yields
 * KV_MOVED, with the map's version as the routing version. */
const struct kv_reply *router_submit_to(struct router *router, uint32_t shard, const struct kv_request *request,
                                        struct kv_call *call);

/* Sets the backend for KV_OP_WATCH in a cluster or with several independent nodes. Borrows the backend. */
void router_set_watch_backend(struct router *router, struct backend *watcher);

/* Presents this directory to callers as the root (subtree_root.h). */
void router_set_root(struct router *router, uint64_t id);

/* --- the map --- */

/* Returns the current map, or NULL if none has been read yet. Valid until the next loop iteration. */
const struct slot_map *router_map(const struct router *router);
/* Takes ownership of the map. Discards it if it is not newer than the current map, or belongs to another cluster. */
void router_set_map(struct router *router, struct slot_map *map);
/* Schedules a read of the map, unless the router already has `version` or later. Version 0 forces the read. */
void router_refresh(struct router *router, uint64_t version);

/* --- the shards --- */

enum {
    ROUTER_NO_SHARD = 0,                   /* a proxy, which supplies the map and is then closed */
    ROUTER_UNNAMED = SHARD_NUMBER_MAX + 1, /* the number will be set by router_shard_identify */
};

/* Attaches an existing backend as a shard. Returns NULL if memory runs out. */
struct router_shard *router_attach(struct router *router, uint32_t number, struct backend *backend);

/* Creates the backend of a shard that has left the map, but may still have unlinked inodes. Requires a map. */
int router_open_removed(struct router *router, const struct map_shard *entry);

/* Reports that the backend has connected and is about to send its queued requests. Must be called for every
 * connection. */
void router_shard_up(struct router_shard *shard);
/* Reports that the backend has lost its connection or has failed to connect. */
void router_shard_down(struct router_shard *shard);

/* A node's position in a cluster, from its reply to `hello`. Zeroed if the node is in no cluster. */
struct router_identity {
    uint64_t cluster, version;
    uint32_t number;
};

/* Returns whether a node with this identity may serve as the shard. `is_same_node` means that it has the data directory
 * of the node that served last. */
bool router_shard_accepts(const struct router_shard *shard, const struct router_identity *identity, bool is_same_node);
/* Reports the identity of the accepted node. If the node has left the cluster, it becomes the whole store. */
void router_shard_identify(struct router_shard *shard, const struct router_identity *identity);

uint32_t router_shard_number(const struct router_shard *shard);
/* Returns whether a request for this inode would go to the shard. */
bool router_shard_has_inode(const struct router_shard *shard, uint64_t id);
/* Creates the backends of all shards, in the current map and in later maps. */
void router_connect_all(struct router *router);

/* Describes a request that was submitted to the last attached backend before the router existed. */
struct router_adoption {
    bool is_sent; /* the request has been sent, so that backend must complete it */
    bool withdrawn;
    int64_t deadline_ms; /* 0 starts a new timeout */
};

/* Takes over such a request. With is_sent, the backend must complete *ret_shard_call instead of `call`; otherwise it
 * must drop the request. Returns -ENOMEM on failure. */
int router_adopt(struct router *router, const struct kv_request *request, struct kv_call *call,
                 const struct router_adoption *adoption, struct kv_call **ret_shard_call);

/* --- leases and open files: one session for the caller --- */

/* Registers a recall from a shard, or one generated by the owner if `shard` is NULL. Returns the sequence number for
 * router_recalled. */
uint64_t router_recall(struct router *router, struct router_shard *shard, const struct kv_recall *recall);
/* Acknowledges all recalls up to this sequence number, each at its shard. */
void router_recalled(struct router *router, uint64_t ticket);
/* Registers a shard's in-use query. Returns the sequence number for the KV_OP_KEEP request, which the router forwards
 * to the querying shards. */
uint64_t router_inuse_query(struct router_shard *shard, const struct kv_inuse_query *gone);
/* Reports that the shard's server has restarted or failed over, which has ended its holds. */
void router_shard_restarted(struct router_shard *shard);
/* Reports that the shard's leases have expired. */
void router_shard_expired(struct router_shard *shard);
/* Likewise, but only the cache lease has ended, so the session is alive. */
void router_shard_suspended(struct router_shard *shard);
/* Reports a reply to a write that arrived after its call had timed out or was cancelled. */
void router_late_reply(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply);
/* Filters the caller's held inodes in place, keeping those that it may reclaim at this shard. Returns their number. */
size_t router_filter_reclaim(const struct router_shard *shard, struct kv_ref *refs, size_t count);
/* Sends a notification to the shard of its inode. */
void router_notify(struct router *router, const struct kv_request *request);

#endif
