/* What the files of the router share.
 *
 *   router.c       life, the shards, the map
 *   route.c        one request from submit to reply, and what follows from a shard's answer
 *   route_select.c    where it goes
 *   route_keys.c   requests with several keys
 *   route_locate.c   ids that are not where they were expected
 *   route_root.c   the root's attributes and its listing
 *   route_all.c    other requests for all shards
 *
 * A route is a copy of a request. It is sent to one shard at a time, or it is the parent of other routes, its parts.
 *
 *                +-------------- a stamped error ---------------+
 *                v                                              |
 *   NEW --> route_admit --+--> SENT ----(READY)-----------------+--> route_finish --> freed; a part: DONE
 *                ^        +--> PARENT --- on_part --------------+
 *                +------- HELD <--+
 *
 * route_admit calls no callback and ends no route, so it may run inside submit. What is known there already waits as
 * READY for the next tick.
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
    ROUTE_NEW,    /* in no queue */
    ROUTE_HELD,   /* waits for the map, for its time, or for earlier routes of its lanes */
    ROUTE_SENT,   /* a backend has it */
    ROUTE_READY,  /* has an answer, which the next tick looks at */
    ROUTE_PARENT, /* waits for its parts */
    ROUTE_DONE,   /* a part with its final answer */
};

TAILQ_HEAD(route_list, route);

/* `part` has its answer; NULL: the parent's due_ms has come. */
typedef void route_on_part(struct route *parent, struct route *part);

struct route {
    struct kv_call leg; /* first: what a shard's backend hands back */
    struct router *router;
    struct kv_request request;
    uint64_t sequence; /* the order of submission; a part has its parent's */
    enum route_state state;
    /* Who gets the answer: one of these, or nobody. */
    struct kv_call *call;
    struct route *parent;
    void (*on_done)(struct route *route, const struct kv_reply *reply);
    /* Where and when it goes. */
    struct router_shard *pinned; /* this shard and no other; NULL: the request decides */
    struct router_shard *at;     /* of the last attempt; NULL: the watcher, or the answer is the router's own */
    uint32_t target_at;          /* where the last attempt took its target to be */
    uint32_t ups;                /* at->ups then, if there was no connection; else UINT32_MAX */
    uint64_t breaks;             /* router->breaks then, or when the parts were made */
    int64_t due_ms;              /* HELD: not before this; PARENT: when to call on_part, 0: never */
    int64_t deadline_ms;         /* 0: none */
    unsigned redirects, detours;
    int ending;          /* not 0: the route was cancelled with this code */
    bool withdrawn;      /* the caller wants it not to be carried out */
    bool taken_back;     /* the router has cancelled the attempt, to make another */
    bool is_uncertain;   /* with taken_back: it is a change, and the shard may have got it */
    bool rechecked;      /* the map was read again after a refused connection */
    bool is_final;       /* READY: the answer is the router's own, and is not to be judged */
    uint32_t waited_for; /* not 0: the route is ended since this shard is overdue (root_wait_ms) */
    bool singly;         /* each key needs a request of its own */
    bool continued;      /* of a listing: a later part has the same shard's next page */
    struct lane_set lanes;
    /* Of a parent. */
    route_on_part *on_part;
    struct route_list parts;
    size_t open; /* parts without an answer */
    struct {
        bool target;    /* the target's id is sought, not the node's */
        unsigned round; /* from 1 */
        unsigned vain;  /* searches that found everything where it had been expected */
        uint64_t stamps;
    } seek;
    uint32_t *positions;      /* of a part with some of its parent's keys: their indexes there */
    uint64_t generation;      /* of a request for the map: router->fetch.generation */
    struct reply_copy answer; /* READY, DONE; else only the text of the last redirect */
    struct buf changed;       /* bytes that the request got later: a detour's key, the name to list on from */
    size_t bytes;
    TAILQ_ENTRY(route) queue;   /* in the router's `held`, `ready` or `timed`, or in its shard's `legs` */
    TAILQ_ENTRY(route) sibling; /* in its parent's `parts`, or in the router's `routes` */
    TAILQ_ENTRY(route) by_deadline;
};

struct router_shard {
    struct router *router;
    uint32_t number;
    struct backend *backend; /* NULL: not open */
    uint32_t slots;          /* how many it owns */
    bool in_map;
    bool down;           /* as last reported */
    bool silent;         /* it has left a question about the root without an answer, and has one more (route_root.c) */
    bool fetching;       /* it has been asked for the map */
    uint32_t ups;        /* connections so far */
    int64_t lively_ms;   /* if it is down or silent: since when */
    int64_t given_up_ms; /* if it is removed and down: when its changes end as uncertain; else 0 */
    struct route_list legs;
    size_t leg_count;
    struct kv_attr root;       /* its part of the root, as last told; id 0: none. `leased`: still true */
    uint64_t root_broken_at;   /* router->breaks when the lease on that part last ended */
    struct reply_copy figures; /* its last answer to statfs */
    uint64_t answered;         /* inside session_mux.c: the number that the shard is about to be answered */
    TAILQ_ENTRY(router_shard) list;
};

struct router {
    struct backend backend; /* first, so that a pointer to it is one to the router */
    const struct router_ops *ops;
    void *user;
    struct router_options options;
    uint64_t root; /* see subtree_root.h */
    struct slot_map *map;
    TAILQ_HEAD(, router_shard) shards; /* all that there have been */
    struct router_shard **by_number;
    uint32_t number_count;
    struct router_shard *origin; /* the attached one: it was the whole store before the router began */
    struct backend *watcher;
    bool eager;   /* connects to all shards */
    int stopped;  /* the error that ends all requests; 0: none */
    bool closing; /* the backends are gone */
    int64_t wake_ms;
    /* Routes. */
    struct route_list routes; /* all that are no part */
    struct route_list held;   /* by sequence */
    struct route_list ready, timed, deadlines;
    uint64_t sequence, tick_sequence; /* of the last route; of the last one before this tick */
    size_t call_count, held_bytes;
    struct lane *lanes;
    struct places places; /* ids that are not at the owner of their slot of birth */
    struct kv_reply refusal;
    /* Reading the map. */
    struct {
        uint64_t version;          /* this one exists */
        bool owed;                 /* it is to be read whatever its version */
        uint64_t generation;       /* counts the times that this was asked for */
        struct router_shard *hint; /* who has the newer one */
        unsigned tries;
        uint32_t turn; /* index of the shard to ask next */
        int64_t due_ms;
    } fetch;
    /* Leases. */
    uint64_t breaks; /* recalls and lapses so far */
    struct {
        int64_t newest_ns, added_ns;
        uint64_t sum;
    } mtime; /* of the root, as last merged */
    struct relay relay;
};

/* --- router.c --- */

static inline int64_t router_now_ms(const struct router *router) { return router->ops->now_ms(router->user); }
static inline bool router_in_cluster(const struct router *router) { return router->map && router->map->cluster; }
static inline bool shard_is_lively(const struct router_shard *shard) { return !shard->down && !shard->silent; }

/* A tick is needed by then. */
void router_wake_by(struct router *router, int64_t at_ms);
static inline void router_wake_soon(struct router *router) { router_wake_by(router, 0); }

/* NULL: there has been no such shard. Each shard of the map is found. */
static inline struct router_shard *router_shard(const struct router *router, uint32_t number)
{
    return number < router->number_count ? router->by_number[number] : NULL;
}

/* Makes the shard's backend if it has none. */
int router_open(struct router_shard *shard);
/* For requests that any shard can answer: `first` if it answers, else one that does. Needs a map. */
struct router_shard *router_any_shard(const struct router *router, struct router_shard *first);
/* Is the map to be read? */
bool router_is_behind(const struct router *router);
/* This shard has a map of that version; 0: perhaps a newer one. */
void router_heard_of(struct router_shard *shard, uint64_t version);

/* --- route.c --- */

/* A route with a copy of the request; `parent` may be NULL. NULL: out of memory. */
struct route *route_new(struct router *router, struct route *parent, const struct kv_request *request);
/* Sends a request of the router's own to a shard, without a deadline. on_done may be NULL. NULL: out of memory. */
struct route *route_errand(struct router_shard *shard, const struct kv_request *request,
                           void (*on_done)(struct route *route, const struct kv_reply *reply), int64_t due_ms);
/* Gives a new route its caller, and admits it. `pinned` may be NULL. */
void route_start(struct route *route, struct kv_call *call, struct router_shard *pinned);
/* See router_adopt. */
struct kv_call *route_adopt(struct route *route, struct kv_call *call, const struct router_adoption *adoption);
/* Decides what becomes of a NEW route. */
void route_admit(struct route *route);
/* Gives a route its final answer. Not inside route_admit. */
void route_finish(struct route *route, const struct kv_reply *reply);
/* The same with an error, in the next tick; anywhere. */
void route_fail(struct route *route, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));
/* The same with a copy of any reply. */
void route_finish_soon(struct route *route, const struct kv_reply *reply);
/* Drops the route's parts, and admits it again in its old place of the order. */
void route_again(struct route *route);
/* The same after a stamped error of `shard`, when the map has been read or a moment has passed. */
void route_again_later(struct route *route, struct router_shard *shard, const struct kv_reply *reply);
/* Ends the route with `code`, as backend_cancel does. */
void route_end(struct route *route, int code);
void route_withdraw(struct route *route);
/* Is it safe to send a SENT route to another shard? It is no change, or its shard has not got it. */
bool route_may_go_elsewhere(const struct route *route);
/* Takes a SENT route back from its shard, if it belongs elsewhere by now and that is safe, or else with `anyway`. */
void route_take_back(struct route *route, bool anyway);
/* The routes' share of a tick. */
void routes_tick(struct router *router);
/* Ends all routes now, without a word to their backends. */
void routes_close(struct router *router);

/* Adds a part for one shard. False: out of memory, and the parent has failed. */
bool route_add_part(struct route *parent, const struct kv_request *request, struct router_shard *shard);
void route_drop_parts(struct route *parent);
/* Admits the parts that were added. `due_ms`: see route_on_part. */
void route_await_parts(struct route *parent, route_on_part *on_part, int64_t due_ms);
/* The error of the first part that has one. NULL: none has. */
const struct kv_reply *route_parts_error(const struct route *parent);

/* --- route_select.c --- */

/* Where a route that is not spread over shards goes now. Needs a map. */
struct router_shard *route_destination(const struct route *route);
/* The shard at which the node is expected. Needs a map. */
struct router_shard *route_shard_of(const struct router *router, const struct kv_ref *ref);
/* A shard has the node with this id. */
void route_learn(const struct router_shard *shard, uint64_t id);

/* Each of the *_begin is called by route_admit. True: it has taken care of the route. */

/* --- route_keys.c --- */

bool keys_begin(struct route *route);
/* Do the keys belong to several shards? */
bool keys_are_spread(const struct route *route);
/* Fails an mset across shards. */
void keys_refuse(struct route *route);

/* --- route_locate.c --- */

/* The last attempt was answered with -ESTALE. Not inside route_admit. */
void seek_start(struct route *route);

/* --- route_root.c --- */

bool root_begin(struct route *route);
/* Notes what a shard's answer says of the root, and puts the whole root into its `touched`. */
void root_learn(struct router_shard *shard, const struct route *route, const struct kv_reply *reply);
/* The shard has stopped to answer, perhaps: it counts as silent until it has. */
void root_mark_silent(struct router_shard *shard);
/* The number of a shard that the route has waited for too long, if it goes to `shard` (root_wait_ms); else 0. */
uint32_t root_overdue_shard(const struct route *route, const struct router_shard *shard);
/* Ends the routes of which that is so. */
void root_tick(struct router *router);
/* What the shard has told of the root may be out of date. */
void root_forget(struct router_shard *shard);
/* For parents that can do without silent shards. Adds a part for each shard that `wanted` names and that answers, or
 * for each if none does. False: the parent has failed. */
bool lenient_add_parts(struct route *parent, const struct kv_request *request,
                       bool (*wanted)(const struct router_shard *shard));
/* To be called by their on_part. True: go on with what the parts have brought. `has_some`: there is something to show
 * even if they bring nothing. */
bool lenient_is_over(struct route *parent, const struct route *part, bool has_some);

/* --- route_all.c --- */

bool all_begin(struct route *route);
/* Asks for the shard's `figures`, in a later tick. */
void all_ask_figures(struct router_shard *shard);

#endif
