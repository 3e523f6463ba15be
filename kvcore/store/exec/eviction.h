/* Frees memory for a write in a full store. kvcore/tree/evict.h chooses the victims.
 *
 *   handler ──> exec_admit fails, nothing has changed ──> eviction_make_room ──> the handler runs again
 *
 * So the handler's own estimate decides both admission and eviction, and a request that fails for another reason
 * evicts nothing. Memory is taken in this order: expired inodes, removed directories, slots that have migrated away,
 * victims.
 *
 * MEMORY THAT IS ABOUT TO BE FREED does not count (store_used), or eviction would gain nothing and empty the store:
 * what only a snapshot retains (mem.h), and victims that stay until the mounts' kernels have dropped them.
 *
 * A LARGE WRITE may displace a million small files. It evicts a slice and yields (store_outcome.yields), until there is
 * room. The room that the first such write has gained is reserved for it, or other writes could starve it.
 *
 * A FILE THAT CANNOT FIT. The final size of a file or unit that is written piece by piece is unknown. So the memory
 * that was evicted for it is recorded, and its writes are rejected before that reaches half of all other evictable
 * memory. A request of known size may evict all that it needs, and is rejected early if that cannot be enough.
 */
#ifndef KV_STORE_EXEC_EVICTION_H
#define KV_STORE_EXEC_EVICTION_H

#include "kvcore/base/buf.h"
#include "kvcore/containers/radix.h"
#include "kvcore/tree/effect.h"

struct store;

/* The memory that a request needs. */
struct room_need {
    uint64_t bytes;      /* 0: the request has not run out of memory */
    uint64_t growing_id; /* the file that is extended; 0: none */
    uint64_t session;    /* id of the session that has sent the request; 0: none */
    size_t slice_steps;  /* after so many more steps than usual the request yields; 0: it cannot yield */
};

/* Victims that were unlinked in one period, and are still held for an embedded mount. */
struct draining {
    struct radix sizes; /* id -> bytes */
    uint64_t bytes;
};

struct eviction {
    struct mem mem;
    struct buf subjects;         /* ids of the inodes that the running write has found; they are not evicted for it */
    struct radix displaced;      /* ids of large files and of units -> bytes that were evicted for their growth */
    uint64_t reserved_bytes;     /* free memory that only the yielded write of ... */
    uint64_t reserved_for;       /* ... this session may use; 0: none */
    uint64_t fruitless_steps;    /* of slices since the last victim */
    size_t locks_held;           /* at the last search for a victim */
    struct draining draining[2]; /* of the present period, and of the one before */
    int64_t period_ms;           /* start of the present period */
    uint64_t peak_bytes;         /* memory up to which the store's growth has advanced the hand */
    uint64_t survey_steps;       /* steps that the hand still has to take for that growth */
};

void eviction_close(struct eviction *eviction);

/* Frees memory until the need fits, by records of its own. Returns 0, -EFBIG (the file or value is too large for this
 * store), -ENOSPC (nothing more can be removed), -EDQUOT (the log has no room for the removals) or -EINPROGRESS (the
 * request yields). */
int eviction_make_room(struct store *store, const struct room_need *need);

/* Free memory that this session may not use. */
static inline uint64_t eviction_reserved_bytes(const struct eviction *eviction, uint64_t session)
{
    return eviction->reserved_for == session ? 0 : eviction->reserved_bytes;
}

/* Call it when a session's request has completed, or its connection has closed. */
static inline void eviction_end_reservation(struct eviction *eviction, uint64_t session)
{
    if (eviction->reserved_for == session)
        eviction->reserved_for = eviction->reserved_bytes = 0;
}

/* Call it after each write. Probes cached files from half of the limit on, so that the hot ones are known by the time
 * the store is full. */
void eviction_prepare(struct store *store);

/* Call it after each effect. `by_store`: no client has asked for the effect. */
void eviction_note_effect(struct store *store, const struct effect *effect, bool by_store);

/* Memory of victims that are about to be freed. */
static inline uint64_t eviction_draining_bytes(const struct eviction *eviction)
{
    return eviction->draining[0].bytes + eviction->draining[1].bytes;
}

#endif
