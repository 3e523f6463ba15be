/* CPU cache prefetching. Inodes are scattered in memory, so cache misses dominate the cost of short requests and of
 * directory listings.
 */
#ifndef KV_BASE_PREFETCH_H
#define KV_BASE_PREFETCH_H

/* Starts loading the cache line at `at`, which need not be a valid address. The empty asm stops GCC from treating a
 * function that only prefetches as free of side effects and removing its calls. */
static inline void prefetch_line(const void *at)
{
    __builtin_prefetch(at);
    __asm__ volatile("");
}

#endif
