/* Resolves host names without blocking an event loop.
 *
 * getaddrinfo(3) blocks, for 10 s or more if DNS does not reply, and cannot be interrupted. So each name is looked up
 * by a detached thread of its own:
 *
 * - A name never waits for another name, and no lookup occupies libuv's thread pool, which the disk needs.
 * - A process has at most one lookup in flight for a name. Later requests, from any loop, share its result.
 * - Cancelling a request takes effect at once. Neither a loop nor exit(3) waits for the thread.
 * - A successful result is reused for as long as its lookup took. A caller whose timeout is shorter than a slow lookup
 *   therefore succeeds when it retries, while the result of a fast lookup is in effect not cached.
 * - With RESOLVER_LOOKUPS_MAX names in flight, a request for another name fails at once.
 *
 * Rejected: uv_getaddrinfo runs two lookups at a time, and libuv joins its threads at exit. c-ares bypasses
 * nsswitch.conf(5), so it would not find the names that other programs on the host find.
 */
#ifndef KV_NET_RESOLVER_H
#define KV_NET_RESOLVER_H

#include "kvcore/base/limits.h"
#include "kvcore/net/socket_address.h"

struct resolver_result {
    const char *error; /* static text that says why there is no address; NULL if count > 0 */
    unsigned count;
    union socket_address addresses[RESOLVER_ADDRESSES_MAX]; /* distinct, in the order of getaddrinfo(3) */
};

struct resolver_request;

/* The result is borrowed for the call. The request no longer exists. */
typedef void resolver_on_result(void *user, const struct resolver_result *result);

/* Converts a numeric address without a thread or any I/O. False: `host` is a name. */
bool resolver_parse_numeric(const char *host, int port, struct resolver_result *ret_result);

/* Resolves in the calling thread. Only for start-up, before a program serves anything or handles signals. */
void resolver_resolve_blocking(const char *host, int port, struct resolver_result *ret_result);

/* Resolves a name or a numeric address. on_result fires once, after this call returns, unless the request is cancelled.
 * There is no timeout, and the request keeps the loop alive. -ENOMEM: on_result does not fire. */
int resolver_start(uv_loop_t *loop, const char *host, int port, resolver_on_result *on_result, void *user,
                   struct resolver_request **ret_request);

/* on_result does not fire. The loop frees the request in its next iteration. Accepts NULL. */
void resolver_cancel(struct resolver_request *request);

/* Is `address`, with its port, in the result? */
bool resolver_result_contains(const struct resolver_result *result, const union socket_address *address);

#endif
