/* A downstream is one client's connection to the proxy, until it closes or becomes a tunnel, which relays its bytes to
 * one node unparsed. downstream.c dispatches its messages, forward.c forwards them, local_ops.c executes those that the
 * proxy handles itself, and pending_tunnel.c sets up tunnels.
 *
 * Sessions: requests normally go through a pool, a store client whose session many downstreams share. On its first
 * request that needs a session of its own (classify.h), a downstream gets a dedicated client, which carries all its
 * further requests and is closed with it. That request is deferred until all earlier ones have their replies, so that
 * it cannot overtake them. The same applies to a `hello` with `shard`.
 *
 * Streams: in a pool, each downstream's requests form a stream, so that its wait for a node's bucket delays no other
 * downstream (kvcore/server/bucket_wait.c).
 *
 * Locks: held_state.h keeps locks and unlinked inodes across reconnects. The proxy reads no requests while they are in
 * doubt. If they are lost, it closes the downstream, because the protocol has no other way to report that. The record
 * needs ids, so the key of a `lock` or `unlock` is looked up first, and later requests wait for that lookup.
 *
 * Redis clients: kvcore/redis turns their commands into requests, and puts the replies in order. A request that must
 * not overtake earlier ones (redis_order.h) is deferred in the same way.
 *
 * Back-pressure: the proxy stops reading from a downstream while its requests in flight fill PROXY_WINDOW_BYTES. Each
 * request counts with its own size plus that of the largest recent reply, so a client that fetches large values without
 * reading them has few requests in flight. Blocking requests do not count, because the client must be able to cancel
 * them. reply_bound.h handles a Redis client's replies that are larger than expected.
 */
#ifndef KV_PROXY_DOWNSTREAM_H
#define KV_PROXY_DOWNSTREAM_H

#include "kvcore/proxy/held_state.h"
#include "kvcore/proxy/proxy.h"
#include "kvcore/proxy/reply_bound.h"
#include "kvcore/redis/redis_conn.h"

/* A store client for one user, shared by that user's downstreams. */
struct pool {
    LIST_ENTRY(pool) list;
    struct login login;
    struct client *client; /* NULL until the first request */
    uint32_t refs;
    bool is_retired;
};

struct downstream {
    struct conn conn;
    struct auth_conn auth;
    struct redis_conn redis;
    struct redis_order *redis_order; /* NULL until a Redis client's first request */
    struct info_wait info_wait;      /* a Redis client has at most one `info` in flight */
    struct proxy *proxy;
    LIST_ENTRY(downstream) list;
    uint64_t number;
    struct pool *pool;                          /* the user's pool; NULL without a user, to use the proxy's pool */
    struct client *dedicated;                   /* NULL while requests go through the pool */
    struct held_state *held_state;              /* exists with `dedicated`, and owns it */
    uint32_t lookups;                           /* requests whose key is being looked up */
    uint64_t writes, synced_writes;             /* the acknowledged writes, and how many of them a `sync` has covered */
    uint64_t pool_writes;                       /* how many of them went through the pool */
    uint64_t loss_count;                        /* of the store clients, at the last write or `sync` */
    bool has_lost_writes;                       /* the next `sync` fails */
    LIST_HEAD(, forward) forwards;              /* requests in flight */
    TAILQ_HEAD(forward_queue, forward) repeats; /* reads that must be sent again, in the order of their commands */
    struct reply_bound reply_bound;
    uint64_t window_bytes;         /* their share of PROXY_WINDOW_BYTES */
    uint64_t reply_estimate_bytes; /* expected size of the next reply */
    struct buf deferred;           /* the deferred message, encoded; for a pending tunnel, the hello for the node */
    uint64_t deferred_bytes;       /* its share of the group's input_bytes */
    int64_t read_ns;               /* when the last batch of requests was read */
    bool in_batch;
    bool closed; /* the connection is closed; the struct lives until its requests complete */
    /* While waiting for a tunnel: */
    bool awaits_tunnel;
    TAILQ_ENTRY(downstream) by_tunnel_deadline;
    uint32_t shard, hello_id;
    uint64_t tunnel_deadline_ms;
};

/* Identifies the request that a reply belongs to. */
struct reply_target {
    struct downstream *downstream;
    uint32_t id;
    bool wants_reply; /* false for a notification */
    enum kv_op op;    /* KV_OP_COUNT if the request is invalid */
    int64_t start_ns; /* when the request was read; 0 if its latency is not to be recorded */
};

/* --- downstream.c --- */

/* Returns NULL if memory runs out. The caller passes the connection to auth_accept. */
struct downstream *downstream_new(struct proxy *proxy, bool unix_socket);

/* Called when the connection has authenticated. */
void downstream_on_login(struct auth_conn *auth, const struct kv_request *hello);

/* Returns the credentials that the proxy uses at the store for this downstream. */
static inline const struct login *downstream_login(const struct downstream *downstream)
{
    return downstream->pool ? &downstream->pool->login : &downstream->proxy->settings->store.login;
}

/* Closes the downstream at shutdown, without waiting for the store. */
void downstream_close(struct downstream *downstream);

/* Resumes reading if possible, after a request has completed. May free the downstream. */
void downstream_resume(struct downstream *downstream);

/* During shutdown, frees the state that the downstreams share once the last of them has been freed. */
void downstreams_finish_close(struct proxy *proxy);

/* --- downstream_reply.c --- */

/* Records the latency of a request up to now, and clears target->start_ns. */
void downstream_record_latency(struct reply_target *target);

/* Send a reply or an error, unless the message was a notification or the connection is closed. downstream_reply returns
 * the number of bytes appended. */
size_t downstream_reply(struct reply_target target, const struct kv_reply *reply);
void downstream_relay_error(struct reply_target target, int code, enum error_cause cause, const char *text);
void downstream_reject(struct reply_target target, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* --- forward.c --- */

/* Forwards a request to the store, and later relays its reply. */
void forward_begin(struct reply_target target, const struct kv_request *request);

/* Like forward_begin, for a Redis client's request that reply_bound_admit has admitted. */
void forward_begin_redis(struct reply_target target, const struct kv_request *request, enum reply_kind kind);

/* Offers the first of downstream->repeats to `send`, and removes it if that returns true. Returns that result. */
bool forward_repeat(struct downstream *downstream, bool (*send)(struct reply_target, const struct kv_request *));

/* Withdraws the downstream's request with this id, if it is a blocking request. */
void forward_withdraw(struct downstream *downstream, uint64_t id);

/* Cancels the blocking requests of a closed connection, and drops its repeats. Its other requests still execute. */
void forwards_abandon(struct downstream *downstream);

void forwards_free_spare(struct proxy *proxy);

/* --- local_ops.c --- */

/* Checks the options of a `hello`. Returns false after sending an error reply. */
bool local_ops_check_hello(struct reply_target target, const struct kv_request *hello);

/* Executes a request of CLASS_LOCAL. Returns false if the request must be forwarded instead. */
bool local_ops_execute(struct reply_target target, const struct kv_request *request);

/* Adds the proxy's own fields of `info`. */
void local_ops_add_info(const struct proxy *proxy, struct kv_fields *fields);

/* Returns whether the proxy is ready (readiness.h). If not, sets `reason`. */
bool local_ops_is_ready(const struct proxy *proxy, struct errmsg *reason);

/* Replies to a ping without forwarding it. */
void local_ops_pong(struct reply_target target);

/* --- redis_queued.c --- */

/* The hook `check_queued` of struct redis_host. */
int redis_queued_check(struct redis_conn *redis, const struct redis_queued *queued, struct buf *out);

/* --- pools.c --- */

/* Returns the options for every store client. */
struct client_options proxy_client_options(const struct proxy *proxy);

/* With --eject, makes `client` eject the nodes that are down. */
void proxy_apply_ejections(const struct proxy *proxy, struct client *client);

/* Creates a store client with the downstream's credentials. */
int downstream_open_client(const struct downstream *downstream, const struct client_options *options,
                           struct client **ret_client);

/* Returns the store client for the downstream's requests, or NULL if memory runs out. */
struct client *downstream_client(struct downstream *downstream);

/* Returns the pool of a user who has authenticated with this password, and takes a reference. Returns NULL if memory
 * runs out. */
struct pool *pool_join(struct proxy *proxy, const char *user, struct bytes password);
/* Releases a reference. Accepts NULL. */
void pool_leave(struct pool *pool);

/* Retires all pools after the users have changed: each is freed with its last reference. */
void pools_retire(struct proxy *proxy);

/* Cancels the requests of all pools, at shutdown. */
void pools_close(struct proxy *proxy);

/* --- pending_tunnel.c --- */

/* Turns the connection into a tunnel as soon as the shard's primary is known, or rejects the `hello` after a
 * timeout. */
void pending_tunnel_begin(struct reply_target target, const struct kv_request *hello);
void pending_tunnel_end(struct downstream *downstream);

/* Opens the pending tunnels whose primary is now known, and rejects those that have timed out. */
void pending_tunnels_poll(struct proxy *proxy);

#endif
