/* The interface to jemalloc: configures how long it keeps the store's freed memory for reuse (at most a minute),
 * reports unused memory, and moves blocks out of sparse slabs.
 */
#ifndef KV_ENGINE_HEAP_H
#define KV_ENGINE_HEAP_H

#include "kvcore/base/mem.h"

enum { HEAP_STORE_ARENA = 0 }; /* the arena of the main thread, in which the store runs */

/* Applies the settings. Call it once, in the store's thread, after the process's last fork(2). Does nothing if the
 * allocator is not jemalloc. */
void heap_configure(void);

/* If memory is `tight`, keeps freed memory for a second instead of a minute. */
void heap_set_tight(bool tight);

/* Makes the calling thread allocate from `arena`. Returns its previous arena. */
unsigned heap_switch(unsigned arena);

struct heap_usage {
    uint64_t allocated_bytes;
    uint64_t fragmented_bytes; /* free space in slabs that also contain allocated blocks */
    uint64_t dirty_bytes;      /* free pages of the store's arena that have not been returned to the system */
};

/* Takes about 0.1 ms. Returns zeros if the allocator is not jemalloc. */
struct heap_usage heap_read_usage(void);
/* Returns the resident memory of the process, or 0 if /proc is not available. */
uint64_t heap_resident_bytes(void);
/* Returns the dirty pages to the system now. */
void heap_purge(void);

enum { HEAP_QUERY_PARTS = 3 };

/* Moves blocks from sparse slabs to the slab that jemalloc is filling. */
struct heap_mover {
    struct mem_mover mover;         /* must be first */
    size_t query[HEAP_QUERY_PARTS]; /* the translated name of jemalloc's query for a block's slab */
    uint64_t moved_bytes;
};

/* Returns false if the allocator cannot report on slabs. */
bool heap_mover_init(struct heap_mover *mover);

#endif
