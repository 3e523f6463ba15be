/* An asynchronous client for a Redis or Valkey deployment: a single server, a primary under Sentinel, or a cluster.
 *
 * Requests are pipelined on one connection to each primary. The client follows MOVED and ASK, and retries a request
 * that a server has rejected without executing it (LOADING, BUSY, TRYAGAIN, CLUSTERDOWN, or READONLY from a deposed
 * primary). A retried request can be overtaken, so wait for a reply before submitting a request that depends on it.
 *
 * While its primary is unreachable, a request waits. Besides the errors in redis_reply.h, it can fail with:
 *
 *    -ETIMEDOUT           its timeout has passed, and it is idempotent or was not executed
 *    KV_UNCERTAIN         it is not idempotent and was sent, and then the connection broke or the timeout passed
 *    KV_FENCED            it names a primary that is no longer listed
 *    -EPROTO, -EMSGSIZE   its reply is malformed, or exceeds REDIS_REPLY_BYTES_MAX
 *    -ECONNRESET          it is idempotent, but the connection broke each time that it was sent
 *    -ECANCELED           the client is being freed
 *    a permanent error    the client cannot connect; see redis_error_is_permanent
 *
 * Once a second the client checks the primary's role and asks the sentinels, or reads a cluster's slot map. It logs
 * lost and restored connections after on_start. On its own it sends only AUTH, HELLO, SELECT, CLIENT SETNAME, CLIENT
 * NO-TOUCH, PING, ROLE, SCAN, CLUSTER SLOTS, CLUSTER NODES, SENTINEL, ASKING, MULTI and EXEC.
 *
 * No callback fires inside the call that submits it, and a callback may call any function of this header.
 */
#ifndef KV_REDIS_CLIENT_REDIS_CLIENT_H
#define KV_REDIS_CLIENT_REDIS_CLIENT_H

#include "kvcore/redis_client/redis_link.h"
#include "kvcore/redis_client/redis_url.h"

struct redis_client;
struct redis_pending; /* a submitted request, until its callback fires */

struct redis_client_options {
    const struct redis_url *url; /* copied */
    struct tls *tls;             /* required if url->is_secure; borrowed until the client is freed */
    const char *name;            /* a static string without spaces for CLIENT SETNAME, such as "kvfs" */
    /* Fires once: with 0 when every primary is connected, or with the first failure that prevents it. The client keeps
     * trying after a failure, so the caller may exit or wait. May be NULL. */
    void (*on_start)(void *user, int error, const char *message);
    void *user;
};

/* Starts connecting. Requests may be submitted at once. Returns -ENOMEM or a libuv error on failure. */
int redis_client_new(uv_loop_t *loop, const struct redis_client_options *options, struct redis_client **ret_client);

/* Fails all requests with -ECANCELED before it returns, and never waits for a server. Close the links from
 * redis_client_connect first, and run the loop afterwards to free the memory. Accepts NULL. */
void redis_client_free(struct redis_client *client);

/* --- requests --- */

struct redis_request {
    const struct redis_args *commands;
    size_t count;     /* 1 to REDIS_COMMANDS_MAX; all commands go to the same server */
    struct bytes key; /* selects the primary in a cluster; all keys of the commands must be in its slot */
    uint64_t primary; /* if not 0, the id of the primary to send to; `key` is ignored, and redirects are errors */
    /* Encloses the commands in MULTI and EXEC. If the server rejects one before EXEC, all get that error. If an ACL
     * forbids MULTI, the server executes them one by one, the replies say what each has done, and the client
     * logs one warning. The same holds for an idempotent request that a full server has rejected. */
    bool is_atomic;
    bool is_idempotent;  /* may be sent again if it is unknown whether it was executed */
    uint64_t timeout_ms; /* 0 waits for ever */
};

/* Copies and submits a request. on_reply fires once with request->count replies, unless the request is cancelled. A
 * failure of the whole request is in each of them. `ret_pending` may be NULL.
 *
 * Returns -EFBIG if an argument exceeds REDIS_ARGUMENT_BYTES_MAX, KV_BUSY at the limit of pending requests or bytes,
 * -ECANCELED during redis_client_free, or -ENOMEM. on_reply then does not fire. */
int redis_client_submit(struct redis_client *client, const struct redis_request *request, redis_on_reply *on_reply,
                        void *user, struct redis_pending **ret_pending);

/* Cancels a request whose callback has not been called; it then never is. Returns whether the request has been sent, so
 * that the server may execute it anyway. */
bool redis_client_cancel(struct redis_pending *pending);

/* --- primaries --- */

struct redis_primary {
    uint64_t id;      /* never 0; stays across reconnections, and is not reused once the primary has left the list */
    const char *name; /* HOST:PORT or the socket's path, for messages */
};

/* Returns the primaries, reachable or not: none until the deployment has been discovered, and at least one from then
 * on. They include a node that is importing its first slot. The array is valid until control returns to the loop. */
size_t redis_client_primaries(const struct redis_client *client, const struct redis_primary **ret_primaries);

/* Returns whether the deployment is a cluster. Two keys of one command must then have the same redis_key_slot
 * (base/slot.h). */
bool redis_client_is_cluster(const struct redis_client *client);

/* Sets the one function that is called when the list of primaries or the owner of a slot has changed, including the
 * first discovery. During a resharding that is many times a second. NULL removes it. */
void redis_client_watch_primaries(struct redis_client *client, void (*on_change)(void *user), void *user);

/* Opens a separate connection to a primary, for commands that change a connection's state and for pushes. It fails with
 * KV_FENCED when the server stops being a primary. It does not reconnect: after on_close, wait briefly and call this
 * again. Returns KV_FENCED if the primary is not listed, or -ENOMEM. */
int redis_client_connect(struct redis_client *client, uint64_t primary, const struct redis_link_handler *handler,
                         void *user, struct redis_link **ret_link);

#endif
