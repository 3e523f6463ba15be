/* Resolves host names without blocking an event loop.
 *
 * getaddrinfo(3) blocks, for 10 s or more if DNS does not reply, and cannot be interrupted. Each name is therefore
 * resolved in its own detached thread:
 *
 * - One lookup never waits for another, and none occupies libuv's thread pool, which disk I/O needs.
 * - A process has at most one lookup in flight for a name. Later requests, from any loop, share its result.
 * - Cancelling a request takes effect immediately. Neither a loop nor exit(3) waits for the thread.
 * - A successful result is cached for as long as its lookup took. A caller whose timeout is shorter than a slow lookup
 *   therefore succeeds when it retries, while the result of a fast lookup is in effect not cached.
 * - With RESOLVER_LOOKUPS_MAX names in flight, a request for another name fails immediately.
 *
 * A failover needs new connections, and DNS may have failed together with the primary. The process therefore remembers
 * the last addresses of each name, and connects to those while DNS is slow or down, as in RFC 8767 ("serve-stale").
 * Only a successful lookup replaces them. EAI_NONAME does not prove that the name was removed: getaddrinfo(3) reports
 * the result of the last source in nsswitch.conf(5), and on RHEL that source is myhostname, not DNS.
 *
 * Rejected: uv_getaddrinfo runs two lookups at a time, and libuv joins its threads at exit. c-ares bypasses
 * nsswitch.conf(5), so it would not find the names that other programs on the host find.
 */
#ifndef KV_NET_RESOLVER_H
#define KV_NET_RESOLVER_H

#include "kvcore/base/limits.h"
#include "kvcore/net/socket_address.h"

struct resolver_result {
    const char *error; /* static error message; NULL if count > 0 */
    unsigned count;
    union socket_address addresses[RESOLVER_ADDRESSES_MAX]; /* distinct, in the order of getaddrinfo(3) */
};

struct resolver_request;

/* Delivers the result, which is borrowed for the call. The request is no longer valid. */
typedef void resolver_on_result(void *user, const struct resolver_result *result);

/* Converts a numeric address without a thread or any I/O. Returns false if `host` is a name. */
bool resolver_parse_numeric(const char *host, int port, struct resolver_result *ret_result);

/* Resolves in the calling thread. Only for start-up, before a program serves anything or handles signals. */
void resolver_resolve_blocking(const char *host, int port, struct resolver_result *ret_result);

/* Starts resolving a name or a numeric address. on_result fires once, after this call returns, unless the request is
 * cancelled. There is no timeout, and the request keeps the loop alive. Returns -ENOMEM on failure, and on_result then
 * does not fire. */
int resolver_start(uv_loop_t *loop, const char *host, int port, resolver_on_result *on_result, void *user,
                   struct resolver_request **ret_request);

/* Like resolver_start, for a caller that wants to connect. Delivers the name's last addresses, if there are any, when
 * the lookup fails or is slow. The lookup continues, so that a later request gets its result. The name
 * may have moved to another store, so the caller must check the identity of the server. */
int resolver_start_or_reuse(uv_loop_t *loop, const char *host, int port, resolver_on_result *on_result, void *user,
                            struct resolver_request **ret_request);

/* Resolves a name in the background for a later resolver_start_or_reuse, unless it was looked up recently. */
void resolver_prefetch(const char *host);

/* Cancels a request, so that on_result does not fire. The loop frees the request in its next iteration. Accepts
 * NULL. */
void resolver_cancel(struct resolver_request *request);

/* Returns whether the result contains `address`, including its port. */
bool resolver_result_contains(const struct resolver_result *result, const union socket_address *address);

#endif
