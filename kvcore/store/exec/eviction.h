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
 * mounts' kernels have dropped them. If those victims exceed their allowance, the write yields until the mounts have
 * replied. A write that cannot yield exceeds the allowance instead, because a victim may be open.
 *
 * A large write may displace a million small files, so it evicts in slices and yields between them
 * (store_outcome.yields). The memory that the first such write has freed is reserved for it, so that other writes
 * cannot starve it.
 *
 * The final size of a file or eviction unit (a directory that is evicted as a whole) is unknown while it is written
 * incrementally. The memory evicted for it is therefore tracked, and its writes are rejected before that reaches half
 * of all other evictable memory. A request of known size may evict all that it needs, and is rejected early if that
 * cannot be enough.
 *
 * The same rules apply below a directory with a limit, with that limit in place of the store's (charges.h).
 */
#ifndef KV_STORE_EXEC_EVICTION_H
#define KV_STORE_EXEC_EVICTION_H

#include "kvcore/base/buf.h"
#include "kvcore/containers/radix.h"
#include "kvcore/tree/dir_limit.h"

struct lease_client;
struct store;

/* The memory that a request needs. */
struct memory_need {
    uint64_t bytes;      /* 0 unless the request has run out of memory */
    uint64_t growing_id; /* the file that the request extends, or 0 */
    uint64_t limit_id;   /* the directory whose limit has no room for `bytes`, or 0 if the store has none */
    uint64_t session;    /* id of the requesting session, or 0 */
    size_t slice_steps;  /* additional clock-hand steps after which the request yields; 0 if it cannot yield */
    struct lease_client *lease_client; /* of the requesting session; required with slice_steps */
};

/* Victims that were unlinked in one period, and are still held for an embedded mount. */
struct draining {
    struct radix sizes; /* id -> bytes */
    uint64_t bytes;
};

/* What a request adds below a directory, and below a limit (charges.h). */
struct charge {
    uint64_t dir_id, from_id, bytes;
};

struct limit_charge {
    uint64_t limit_id, bytes;
};

/* An entry that has recently gained a descendant, or was recently used (entries.h). */
struct recent_dir {
    uint64_t id;
    int64_t added_ns;
};

/* A directory that was evicted before it was published (entries.h). */
struct lost_dir {
    uint32_t key_hash;
    uint32_t until_s;  /* the real time at which it could no longer have been published */
    uint32_t filled_s; /* the real time at which a program last changed it, or 0 */
};

/* A line for the log about an entry that can lack files (entries.h). */
struct dissolve_report {
    char text[ERROR_TEXT_BYTES];
    bool is_warning;
};

enum { RECENT_DIRS_MAX = 16, DISSOLVE_REPORTS_MAX = 32, LOST_DIRS_MAX = 2048 };

enum eviction_warning { WARNING_LIMIT, WARNING_INCOMPLETE, WARNING_COUNT };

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
    uint64_t filled_bytes;       /* memory usage up to which growth has advanced the LRU clock */
    uint64_t filled_files;       /* the most files since the cache was last cleared */
    uint64_t scan_steps;         /* steps that the clock hand still has to take for that growth */
    uint64_t unprobed_bytes;     /* LFU: charges that were evicted since the spared entries were last probed */

    struct buf charges, limit_charges;   /* of the last write that had any */
    struct buf charged;                  /* LRU and LFU: ids of the limits that were charged since eviction_prepare */
    struct dir_limit *current_limit;     /* the limit for which a victim is being removed, or NULL */
    struct limit_charge reserved_charge; /* like reserved_bytes, below a limit */
    struct buf overdrawn;                /* ids of the limits that a script has exceeded */
    uint64_t shrunk_id;                  /* eviction_shrink_limits continues after this limit */
    /* The directories that are evicted last, the most recent first (entries.h). */
    struct recent_dir filling[RECENT_DIRS_MAX], used_entries[RECENT_DIRS_MAX], probed_entries[RECENT_DIRS_MAX];
    struct lost_dir lost_dirs[LOST_DIRS_MAX]; /* indexed by the hash; a collision replaces the older one */
    bool has_lost_dirs;
    struct evict_recent recent;
    char warnings[WARNING_COUNT][ERROR_TEXT_BYTES]; /* the engine logs and clears them */
    int64_t next_incomplete_warning_ms;
    struct dissolve_report reports[DISSOLVE_REPORTS_MAX]; /* the engine logs and clears them too */
    size_t report_count;                                  /* including those that did not fit */
    uint64_t interrupted_id;                              /* the last argument of entries_warn_of_interrupted */
    uint64_t dissolved;                                   /* see entries_recently_dissolved */
    int64_t dissolved_ms;                                 /* when that was last incremented */
};

void eviction_close(struct eviction *eviction);

/* Frees memory until the need fits, writing its own log records. Returns 0, -EFBIG (the file or value is too large for
 * this store), -ENOSPC (nothing more can be removed), -EDQUOT (the log has no space for the removals) or -EINPROGRESS
 * (the request must yield). With need->limit_id, makes room for all limit_charges instead, and sets *need to the
 * largest one, or to the one that has failed. */
int eviction_free_memory(struct store *store, struct memory_need *need);

/* Evicts one small batch from a store that is above its limit. Returns 0 if it is within the limit or nothing more can
 * be evicted, -EINPROGRESS if the caller should call again, or -EAGAIN if it should do so after a pause. */
int eviction_shrink(struct store *store);

/* Like eviction_shrink, for the directories that are above their limits. Returns 0 once it has visited them all. */
int eviction_shrink_limits(struct store *store);
/* Evicts what a script has written beyond a limit. Call this before a write if eviction.overdrawn is not empty. */
void eviction_repay_overdraft(struct store *store);

/* Returns store_capacity, plus the allowance for an import. */
uint64_t eviction_capacity(const struct store *store);

/* Returns how much eviction is known to be able to free in the store or, if `limit` is not NULL, below that limit. */
uint64_t eviction_evictable_bytes(const struct store *store, const struct dir_limit *limit);
/* Returns the limit at or above the inode that has the fewest free and evictable bytes, and stores that sum. Returns
 * NULL if there is no limit. */
struct dir_limit *eviction_tightest_limit(const struct store *store, const struct inode *inode,
                                          uint64_t *ret_available_bytes);

/* Returns the room below a limit that is reserved for another session. */
static inline uint64_t eviction_reserved_below(const struct eviction *eviction, uint64_t limit_id, uint64_t session)
{
    return eviction->reserved_for != session && eviction->reserved_charge.limit_id == limit_id
               ? eviction->reserved_charge.bytes
               : 0;
}

/* Returns the free memory that is reserved for another session. */
static inline uint64_t eviction_reserved_bytes(const struct eviction *eviction, uint64_t session)
{
    return eviction->reserved_for == session ? 0 : eviction->reserved_bytes;
}

/* Call this when a session's request completes or its connection closes. */
static inline void eviction_end_reservation(struct eviction *eviction, uint64_t session)
{
    if (eviction->reserved_for == session)
        eviction->reserved_for = eviction->reserved_bytes = eviction->reserved_charge.bytes = 0;
}

/* Call this after each write. Once half of the store or of a directory's limit is used, it probes the files that
 * clients cache, so that the hot ones are known before the first eviction. */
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
