/* The operation `watch` over all shards of a cluster, or over the nodes of a hash ring.
 *
 * A caller's request becomes one request at each shard, and is answered as soon as one of them has something that may
 * be told (watch_cursor.h). The last row has the place as `cursor`. A later request names its place by, in this order:
 *
 *   cursor           works at any client, in any process
 *   since, history   as the last row had them, while this client remembers them (recent_cursors.h)
 *   since, history   of one shard, from a time when it had all slots
 *
 * After an answer the requests at the other shards go on waiting for WATCHERS_LINGER_MS, and the caller's next request
 * takes them over. So an event costs one request, however many shards there are. They are withdrawn if the caller does
 * not come back.
 *
 * A request that names a place has no deadline: while a shard is down, the others go on telling their events.
 */
#ifndef KV_CLIENT_WATCH_WATCH_MUX_H
#define KV_CLIENT_WATCH_WATCH_MUX_H

#include "kvcore/client/route/router.h"

#include <uv.h>

enum { WATCHERS_LINGER_MS = 2000 };

struct watchers;

/* Borrows the router. NULL: out of memory. */
struct watchers *watchers_new(uv_loop_t *loop, struct router *router);

/* Takes KV_OP_WATCH only, and only while there is a map. */
struct backend *watchers_backend(struct watchers *watchers);

/* Must be called when the router has another map. Accepts NULL. */
void watchers_see_map(struct watchers *watchers);

/* Ends all requests with -ECANCELED; the router is not used after this call. on_closed fires after their replies, and
 * never inside this call. */
void watchers_free(struct watchers *watchers, void (*on_closed)(void *user), void *user);

#endif
