/* Owns the mount's prefetching, and sends the requests that no program waits for: the prefetches of names and small
 * values (prefetch.h), the return of their unused leases, and reports of the files that programs have used from the
 * cache (meta_cache.h).
 */
#ifndef KV_FSD_CACHE_PREFETCHER_H
#define KV_FSD_CACHE_PREFETCHER_H

#include "fsd/cache/block_prefetcher.h"
#include "fsd/cache/prefetch.h"
#include "kvcore/rpc/backend.h"

#include <uv.h>

enum { PREFETCHER_REPORT_MS = 1000 }; /* the longest delay of a report */

struct prefetcher {
    struct prefetch policy;
    struct block_prefetcher blocks; /* the read-ahead of large files */
    /* The fields below are private. */
    struct meta_cache *cache;
    struct backend *backend;
    bool is_stopped;
    uv_timer_t report_timer;
    uv_timer_t return_timer; /* runs while there are unused leases */
};

/* Borrows all arguments. */
void prefetcher_init(struct prefetcher *prefetcher, uv_loop_t *loop, struct meta_cache *cache, struct backend *backend);
/* Call this before the backend is closed. Sends the last report. Accepts a zeroed struct. */
void prefetcher_stop(struct prefetcher *prefetcher);
/* Call this after the backend is closed, and before the cache is. The loop must run once more afterwards. */
void prefetcher_close(struct prefetcher *prefetcher);

/* Sends the prefetches that are due. */
void prefetcher_run(struct prefetcher *prefetcher);
/* Call this after a recall, which may show that unused leases make a writer wait. */
void prefetcher_schedule_return(struct prefetcher *prefetcher);
/* Sends the pending report now. */
void prefetcher_report(struct prefetcher *prefetcher);
/* Sends the pending report if it is large, and otherwise within PREFETCHER_REPORT_MS. */
void prefetcher_report_soon(struct prefetcher *prefetcher);

#endif
