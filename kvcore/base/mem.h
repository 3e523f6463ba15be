/* Counts the memory that a tree allocates, as the allocator rounds it up, so that `maxmemory` and `kv info` tell the
 * bytes really taken (used_memory of Redis counts the same way). One per tree, used by one thread.
 *
 * A snapshot allocates through a struct mem of its own, whose `parent` is the tree's. The parent counts those bytes as
 * `used` and also as `retained`, so that eviction can ignore memory that comes back when the snapshot ends.
 *
 * A test sets fail_after to make the Nth allocation fail.
 */
#ifndef KV_BASE_MEM_H
#define KV_BASE_MEM_H

#include <stddef.h>
#include <stdint.h>

enum { MEM_AHEAD_BYTES = 4 << 20 };

struct mem {
    size_t used; /* bytes taken now */
    size_t
        retained;  /* the part of `used` that only a snapshot needs: its buffers, and chunks that files have dropped */
    size_t shared; /* bytes saved by sharing: what more would be taken if each chunk had a copy for each reference */
    int64_t fail_after; /* 0: no failure; N: the Nth allocation from now fails, and all later ones */
    struct mem *parent; /* not NULL: this is a snapshot's mem, and only the parent's fields are used; borrowed */
};

/* As malloc and calloc; NULL: no memory. */
void *mem_alloc(struct mem *mem, size_t bytes);
void *mem_calloc(struct mem *mem, size_t bytes);
/* As realloc: if it returns NULL, the old block stays valid. */
void *mem_realloc(struct mem *mem, void *block, size_t bytes);
/* Announces that MEM_AHEAD_BYTES will soon be allocated in small pieces. The kernel then maps their pages at once,
 * which costs a fraction of a page fault for each. They are not counted until they are used. A failure has no
 * consequences. */
void mem_ahead(void);
/* Announces that this block of several pages is about to be written completely. The kernel then maps all its pages at
 * once; a page fault at each page's first write would take half as long again. Does nothing for pages that are mapped
 * already. */
void mem_touch(void *block, size_t bytes);
/* Accepts NULL. */
void mem_free(struct mem *mem, void *block);

#endif
