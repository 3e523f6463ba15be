/* Internal interface of the router. Calls go down this list, and back up only through a struct route_kind.
 *
 *    entry points   router.c, router_map.c
 *    kinds          the requests that need several shards; route_kinds.c lists them
 *    attempts       route_send.c, route_reply.c, route_keyless.c, session_mux.c; a reply may cause further requests
 *    routes         route_overdue.c, route_retry.c, route.c
 *    tables         route_select.c, router_shards.c, route_dir.c
 *
 * A struct route is a routed request, with its own copy of the request. It is either sent to one shard at a time, or is
 * the parent of other routes, its subrequests, which its kind creates.
 *
 *                 +------------------ redirect ------------------+
 *                 v                                              |
 *    NEW --> route_admit --+--> SENT ----(READY)-----------------+--> route_finish --> freed; a subrequest: DONE
 *                 ^        +--> PARENT --- on_subrequest --------+
 *                 +---- BLOCKED <--+
 *
 * route_admit calls no callback and finishes no route, so it is safe inside submit. A result that is available at that
 * point waits in the state READY for the next tick.
 */
#ifndef KV_CLIENT_ROUTE_ROUTER_INTERNAL_H
#define KV_CLIENT_ROUTE_ROUTER_INTERNAL_H

#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/client/route/id_shard_map.h"
#include "kvcore/client/route/order_queue.h"
#include "kvcore/client/route/route_request.h"
#include "kvcore/client/route/router.h"
#include "kvcore/client/route/session_mux.h"
#include "kvcore/rpc/reply_copy.h"

#include <sys/queue.h>

enum route_state {
    ROUTE_NEW,     /* in no list */
    ROUTE_BLOCKED, /* waiting for the map, for due_ms, or for earlier routes in its ordering queues */
    ROUTE_SENT,    /* submitted to a backend */
    ROUTE_READY,   /* has a reply, which the next tick processes */
    ROUTE_PARENT,  /* waiting for its subrequests */
    ROUTE_DONE,    /* a subrequest with its final reply */
};

TAILQ_HEAD(route_list, route);

/* Called when `sub` has its reply, or with NULL when the parent's due_ms is reached. */
typedef void route_on_subrequest(struct route *parent, struct route *sub);

/* One way to route a request other than to a single shard. A route may change its kind between attempts. */
struct route_kind {
    bool (*applies)(const struct route *route); /* NULL for always; requires a map */
    /* Finishes the route soon, or awaits subrequests. Runs inside route_admit, and again for each retry. */
    void (*start)(struct route *route);
    route_on_subrequest *on_subrequest;
    void (*free)(struct route *route); /* frees what route->kind_state owns; may be NULL */
    size_t state_bytes;                /* size of route->kind_state, which starts zeroed and outlasts retries */
};

struct route_kind_table {
    struct {
        const struct route_kind *splitter;   /* is tried before the route waits in its ordering queues */
        const struct route_kind *ordered[2]; /* are tried when the queues allow the route to be sent */
    } of_op[KV_OP_COUNT];
    const struct route_kind *locate; /* is started by a reply: the inode is not at the expected shard */
};

struct route {
    struct kv_call shard_call; /* the call at a shard's backend; must be first */
    struct router *router;
    struct kv_request request;
    uint64_t sequence; /* order of submission; a subrequest inherits its parent's */
    enum route_state state;
    /* Recipient of the reply; at most one is set. */
    struct kv_call *call;
    struct route *parent;
    void (*on_done)(struct route *route, const struct kv_reply *reply);
    /* Destination and timing. */
    struct router_shard *pinned; /* the only allowed shard; NULL to route by the request */
    /* shard of the last attempt; NULL for the watch backend or a reply from the router */
    struct router_shard *shard;
    uint32_t target_shard;  /* shard at which the last attempt expected the request's target */
    uint32_t connects;      /* shard->connects at submit if it was disconnected; otherwise UINT32_MAX */
    uint64_t invalidations; /* router->invalidations when the route was sent */
    uint64_t parts_cached;  /* router->parts_cached when the route was sent */
    int64_t due_ms;         /* BLOCKED: earliest retry; PARENT: when to call on_subrequest, or 0 */
    int64_t deadline_ms;    /* 0 if none */
    unsigned redirects, symlinks;
    int cancel_code;        /* error that the route was cancelled with, or 0 */
    bool withdrawn;         /* the caller has withdrawn the request */
    bool is_rerouting;      /* the router has cancelled the attempt in order to retry at another shard */
    bool is_uncertain;      /* with is_rerouting: the request is a write that the shard may have received */
    bool rechecked;         /* route_recheck has read the map again */
    bool is_partly_applied; /* some shards have applied the write, which an error must mention */
    bool is_final;          /* READY: the router generated the reply, which bypasses route_handle_reply */
    uint32_t overdue_shard; /* shard whose root_wait_ms timeout cancelled the route, or 0 */
    bool split_each_key;    /* each key needs its own subrequest */
    bool has_crossslot;     /* a shard has rejected the request with KV_CROSSSLOT */
    bool suits_any_shard;   /* see route_keyless.c */
    struct order_queue_set queues;
    /* Fields of a parent. */
    const struct route_kind *kind; /* the last one that was started, or NULL */
    void *kind_state;
    struct route_list subrequests;
    uint32_t outstanding, failures; /* numbers of subrequests without a reply, and with an error */
    /* Storage and lists. */
    struct reply_copy result;  /* READY, DONE: the reply; otherwise only the message of the last redirect */
    struct buf symlink_target; /* the key in `request` after a symlink has redirected it */
    size_t bytes;
    TAILQ_ENTRY(route) by_state; /* in the router's `blocked`, `ready` or `timed`, or in its shard's `in_flight` */
    TAILQ_ENTRY(route) sibling;  /* in its parent's `subrequests`, or in the router's `routes` */
    TAILQ_ENTRY(route) by_deadline;
};

/* One shard's share of the root or of a spread directory. */
struct dir_part {
    uint32_t slots;          /* number of slots of the directory's range that the shard owns */
    bool is_merged;          /* the shard has such slots or is the home, so listings and attributes include it */
    bool has_copy;           /* also true if the shard only owns slots of a nested spread directory */
    struct kv_attr attr;     /* the shard's last attributes; id 0 if none, current if `leased` */
    uint64_t invalidated_at; /* router->invalidations when the lease on `attr` last ended */
    uint64_t cached_at;      /* router->parts_cached when `attr` was stored */
};

/* The root or a spread directory. */
struct merged_dir {
    uint32_t index;                 /* in router->dirs and in each shard's `parts`; 0 for the root */
    bool is_divided;                /* it is the root, or several shards have a copy */
    const struct spread_dir *entry; /* borrowed from the map */
    struct router_shard *home;      /* the owner of the slot of its name */
    struct {
        int64_t newest_ns, added_ns;
        uint64_t sum;
    } mtime; /* at the last merge */
};

struct router_shard {
    struct router *router;
    uint32_t number;
    struct backend *backend; /* NULL if not open */
    uint32_t slots;          /* number of slots that the shard owns */
    bool in_map;
    bool down;                 /* as last reported by the owner */
    bool unresponsive;         /* a request timed out, and a probe is outstanding */
    bool fetching;             /* a request for the map is outstanding */
    uint64_t fetch_generation; /* router->fetch.generation when that request was sent */
    uint32_t connects;         /* number of connections so far */
    int64_t keyless_due_ms;    /* when route_keyless.c checks the routes up to keyless_sequence; 0 for never */
    uint64_t keyless_sequence;
    int64_t down_since_ms; /* since when the shard has been down or unresponsive */
    int64_t abandon_ms;    /* if removed and down: when its writes fail with KV_UNCERTAIN; otherwise 0 */
    struct route_list in_flight;
    size_t in_flight_count;
    struct dir_part *parts; /* indexed like router->dirs */
    uint32_t part_capacity;
    struct reply_copy statfs; /* the last reply to statfs */
    uint64_t ack_number;      /* scratch for session_mux.c: the number about to be acknowledged */
    TAILQ_ENTRY(router_shard) list;
};

struct router {
    struct backend backend; /* must be first: the backend pointer is cast to the router */
    const struct router_ops *ops;
    void *user;
    struct router_options options;
    uint64_t root; /* see subtree_root.h */
    struct slot_map *map;
    TAILQ_HEAD(, router_shard) shards; /* all shards, including removed ones */
    struct router_shard **by_number;
    uint32_t number_count;
    struct router_shard *origin; /* the attached shard, which was the whole store before the router existed */
    struct backend *watch_backend;
    bool connects_all; /* connect to all shards, not on demand */
    int stopped;       /* error that fails all requests, or 0 */
    bool closing;      /* the backends are closed */
    int64_t wake_ms;
    /* Routes. */
    const struct route_kind_table *kinds;
    struct route_list routes;  /* all routes except subrequests */
    struct route_list blocked; /* sorted by sequence */
    struct route_list ready, timed, deadlines;
    uint64_t sequence, tick_sequence; /* sequence of the newest route, now and at the start of this tick */
    size_t call_count, request_bytes;
    struct order_queue *queues;
    struct id_shard_map locations; /* cache of the ids that are not at the owner of their origin slot */
    struct kv_reply error_reply;
    struct merged_dir dirs[1 + SPREAD_DIRS_MAX]; /* the root, then the map's spread directories in their order */
    uint32_t dir_count;
    uint64_t spreads_version; /* the version of the last map that changed the spread directories */
    /* Reading the map. */
    struct {
        uint64_t version;          /* newest version known to exist */
        bool is_forced;            /* read the map regardless of its version */
        uint64_t generation;       /* number of forced reads requested */
        struct router_shard *hint; /* a shard that has the newer map */
        unsigned tries;
        uint32_t turn; /* index of the next shard to query */
        int64_t due_ms;
    } fetch;
    /* Leases. */
    uint64_t invalidations; /* number of recalls and lease expirations so far */
    uint64_t parts_cached;  /* number of times that a dir_part has got attributes */
    struct session_mux sessions;
};

/* --- router_shards.c --- */

static inline int64_t router_now_ms(const struct router *router) { return router->ops->now_ms(router->user); }
static inline bool router_in_cluster(const struct router *router) { return router->map && router->map->cluster; }
static inline const struct spread_table *router_spreads(const struct router *router)
{
    static const struct spread_table none;
    return router->map ? &router->map->spreads : &none;
}
static inline bool shard_is_responsive(const struct router_shard *shard)
{
    return !shard->down && !shard->unresponsive;
}

/* Schedules a tick no later than `at_ms`. */
void router_wake_by(struct router *router, int64_t at_ms);
static inline void router_wake_soon(struct router *router) { router_wake_by(router, 0); }

/* Returns the shard, or NULL if the number has never been used. Never NULL for a shard of the map. */
static inline struct router_shard *router_shard(const struct router *router, uint32_t number)
{
    return number < router->number_count ? router->by_number[number] : NULL;
}

static inline bool is_shard_number(uint32_t number) { return number != ROUTER_NO_SHARD && number <= SHARD_NUMBER_MAX; }

/* Returns whether the map must be read. */
static inline bool router_map_is_stale(const struct router *router)
{
    return !router->map ||
           (router->map->cluster && (router->fetch.is_forced || router->fetch.version > router->map->version));
}

/* Return NULL or false if memory runs out. */
struct router_shard *router_find_or_add_shard(struct router *router, uint32_t number);
bool router_set_number(struct router_shard *shard, uint32_t number);
/* Create the backend of one shard, or of all in the map, unless it exists. */
int router_open(struct router_shard *shard);
void router_open_all(struct router *router);
/* Resets the backoff between reads of the map. */
void router_fetch_soon(struct router *router);
/* Records that the shard has a map of this version, or possibly a newer map if `version` is 0, and schedules a read. */
void router_hint_map(struct router_shard *shard, uint64_t version);

/* --- route_dir.c --- */

/* Return the directory if it is divided, and otherwise NULL. The result is valid until the map changes.
 * route_dir_by_ref requires a map. */
struct merged_dir *route_dir_by_id(struct router *router, uint64_t id);
struct merged_dir *route_dir_by_ref(struct router *router, const struct kv_ref *ref);
/* Returns the directory for an entry of the map, whether or not it is divided. Returns NULL if `entry` is NULL. */
struct merged_dir *route_dir_of_entry(struct router *router, const struct spread_dir *entry);

static inline struct dir_part *dir_part_at(const struct merged_dir *dir, const struct router_shard *shard)
{
    return &shard->parts[dir->index];
}

/* Makes room for the shard's parts of `count` directories. Returns false if memory runs out. */
bool route_dir_reserve_parts(struct router_shard *shard, uint32_t count);
/* Derives the directories and their parts from a new map, for which all shards must have room. */
void route_dir_adopt_map(struct router *router, bool has_new_entries);
/* Merges the cached parts. Returns false if there are none. `is_partial` means that those without a lease may be
 * stale. */
bool route_dir_merge_parts(struct router *router, struct merged_dir *dir, bool is_partial, struct kv_attr *ret_attr);
/* Caches the parts in a shard's reply, and replaces those among its post-op attributes with the merged ones. */
void route_dir_record_reply(struct router_shard *shard, const struct route *route, const struct kv_reply *reply);
/* Mark the shard's cached part of one directory, or of all, as stale. */
void route_dir_invalidate(struct router_shard *shard, const struct merged_dir *dir);
void route_dir_invalidate_all(struct router_shard *shard);

/* --- route_select.c --- */

/* Returns the current destination of a single-shard route. Requires a map, as do the next three. */
struct router_shard *route_destination(const struct route *route);
/* Returns the shard at which the inode is expected. */
struct router_shard *route_shard_of(const struct router *router, const struct kv_ref *ref);
/* Returns the number of the shard for one key of a multi-key request. */
uint32_t route_shard_of_key(const struct route *route, size_t index);
bool route_spans_shards(const struct route *route);
/* Records that the inode `id` is at this shard. */
void route_record_location(const struct router_shard *shard, uint64_t id);

/* --- route.c --- */

static inline void route_assign_queues(struct route *route)
{
    const struct slot_map *map = route->router->map;
    order_queue_assign(&route->queues, router_spreads(route->router), map && map->shard_count == 1, &route->request);
}

static inline void route_pin(struct route *route, struct router_shard *shard)
{
    route->pinned = shard;
    route->queues.count = 0;
}

/* Returns whether the backend has had no connection since the route was submitted to it. */
static inline bool route_is_unsent(const struct route *route)
{
    return route->shard && route->connects == route->shard->connects;
}

/* Creates a route with a copy of the request. `parent` may be NULL. Returns NULL if memory runs out. */
struct route *route_new(struct router *router, struct route *parent, const struct kv_request *request);
/* Starts the kind, with a new state unless the route had this kind last. */
void route_start_kind(struct route *route, const struct route_kind *kind);
/* Removes the route from the list that belongs to its state, and makes it NEW. */
void route_dequeue(struct route *route);
/* Removes the route from its ordering queues, which may unblock other routes. */
void route_leave_queues(struct route *route);
/* Does nothing if the route has a deadline or needs none. A `deadline_ms` of 0 gives it the full timeout. */
void route_start_deadline(struct route *route, int64_t deadline_ms);
void route_stop_deadline(struct route *route);
/* Delivers the route's final reply. Must not be called inside route_admit. */
void route_finish(struct route *route, const struct kv_reply *reply);
/* Stores a copy of a shard's reply for the next tick. */
void route_make_ready(struct route *route, const struct kv_reply *reply);
/* Finish the route in the next tick, with a copy of `reply` or with an error. Safe in any context. */
void route_finish_soon(struct route *route, const struct kv_reply *reply);
void route_fail(struct route *route, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));
void route_fail_as_cancelled(struct route *route);
/* Cancels the route with `code`, like backend_cancel. */
void route_cancel(struct route *route, int code);
void route_withdraw(struct route *route);
/* Adds a subrequest, pinned to `shard` unless that is NULL. If memory runs out, fails the parent and returns false. */
bool route_add_subrequest(struct route *parent, const struct kv_request *request, struct router_shard *shard);
void route_drop_subrequests(struct route *parent);
/* Returns the reply of the first failed subrequest, or NULL if none has failed. */
const struct kv_reply *route_subrequest_error(const struct route *parent);

/* --- route_retry.c --- */

/* Makes a route in the state NEW wait until a tick readmits it. */
void route_block(struct route *route);
/* Drops the route's subrequests, and readmits it at its original position in the order. */
void route_retry(struct route *route);
/* Like route_retry, after a redirect from `shard`: waits for a new map or a short backoff. */
void route_retry_later(struct route *route, struct router_shard *shard, const struct kv_reply *reply);
/* Like route_retry_later, after an error that an outdated map would explain. Sets `rechecked`. */
void route_recheck(struct route *route, const struct kv_reply *reply);
/* Returns whether a SENT route can safely be sent to another shard: it is not a write, or was never transmitted. */
bool route_can_reroute(const struct route *route);
/* Cancels the attempt of a SENT route if its destination has changed and rerouting is safe, or always with `force`. */
void route_reroute(struct route *route, bool force);
/* Moves all routes to the ordering queues of a map whose spread directories have changed. */
void routes_requeue(struct router *router);

/* --- route_overdue.c --- */

bool router_any_is_responsive(const struct router *router);
/* Returns the number of a shard that the route needs and that has exceeded root_wait_ms, or 0. `shard` is the route's
 * destination. */
uint32_t route_overdue_shard(const struct route *route, const struct router_shard *shard);
/* Cancels the routes that need an overdue shard. */
void route_overdue_tick(struct router *router);

/* --- route_send.c --- */

/* Sends, splits or blocks a route in the state NEW. */
void route_admit(struct route *route);
/* The rest of route_admit, for a route that its splitter leaves whole. */
void route_send_in_order(struct route *route);
/* Admits the subrequests that were added. For `due_ms`, see route_on_subrequest. */
void route_await_subrequests(struct route *parent, int64_t due_ms);
void route_mark_sent(struct route *route, struct router_shard *shard);
/* Fail a route whose pinned shard is not in the map, or that has an overdue_shard. */
void route_fail_as_removed(struct route *route);
void route_fail_as_overdue(struct route *route);
/* Sends one of the router's own requests to a shard, without a deadline. on_done may be NULL. Returns NULL if memory
 * runs out or the router is stopped. */
struct route *route_send_internal(struct router_shard *shard, const struct kv_request *request,
                                  void (*on_done)(struct route *route, const struct kv_reply *reply), int64_t due_ms);
/* Marks the shard as unresponsive until it replies to a probe. */
void route_probe_unresponsive(struct router_shard *shard);

/* --- route_reply.c --- */

/* Handles the reply to an attempt: finishes the route, or retries it. */
void route_handle_reply(struct route *route, const struct kv_reply *reply);
/* Fails a cross-shard mset with KV_CROSSSLOT. */
void route_reject_mset(struct route *route);

/* --- route_keyless.c --- */

/* Call this before a route without a list of keys is sent to a shard. */
void keyless_on_send(struct route *route, struct router_shard *shard);
void keyless_tick(struct router *router);

/* --- router_map.c --- */

/* Closes removed shards, and reads the map when that is due. */
void router_map_tick(struct router *router);

#endif
