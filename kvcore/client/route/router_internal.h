/* Internal interface of the router.
 *
 *    router.c         lifecycle, shards and the slot map
 *    route.c          one request from submit to reply, including redirects
 *    route_select.c   shard selection
 *    route_keys.c     multi-key requests
 *    route_locate.c   the search for an inode that is not at the expected shard
 *    route_dir.c      the attributes of divided directories: the root, and spread directories on several shards
 *    route_listing.c  their listings
 *    route_keyless.c  requests that any shard can execute
 *    route_partial.c  results and timeouts for a mount while a shard is unresponsive
 *    route_statfs.c   statfs, for the shards that hold an inode
 *    route_all.c      other requests for all shards
 *    route_resp*.c    Redis commands that need several shards
 *
 * A struct route is a routed request, with its own copy of the request. It is either sent to one shard at a time, or is
 * the parent of other routes, its subrequests.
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
    uint64_t invalidations; /* router->invalidations when the route or its subrequests were sent */
    uint64_t parts_cached;  /* router->parts_cached when the route was sent */
    int64_t due_ms;         /* BLOCKED: earliest retry; PARENT: when to call on_subrequest, or 0 */
    int64_t deadline_ms;    /* 0 if none */
    unsigned redirects, symlinks, read_backs;
    int cancel_code;        /* error that the route was cancelled with, or 0 */
    bool withdrawn;         /* the caller has withdrawn the request */
    bool is_rerouting;      /* the router has cancelled the attempt in order to retry at another shard */
    bool is_uncertain;      /* with is_rerouting: the request is a write that the shard may have received */
    bool rechecked;         /* route_recheck has read the map again */
    bool has_pinged;        /* a write to a divided directory has found all copies reachable */
    bool is_final;          /* READY: the router generated the reply, which bypasses handle_reply */
    uint32_t overdue_shard; /* shard whose root_wait_ms timeout cancelled the route, or 0 */
    bool split_each_key;    /* each key needs its own subrequest */
    bool has_crossslot;     /* a shard has rejected the request with KV_CROSSSLOT */
    bool suits_any_shard;   /* see route_keyless.c */
    bool continued;         /* in a listing: a later subrequest fetches this shard's next page */
    struct order_queue_set queues;
    /* Fields of a parent. */
    route_on_subrequest *on_subrequest;
    struct route_list subrequests;
    size_t outstanding;              /* number of subrequests without a reply */
    uint64_t dir_id;                 /* the divided directory that the subrequests are about, or 0 */
    struct router_shard *written_at; /* the home of that directory that has applied this write, or NULL */
    struct {
        bool target;      /* the search is for the request's target, not its first inode */
        unsigned round;   /* starts at 1 */
        unsigned retries; /* searches that found the inodes at the expected shards */
        uint64_t versions_hash;
    } locate;
    struct {
        uint16_t command;  /* an enum resp_id */
        uint16_t attempts; /* of a rename */
        uint64_t total;    /* the sum of the pages' integers or array lengths */
    } resp;
    uint32_t *positions;      /* in a multi-key subrequest: the index of each key in the parent */
    uint64_t generation;      /* in a request for the map: router->fetch.generation */
    struct reply_copy result; /* READY, DONE: the reply; otherwise only the message of the last redirect */
    struct buf rewritten; /* a symlink's target key, the name that a listing continues after, or see route_resp*.c */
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
    bool down;              /* as last reported by the owner */
    bool unresponsive;      /* a request timed out, and a probe is outstanding (route_partial.c) */
    bool fetching;          /* a request for the map is outstanding */
    uint32_t connects;      /* number of connections so far */
    int64_t keyless_due_ms; /* when route_keyless.c checks the routes up to keyless_sequence; 0 for never */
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

/* --- router.c --- */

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

/* Creates the shard's backend if it has none. */
int router_open(struct router_shard *shard);
/* Picks a shard for a request that any shard can serve: `first` if it is responsive, otherwise another. Requires a
 * map. */
struct router_shard *router_any_shard(const struct router *router, struct router_shard *first);
/* Returns whether the map must be read. */
bool router_map_is_stale(const struct router *router);
/* Records that the shard has a map of this version, or possibly a newer map if `version` is 0, and schedules a read. */
void router_hint_map(struct router_shard *shard, uint64_t version);

/* --- route.c --- */

/* Creates a route with a copy of the request. `parent` may be NULL. Returns NULL if memory runs out. */
struct route *route_new(struct router *router, struct route *parent, const struct kv_request *request);
/* Sends one of the router's own requests to a shard, without a deadline. on_done may be NULL. Returns NULL if memory
 * runs out or the router is stopped. */
struct route *route_send_internal(struct router_shard *shard, const struct kv_request *request,
                                  void (*on_done)(struct route *route, const struct kv_reply *reply), int64_t due_ms);
/* Attaches the caller's call to a new route, and admits the route. `pinned` may be NULL. */
void route_start(struct route *route, struct kv_call *call, struct router_shard *pinned);
/* See router_adopt. */
struct kv_call *route_adopt(struct route *route, struct kv_call *call, const struct router_adoption *adoption);
/* Sends, splits or blocks a route in the state NEW. */
void route_admit(struct route *route);
/* Delivers the route's final reply. Must not be called inside route_admit. */
void route_finish(struct route *route, const struct kv_reply *reply);
/* Finishes the route with an error in the next tick. Safe in any context. */
void route_fail(struct route *route, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));
/* Finishes the route with a copy of `reply` in the next tick. Safe in any context. */
void route_finish_soon(struct route *route, const struct kv_reply *reply);
/* Removes the route from its ordering queues, which may unblock other routes. */
void route_leave_queues(struct route *route);
/* Drops the route's subrequests, and readmits it at its original position in the order. */
void route_retry(struct route *route);
/* Like route_retry, after a redirect from `shard`: waits for a new map or a short backoff. */
void route_retry_later(struct route *route, struct router_shard *shard, const struct kv_reply *reply);
/* Like route_retry_later, after an error that an outdated map would explain. Sets `rechecked`. */
void route_recheck(struct route *route, const struct kv_reply *reply);
/* Gives a route that has made progress the full timeout again. */
void route_restart_deadline(struct route *route);
/* Cancels the route with `code`, like backend_cancel. */
void route_cancel(struct route *route, int code);
void route_withdraw(struct route *route);
/* Returns whether a SENT route can safely be sent to another shard: it is not a write, or was never transmitted. */
bool route_can_reroute(const struct route *route);
/* Cancels the attempt of a SENT route if its destination has changed and rerouting is safe, or always with `force`. */
void route_reroute(struct route *route, bool force);
/* Processes deadlines, ready replies, parent timers and blocked routes. */
void routes_tick(struct router *router);
/* Moves all routes to the ordering queues of a map whose spread directories have changed. */
void routes_requeue(struct router *router);
/* Finishes all routes immediately, without calling their backends. */
void routes_close(struct router *router);

/* Adds a subrequest, pinned to `shard` unless that is NULL. If memory runs out, fails the parent and returns false. */
bool route_add_subrequest(struct route *parent, const struct kv_request *request, struct router_shard *shard);
void route_drop_subrequests(struct route *parent);
/* Admits the subrequests that were added. For `due_ms`, see route_on_subrequest. */
void route_await_subrequests(struct route *parent, route_on_subrequest *on_subrequest, int64_t due_ms);
/* Returns the reply of the first failed subrequest, or NULL if none has failed. */
const struct kv_reply *route_subrequest_error(const struct route *parent);

/* --- route_select.c --- */

/* Returns the current destination of a single-shard route. Requires a map. */
struct router_shard *route_destination(const struct route *route);
/* Returns the shard at which the inode is expected. Requires a map. */
struct router_shard *route_shard_of(const struct router *router, const struct kv_ref *ref);
/* Records that the inode `id` is at this shard. */
void route_record_location(const struct router_shard *shard, uint64_t id);

/* route_admit calls the *_begin functions below. Each returns true if it has taken over the route. */

/* --- route_keys.c --- */

bool keys_begin(struct route *route);
/* Returns whether the keys belong to several shards. */
bool keys_are_spread(const struct route *route);
/* Fails a cross-shard mset with KV_CROSSSLOT. */
void keys_reject(struct route *route);

/* --- route_locate.c --- */

/* Starts the search after an attempt has failed with -ESTALE. Must not be called inside route_admit. */
void locate_start(struct route *route);

/* --- route_dir.c --- */

bool route_dir_begin(struct route *route);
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
/* Caches the parts in a shard's reply, and replaces those among its post-op attributes with the merged ones. */
void route_dir_record_reply(struct router_shard *shard, const struct route *route, const struct kv_reply *reply);
/* Mark the shard's cached part of one directory, or of all, as stale. */
void route_dir_invalidate(struct router_shard *shard, const struct merged_dir *dir);
void route_dir_invalidate_all(struct router_shard *shard);
/* Like route_add_subrequest, but refers to parent->dir_id by id unless the shard is its home. */
bool route_dir_add_subrequest(struct route *parent, const struct kv_request *request, struct router_shard *shard);
/* Call this from on_subrequest. Returns true once all subrequests have succeeded. After an error, finishes or retries
 * the parent. */
bool route_dir_all_succeeded(struct route *parent, struct route *sub);

/* --- route_listing.c --- */

void route_listing_begin(struct route *route, const struct merged_dir *dir);

/* --- route_keyless.c --- */

/* Call this before a route without a list of keys is sent to a shard. */
void keyless_on_send(struct route *route, struct router_shard *shard);
void keyless_tick(struct router *router);

/* --- route_partial.c --- */

/* Marks the shard as unresponsive until it replies to a probe. */
void partial_mark_unresponsive(struct router_shard *shard);
/* Returns the number of a shard that the route needs and that has exceeded root_wait_ms, or 0. `shard` is the route's
 * destination. */
uint32_t partial_overdue_shard(const struct route *route, const struct router_shard *shard);
/* Cancels the routes that need an overdue shard. */
void partial_tick(struct router *router);
typedef bool partial_filter(const struct route *parent, const struct router_shard *shard);
/* For parents that accept partial results: adds a subrequest for each responsive shard that `wanted` selects, or for
 * all selected shards if none is responsive. Returns false if the parent has failed. */
bool partial_add_subrequests(struct route *parent, const struct kv_request *request, partial_filter *wanted);
/* Call this from such a parent's on_subrequest. Returns true if the parent should finish with the replies so far.
 * `has_some` means that a result exists even without any reply. */
bool partial_is_complete(struct route *parent, const struct route *sub, bool has_some);

/* --- route_all.c --- */

bool all_begin(struct route *route);

/* --- route_resp.c --- */

/* Splits or rejects a `resp` with keys on several shards. Like keys_begin, this precedes the check of the order. */
bool route_resp_split_begin(struct route *route);
/* Takes over a rename between shards, and commands about all keys. */
bool route_resp_begin(struct route *route);
/* Finish the route in the next tick: with a copy of this Redis reply, or with the error `rc` if that is negative.
 * route_resp_finish_merged closes the buffer. */
void route_resp_finish(struct route *route, struct bytes encoded);
void route_resp_finish_merged(struct route *route, int rc, struct buf *merged);

/* --- route_resp_rename.c, route_resp_keyspace.c: both require route->resp.command --- */

void route_resp_rename(struct route *route);
void route_resp_keyspace(struct route *route);

/* --- route_statfs.c --- */

void statfs_begin(struct route *route);
/* Requests the shard's statfs in a later tick, and caches the reply. */
void statfs_prefetch(struct router_shard *shard);

#endif
