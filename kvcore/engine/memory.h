/* Maintains the store's memory limit while it runs, and adjusts how long the allocator keeps freed memory.
 *
 * If the user has set maxmemory, that is the limit, and a warning is logged if the machine or container allows less.
 * Otherwise memory_limit.h recomputes the limit once a second, and whenever the data has grown by MEMORY_STEP_BYTES.
 *
 * If the operator lowers the limit below the usage, the store evicts in time slices until the data fits. It does
 * the same if attributes, which a full store never rejects, have taken it well above the limit.
 */
#ifndef KV_ENGINE_MEMORY_H
#define KV_ENGINE_MEMORY_H

#include "kvcore/engine/defragmenter.h"
#include "kvcore/engine/memory_limit.h"
#include "kvcore/store/exec/store.h"

#include <uv.h>

enum { MEMORY_STEP_BYTES = 8 << 20, MEMORY_POLL_MS = 1000, MEMORY_LOG_INTERVAL_MS = 60000 };

struct memory {
    struct store *store;
    bool is_configured;          /* the user has set maxmemory */
    bool is_shrinking;           /* the store may be above its limit */
    bool tight;                  /* memory usage is so high that freed memory must be returned quickly */
    uint64_t last_used;          /* memory usage at the last check */
    uint64_t tracked_bytes;      /* the tree's memory when memory_track last reacted */
    uint64_t next_poll_ms;       /* when the limits are read next */
    uint64_t logged_rejections;  /* number of rejected writes already logged */
    int64_t logged_ms;           /* when they were last logged, or 0 */
    const char *logged_advice;   /* the advice in that log message */
    uint64_t next_excess_log_ms; /* when an excess that cannot be evicted may be logged again */
    struct memory_limit limit;
    struct memory_budget budget; /* result of the last check */
    struct defragmenter defragmenter;
    uv_timer_t timer;
};

/* Returns the initial memory limit; call it before creating the store. `configured_bytes` is the user's maxmemory, or
 * 0. */
uint64_t memory_open(struct memory *memory, uint64_t configured_bytes);
void memory_begin(struct memory *memory, uv_loop_t *loop, struct store *store);
/* Changes maxmemory (0: not set) and the eviction policy. */
void memory_configure(struct memory *memory, uint64_t configured_bytes, enum evict_policy policy);
/* Evicts in the background until the store is within its limits. */
void memory_shrink(struct memory *memory);
/* Closes the timer. The struct may be freed once the loop has closed another handle after this call. */
void memory_end(struct memory *memory);

/* Reacts to the store's current memory usage. Call it for each mutation of the tree. */
void memory_track(struct memory *memory);

void memory_add_info(const struct memory *memory, struct kv_fields *fields);

#endif
