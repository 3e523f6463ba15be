/* Sends the requests that the mount's cache suggests and that no program waits for: prefetches, one at a time, and
 * reports of the files that programs have used from the cache (meta_cache.h).
 */
#ifndef KV_FSD_CACHE_PREFETCHER_H
#define KV_FSD_CACHE_PREFETCHER_H

#include "fsd/cache/meta_cache.h"
#include "kvcore/rpc/backend.h"

#include <uv.h>

enum { PREFETCHER_REPORT_MS = 1000 }; /* the longest delay of a report */

struct prefetcher {
    struct kv_call call; /* must be first */
    struct meta_cache *cache;
    struct backend *backend;
    struct meta_cache_request sent;
    bool in_flight;
    bool is_stopped;
    uv_timer_t report_timer;
};

/* Borrows all arguments. */
void prefetcher_init(struct prefetcher *prefetcher, uv_loop_t *loop, struct meta_cache *cache, struct backend *backend);
/* Call this before the backend is closed. Sends the last report. Accepts a zeroed struct. */
void prefetcher_stop(struct prefetcher *prefetcher);
/* The loop must run once more afterwards. */
void prefetcher_close(struct prefetcher *prefetcher);

/* Sends the next prefetch, if the cache suggests one and none is in flight. */
void prefetcher_run(struct prefetcher *prefetcher);
/* Sends the pending report now. */
void prefetcher_report(struct prefetcher *prefetcher);
/* Sends the pending report if it is large, and otherwise within PREFETCHER_REPORT_MS. */
void prefetcher_report_soon(struct prefetcher *prefetcher);

#endif
