/* Releases the nodes that the store holds for us and that the kernel has forgotten: the store is told of them in
 * batches, one batch on its way at a time. A batch that had no answer in time, or for which the store had no room or no
 * disk, is sent again a moment later, since the session, and with it the holds, may last as long as the mount. A batch
 * that fails otherwise is not repeated: then the store has ended the session.
 *
 * A server is told of the batch along with the next request that may need the memory, or after a moment: so releases
 * cost no packet of their own.
 */
#ifndef KV_FSD_CACHE_RELEASES_H
#define KV_FSD_CACHE_RELEASES_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/backend.h"

#include <uv.h>

enum { RELEASES_DELAY_MS = 10, RELEASES_RETRY_MS = 100, RELEASES_DELAYED_MAX = 64 };

struct releases {
    struct kv_call call; /* first: what the backend hands back */
    struct backend *backend;
    struct kv_ref *refs;
    size_t count, capacity;
    bool in_flight;
    bool is_backing_off; /* the store refused the last batch; the timer runs until the next may go */
    struct buf batch;    /* a copy of the batch under way; struct kv_ref */
    uv_timer_t timer;
};

/* Borrows the backend. libuv's error. */
int releases_init(struct releases *releases, uv_loop_t *loop, struct backend *backend);
/* No batch may be under way. The loop must run once more. */
void releases_close(struct releases *releases);

/* Puts a node into the next batch. */
void releases_add(struct releases *releases, uint64_t id);
/* Sends the batch, if there is one, none is on its way, and the last was not refused just now. */
void releases_send(struct releases *releases);
/* For a moment when no other request is about to be sent: sends the batch at once to an embedded store, or if it is
 * long; otherwise after RELEASES_DELAY_MS. */
void releases_send_soon(struct releases *releases);

#endif
