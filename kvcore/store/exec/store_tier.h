/* The store's side of a bucket: its two bounds, and the requests that wait for it. kvcore/bucket/tier.h implements the
 * interface.
 *
 * Bounds: the tree may use seven eighths of maxmemory, and the rest is reserved for fetched objects. The objects in the
 * bucket may use the remainder of max-size. What they use beyond that counts as used memory (store_used), so admission
 * and eviction enforce both bounds with one comparison.
 *
 *    memory   [ inodes and small files | backlog |  cache  | reserve ]    the backlog awaits its upload
 *    bucket   [ objects                                              | excess ]
 *
 * A write that finds the memory full depends on the backlog:
 *
 *    the backlog is small                it evicts what frees memory, and large cold files last (chooser.c)
 *    it is large, and uploads progress   it waits for them
 *    it is large, and uploads fail       it evicts from the backlog, and nothing that is wholly cold
 *
 * Reads: a handler that has read absent bytes has seen zeros (kvcore/tree/cold.h). exec_apply then rejects its effects,
 * and its reply is discarded. The request runs again when the objects have been fetched.
 */
#ifndef KV_STORE_EXEC_STORE_TIER_H
#define KV_STORE_EXEC_STORE_TIER_H

#include "kvcore/store/exec/exec.h"

struct store_tier {
    uint64_t max_bytes;      /* the setting max-size */
    uint64_t file_bytes_min; /* a file of up to this size stays in memory */
    uint64_t backlog_bytes;  /* memory that uploads would free */
    bool is_backlog_known;   /* false until the tier has visited every file */
    bool is_stalled;         /* uploads fail, or take too long to wait for */
    uint64_t buffer_bytes;   /* memory outside the tree, for fetched objects and uploads */

    /* The store sets these two. */
    uint64_t awaited_bytes; /* the most memory that a waiting request needs; the tier clears it when it wakes them */
    uint64_t write_waits;

    /* Called at the end of each request, with its result so far. Starts the fetches that it needs, and returns the
     * final result. store_wake_parked ends each wait. */
    int (*end_request)(struct store_tier *tier, struct exec *exec, int rc);
    /* Returns whether the request can read the whole file without a fetch. */
    bool (*is_in_memory)(const struct store_tier *tier, const struct inode *file);
    /* Returns whether it is too early to repeat a request with this store_outcome.awaited_object. */
    bool (*is_fetching)(const struct store_tier *tier, uint64_t object_id);
};

/* Returns the part of maxmemory that the tree must leave free. */
static inline uint64_t store_tier_reserve_bytes(const struct store *store)
{
    return store->options.memory_bytes_max / 8;
}

static inline bool store_tier_is_stalled(const struct store *store) { return store->tier->is_stalled; }

/* Returns whether max-size lets all data fit in memory. The tier then moves every file back. */
static inline bool store_tier_is_emptying(const struct store *store)
{
    return store->tier->max_bytes <= store->options.memory_bytes_max;
}

/* Returns the memory that uploading the inode would free, or 0 if that is too little for an object. */
static inline uint64_t store_tier_hot_bytes(const struct store_tier *tier, const struct inode *inode)
{
    bool has_rope = inode_is_file(inode) && inode->flags & INODE_ROPE;
    uint64_t bytes = has_rope ? rope_stored_bytes(&inode_ext(inode)->rope) : 0;
    return bytes > tier->file_bytes_min ? bytes : 0;
}

/* The next six require a tier. */

uint64_t store_tier_memory_limit(const struct store *store);
/* Returns the space of the objects, without those of unlinked files that are about to be freed. */
uint64_t store_tier_object_bytes(const struct store *store);
/* Returns the part of that which counts as used memory. */
uint64_t store_tier_excess_bytes(const struct store *store);
/* Returns the used memory that uploads cannot free, or 0 while that is unknown. */
uint64_t store_tier_unmovable_bytes(const struct store *store);
/* Returns what the operator can do if there is an excess, and nothing can be evicted. */
const char *store_tier_advice(const struct store *store);
/* Returns whether uploads are about to free a substantial amount of memory. */
bool store_tier_is_draining(const struct store *store);

/* Returns whether `bytes` more do not fit in memory now, but uploads are making room. */
bool store_awaits_uploads(const struct store *store, uint64_t bytes);
/* Returns whether eviction must keep the files, units and entries whose uploads are complete. */
bool store_spares_cold_files(const struct store *store);

/* Call this if store_awaits_uploads is true. Returns -EINPROGRESS if the request will wait. Returns 0 if it may exceed
 * the limit instead, and -ENOSPC if it can do neither. */
int exec_await_uploads(struct exec *exec, uint64_t bytes);

/* Returns whether reading the inode's value would not wait for the bucket. */
static inline bool store_is_in_memory(const struct store *store, const struct inode *inode)
{
    return !inode_cold(inode) || (store->tier && store->tier->is_in_memory(store->tier, inode));
}

/* Call this if a handler has left cold_table.read_error set, after clearing its reply. Returns the request's result. */
int exec_end_cold_read(struct exec *exec);

#endif
