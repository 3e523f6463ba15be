/* Loads memory into the processor's cache before it is needed. Nodes lie in memory in no order: waiting for them is
 * most of a short request's time, and of a listing's. */
#ifndef KV_BASE_PREFETCH_H
#define KV_BASE_PREFETCH_H

/* Begins to load the cache line at `at`, which need not be a valid address. The empty asm keeps GCC from dropping the
 * calls: it takes a function that only prefetches for one without effects. */
static inline void fetch_line(const void *at)
{
    __builtin_prefetch(at);
    __asm__ volatile("");
}

#endif
