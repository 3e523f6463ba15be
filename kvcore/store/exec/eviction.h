/* Frees memory for a write when the store is full. kvcore/tree/evict.h chooses the victims.
 *
 *   handler ──> exec_admit fails, nothing has changed ──> eviction_free_memory ──> the handler runs again
 *
 * The handler's own estimate thus drives both admission and eviction, and a request that fails for another reason
 * evicts nothing. Memory is reclaimed in this order: expired inodes, removed directories, slots that have migrated
 * away, victims.
 *
 * Memory that is about to be freed does not count as used (store_used); otherwise eviction would appear to gain nothing
 * and would empty the store. This covers memory that only a snapshot retains (mem.h), and victims that stay until the
 * mounts' kernels have dropped them.
 *
 * A large write may displace a million small files, so it evicts in slices and yields between them
 * (store_outcome.yields). The memory that the first such write has freed is reserved for it, so that other writes
 * cannot starve it.
 *
 * The final size of a file or eviction unit (a directory that is evicted as a whole) is unknown while it is written
 * incrementally. The memory evicted for it is therefore tracked, and its writes are rejected before that reaches half
 * of all other evictable memory. A request of known size may evict all that it needs, and is rejected early if that
 * cannot be enough.
 */
#ifndef KV_STORE_EXEC_EVICTION_H
#define KV_STORE_EXEC_EVICTION_H

#include "kvcore/base/buf.h"
#include "kvcore/containers/radix.h"
#include "kvcore/tree/effect.h"

struct store;

/* The memory that a request needs. */
struct memory_need {
    uint64_t bytes;      /* 0 unless the request has run out of memory */
    uint64_t growing_id; /* the file that the request extends, or 0 */
    uint64_t session;    /* id of the requesting session, or 0 */
    size_t slice_steps;  /* additional clock-hand steps after which the request yields; 0 if it cannot yield */
};

/* Victims that were unlinked in one period, and are still held for an embedded mount. */
struct draining {
    struct radix sizes; /* id -> bytes */
    uint64_t bytes;
};

struct eviction {
    struct mem mem;
    struct buf request_ids;      /* inodes that the current write has looked up; they are not evicted for it */
    struct radix displaced;      /* ids of large files and of units -> bytes that were evicted for their growth */
    uint64_t reserved_bytes;     /* free memory that only the yielded write of `reserved_for` may use */
    uint64_t reserved_for;       /* session id, or 0 */
    uint64_t fruitless_steps;    /* steps of the slices since the last victim */
    size_t locks_held;           /* number of locks at the last search for a victim */
    struct draining draining[2]; /* the current and the previous period */
    int64_t period_ms;           /* start of the current period */
    uint64_t peak_bytes;         /* memory usage up to which growth has advanced the clock hand */
    uint64_t scan_steps;         /* steps that the clock hand still has to take for that growth */
};

void eviction_close(struct eviction *eviction);

/* Frees memory until the need fits, writing its own log records. Returns 0, -EFBIG (the file or value is too large for
 * this store), -ENOSPC (nothing more can be removed), -EDQUOT (the log has no space for the removals) or -EINPROGRESS
 * (the request must yield). */
int eviction_free_memory(struct store *store, const struct memory_need *need);

/* Evicts one small batch from a store that is above its limit. Returns 0 if it is within the limit or nothing more can
 * be evicted, -EINPROGRESS if the caller should call again, or -EAGAIN if it should do so after a pause. */
int eviction_shrink(struct store *store);

/* Returns the free memory that is reserved for another session. */
static inline uint64_t eviction_reserved_bytes(const struct eviction *eviction, uint64_t session)
{
    return eviction->reserved_for == session ? 0 : eviction->reserved_bytes;
}

/* Call this when a session's request completes or its connection closes. */
static inline void eviction_end_reservation(struct eviction *eviction, uint64_t session)
{
    if (eviction->reserved_for == session)
        eviction->reserved_for = eviction->reserved_bytes = 0;
}

/* Call this after each write. Once half of the memory limit is used, it probes the files that clients cache, so that
 * the hot ones are known by the time the store is full. */
void eviction_prepare(struct store *store);

/* Call this after each effect. `by_store` is true if no client has requested the effect. */
void eviction_after_effect(struct store *store, const struct effect *effect, bool by_store);

/* Counts the victims that have been held for too long as used memory again. */
void eviction_end_draining_periods(struct store *store);
/* Returns the memory of victims that are about to be freed. */
static inline uint64_t eviction_draining_bytes(const struct eviction *eviction)
{
    return eviction->draining[0].bytes + eviction->draining[1].bytes;
}

#endif
