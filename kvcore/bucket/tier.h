/* The tier: moves the bytes of a cache's files between its memory and a bucket. It decides, and its host runs the jobs,
 * so it does no I/O and reads only the store's clock.
 *
 *    a write ──> backlog ──uploader.c──> PUT ──> EFFECT_UPLOADED: an extent replaces the bytes (kvcore/tree/cold.h)
 *    a read of an extent ──object_cache.c──> GET ──> the request runs again (kvcore/store/exec/store_tier.h)
 *    reads of files in a tree's order ──prefetcher.c──> GETs of the next files
 *    the last extent of an object is removed ──collector.c──> DELETE, once the log is synced
 *    scanner.c visits all files: after a start, for lost objects, and for files that must return to memory
 *
 * Crashes: an object is durable before its extent is logged, and the removal of its last extent is durable before it is
 * deleted. Recovery therefore never finds an extent without its object. It may find an object without an extent, which
 * the listing after each start deletes.
 *
 * Replicas: only a primary has a tier, from its promotion to its demotion, and each tier has ids of its own. A deletion
 * also waits until the log is committed, and synced on all in-sync members, so that no later primary has a reference.
 * An object that a listing finds may be a later primary's, so the listing counts only if the lease was valid at its
 * end. owner.h adds a guard that needs no clock. A former primary's abandoned uploads are garbage for the next one.
 *
 * Failures: a missing or damaged object is lost. Its reads fail with -EIO, and its files are evicted. Any other failure
 * of the bucket fails only the reads that need it, and removes nothing.
 *
 * Rejected: packing small files into one object, which would need compaction. A scratch file that the loop pages in,
 * because one slow read would stall all clients.
 */
#ifndef KV_BUCKET_TIER_H
#define KV_BUCKET_TIER_H

#include "kvcore/bucket/checker.h"
#include "kvcore/store/exec/store.h"

enum {
    TIER_TICK_MS = 100,
    TIER_FETCH_TIMEOUT_MS = 25000, /* below PROXY_TIMEOUT_MS_DEFAULT, so that a proxy's clients get the cause */
    TIER_STALL_MS = 5000,          /* writers wait only while uploads complete this often */
    TIER_RETRY_MS = 1000,
    TIER_LISTING_PERIOD_MS = 3600 * 1000,
    TIER_SECOND_LISTING_MS = 60000, /* after a failover, the uploads of the former primary have ended by then */
};

struct tier;

struct tier_host {
    /* Takes the job, and later passes it to tier_complete. */
    void (*submit)(struct tier_host *host, struct bucket_job *job);
    /* Calls tier_run soon, but not during this call. */
    void (*schedule)(struct tier_host *host);
    /* Returns the index up to which this log, and that of each in-sync replica, survives a power failure. */
    uint64_t (*synced_index)(struct tier_host *host);
    /* Returns whether the log may get extents. If not, sets *ret_error unless that will pass soon. */
    bool (*allow_extents)(struct tier_host *host, struct bucket_error *ret_error);
};

struct tier_options {
    const char *location; /* for messages; copied */
    uint64_t max_bytes;   /* the setting max-size */
    uint64_t first_id;    /* of the objects that this process creates, apart from their series; must be random */
    struct bucket_limits limits;
    struct bucket_owner self;
    bool is_restored; /* take the bucket from any owner */
};

/* Attaches a tier to a loaded store that is no replica. Borrows the store and the host. Returns NULL if out of
 * memory. */
struct tier *tier_new(struct store *store, struct tier_host *host, const struct tier_options *options);
/* Detaches the tier. The host must discard the jobs that have not completed. */
void tier_free(struct tier *tier);

void tier_set_max_size(struct tier *tier, uint64_t max_bytes);
/* Returns the tier's checker, so that the host can keep its identity up to date. */
struct checker *tier_checker(struct tier *tier);

/* Takes a job that has finished. Call tier_run afterwards, once for any number of jobs. */
void tier_complete(struct tier *tier, struct bucket_job *job);
/* Does a slice of the work that is due. Call this outside requests, at least every TIER_TICK_MS. */
void tier_run(struct tier *tier);

/* Returns whether the replies to large writes should wait, so that the writers do not outrun the uploads. */
bool tier_needs_backpressure(const struct tier *tier);
/* Returns the index up to which the log must be synced for the next deletions, or 0 if none wait. */
uint64_t tier_awaited_index(const struct tier *tier);
/* Returns why the bucket is not working now. The code is 0 if it works. */
struct bucket_error tier_error(const struct tier *tier);
/* Returns whether the store has nothing in the bucket, and nothing on its way there or left to delete. */
bool tier_is_empty(const struct tier *tier);

#endif
