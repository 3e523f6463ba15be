/* A node's role, and what follows from it for requests, for `hello` and for readiness. This module does no I/O. Other
 * files may read the fields, but change them only through the functions below.
 *
 *                 role_demote                       role_begin_loading
 *      primary ─────────────────> replica    loaded ──────────────────> loading
 *              <─────────────────                   <──────────────────
 *                 role_promote                       role_end_loading
 *
 * The two are independent: a replica loads again after a full sync. A standalone node is a primary without `members`.
 * The primary's lease is not part of the role, because it ends with time and not with a transition (store_may_log).
 */
#ifndef KV_STORE_STATE_ROLE_H
#define KV_STORE_STATE_ROLE_H

#include "kvcore/rpc/request.h"
#include "kvcore/topology/readiness.h"

enum { ROLE_ADDRESS_BYTES = 272 }; /* [HOST]:PORT and the terminating NUL */

struct role_shard {
    const char *members; /* space-separated HOST:PORT; NULL on a standalone node, and until a member has loaded */
    const char *address; /* this node's element of `members` */
    uint64_t id, epoch;  /* from the newest known membership */
};

/* A zeroed struct is a standalone node that serves. All texts are borrowed, and a reason is NULL unless it applies. */
struct role {
    bool is_loading;
    bool is_stopping;     /* the process is shutting down, so the node reports that it is not ready */
    bool is_replica;      /* only the primary's records change the data (kvcore/engine/engine_role.h) */
    bool has_uncommitted; /* the replica has writes that may never be committed, so clients may not read yet */
    bool is_forming;      /* the suspension also applies in a cluster, whose sentinels do not monitor this shard yet */
    bool hides_map;       /* this cluster node may be a clone, whose slot map would lead clients to the original */
    unsigned loaded_percent;
    const char *suspended_reason; /* why reads and writes fail: a shard regards this node as a member without a disk */
    const char *readonly_reason;  /* why clients' writes fail */
    const char *blocked_reason;   /* why the shard serves no clients and what to do, if that is known */
    enum error_cause blocked_cause;
    struct role_shard shard;
    int64_t misdirected_until_ms;     /* until then, a sentinel may still name this former primary to its clients */
    char primary[ROLE_ADDRESS_BYTES]; /* on a replica: HOST:PORT of the primary, or "" if unknown */
};

/* --- transitions --- */

static inline void role_begin_loading(struct role *role) { role->is_loading = true; }
static inline void role_set_progress(struct role *role, unsigned percent) { role->loaded_percent = percent; }
static inline void role_end_loading(struct role *role) { role->is_loading = false; }
static inline void role_stop(struct role *role) { role->is_stopping = true; }
static inline void role_set_uncommitted(struct role *role, bool has_any) { role->has_uncommitted = has_any; }
static inline void role_hide_map(struct role *role, bool hides) { role->hides_map = hides; }
static inline void role_set_forming(struct role *role, bool is_forming) { role->is_forming = is_forming; }
static inline void role_set_suspended(struct role *role, const char *reason) { role->suspended_reason = reason; }
static inline void role_set_readonly(struct role *role, const char *reason) { role->readonly_reason = reason; }
static inline void role_set_shard(struct role *role, struct role_shard shard) { role->shard = shard; }
static inline void role_expect_misdirected(struct role *role, int64_t end_ms) { role->misdirected_until_ms = end_ms; }
void role_set_blocked(struct role *role, const char *reason);
/* Like role_set_blocked, for a node that its primary has not accepted yet. */
void role_set_joining(struct role *role, const char *reason);
/* Makes the node a replica of `primary`, which is copied, or changes its primary. Returns whether it was a primary. */
bool role_demote(struct role *role, const char *primary);
void role_promote(struct role *role);
void role_leave_shard(struct role *role);

/* --- queries --- */

enum role_action {
    ROLE_ACTION_SERVE,
    ROLE_ACTION_WAIT,     /* the client should try this node again: KV_LOADING, or KV_BUSY for `hello` */
    ROLE_ACTION_REDIRECT, /* KV_MOVED, with the primary's address if it is known */
    ROLE_ACTION_REJECT,   /* KV_READONLY or -EBUSY */
};

struct role_request {
    enum kv_op op;
    bool is_authenticated; /* otherwise the reply must not reveal the node's shard */
    bool reads_replica;    /* the client has opted to read from a replica */
    bool is_resumable;     /* a `hello` that would start or resume a resumable session */
    bool in_cluster;       /* the store has a slot map, which overrides a suspension */
};

/* Decides what to do with a request. Unless it is served, sets the error in `reply`. */
enum role_action role_decide(const struct role *role, const struct role_request *request, struct kv_reply *reply);

/* Returns true only if role_decide would serve every request. This saves the call on a primary. */
static inline bool role_serves_all(const struct role *role)
{
    return !role->is_replica && !role->is_loading && !role->has_uncommitted && !role->suspended_reason &&
           !role->hides_map;
}

/* Returns whether `hello` and the readiness check report loading. A possible clone without replicas does so to make
 * clients wait; a member reports that it has no primary instead. */
static inline bool role_reports_loading(const struct role *role)
{
    return role->is_loading || (role->hides_map && !role->is_replica);
}

/* Returns whether a write that role_decide serves fails with readonly_reason. This is a later check, because a resent
 * write must still get its cached reply. */
static inline bool role_rejects_write(const struct role *role, enum kv_op op)
{
    return role->readonly_reason && op != KV_OP_RELEASE;
}

/* Returns the role's part of the node's readiness. */
struct node_condition role_condition(const struct role *role, bool in_cluster);
/* Adds the fields about the shard to a member's reply to `hello`. */
void role_add_shard_fields(const struct role *role, struct kv_fields *fields);

#endif
