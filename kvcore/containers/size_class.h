/* The allocator's size classes, so that a growing array can use every byte of each allocation.
 *
 * These are jemalloc's classes: multiples of 16 up to 128, then four classes per doubling (160, 192, 224, 256, 320,
 * ...). With another allocator they are still reasonable growth steps.
 */
#ifndef KV_CONTAINERS_SIZE_CLASS_H
#define KV_CONTAINERS_SIZE_CLASS_H

#include <stddef.h>

/* Returns the smallest size class of at least `bytes`, which must be positive. */
static inline size_t size_class_ceil(size_t bytes)
{
    size_t spacing = 16;
    if (bytes > 128)
        spacing = (size_t)1 << (61 - __builtin_clzll(bytes - 1));
    return (bytes + spacing - 1) & ~(spacing - 1);
}

#endif
