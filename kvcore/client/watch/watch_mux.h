/* Implements `watch` across all shards of a cluster, or all nodes of a hash ring.
 *
 * A request is fanned out to the shards, and completes as soon as one of them has a deliverable event (watch_cursor.h).
 * The reply's last row contains the new position as `cursor`. The next request specifies its position with one of
 * these, in order of precedence:
 *
 *    cursor           valid at any client, in any process
 *    since, history   from the last row, while this client still caches them (recent_cursors.h)
 *    since, history   of one shard, from a time when that shard had all slots
 *
 * After a reply, the subrequests at the other shards stay outstanding for WATCH_MUX_LINGER_MS, and the caller's next
 * request reuses them. An event therefore costs one request, regardless of the number of shards. The subrequests are
 * withdrawn if the caller does not return.
 *
 * A request with a position has no deadline: while one shard is down, events from the others are still delivered.
 */
#ifndef KV_CLIENT_WATCH_WATCH_MUX_H
#define KV_CLIENT_WATCH_WATCH_MUX_H

#include "kvcore/client/route/router.h"

#include <uv.h>

enum { WATCH_MUX_LINGER_MS = 2000 };

struct watch_mux;

/* Borrows the router. Returns NULL if memory runs out. */
struct watch_mux *watch_mux_new(uv_loop_t *loop, struct router *router);

/* Returns a backend that accepts only KV_OP_WATCH, and only while the router has a map. */
struct backend *watch_mux_backend(struct watch_mux *mux);

/* Must be called whenever the router's map changes. Accepts NULL. */
void watch_mux_on_map(struct watch_mux *mux);

/* Fails all requests with -ECANCELED and stops using the router. on_closed fires after their callbacks, never inside
 * this call. */
void watch_mux_free(struct watch_mux *mux, void (*on_closed)(void *user), void *user);

#endif
