/* Memory accounting for a tree. Allocations are counted at their usable size, so that `maxmemory` and `kv info` reflect
 * real consumption, like used_memory in Redis. Each tree has one struct mem, which is not thread-safe.
 *
 * A snapshot allocates through its own struct mem, whose `parent` is the tree's. The parent counts those bytes as both
 * `used` and `retained`, so that eviction can ignore memory that is freed when the snapshot ends.
 *
 * Tests set fail_after to inject allocation failures.
 */
#ifndef KV_BASE_MEM_H
#define KV_BASE_MEM_H

#include <stddef.h>
#include <stdint.h>

enum { MEM_PREFAULT_BYTES = 4 << 20 };

struct mem {
    size_t used; /* bytes currently allocated */
    /* The part of `used` that only a snapshot needs: its buffers, and chunks that files have dropped. */
    size_t retained;
    size_t shared;      /* bytes saved by sharing chunks instead of copying them for each reference */
    int64_t fail_after; /* if N > 0, the Nth allocation from now and all later ones fail */
    struct mem *parent; /* set for a snapshot, which then uses only the parent's counters; borrowed */
};

/* Like malloc and calloc. Return NULL if out of memory. */
void *mem_alloc(struct mem *mem, size_t bytes);
void *mem_calloc(struct mem *mem, size_t bytes);
/* Like realloc. Returns NULL if out of memory, and the old block stays valid. */
void *mem_realloc(struct mem *mem, void *block, size_t bytes);
/* Prefaults MEM_PREFAULT_BYTES of heap before many small allocations, which is much cheaper than a fault per page. The
 * pages are not counted until they are allocated. Best effort. */
void mem_prefault_heap(void);
/* Prefaults a multi-page block that is about to be overwritten completely. Faulting each page on its first write would
 * take about 50% longer. Does nothing if the pages are already mapped. */
void mem_prefault(void *block, size_t bytes);
/* Accepts NULL. */
void mem_free(struct mem *mem, void *block);

/* For defragmentation: may copy a block to a new one of the same size and free the old one. Returns the block's
 * address. Accepts NULL. */
struct mem_mover {
    void *(*move)(struct mem_mover *mover, void *block);
};

#endif
