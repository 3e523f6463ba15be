#include "kvcore/base/liveness.h"

#include "kvcore/base/mem.h"

#include <stdint.h>
#include <sys/mman.h>

static thread_local struct liveness_observer current;
static thread_local size_t unreported_bytes;

struct liveness_observer liveness_observe(struct liveness_observer observer)
{
    struct liveness_observer previous = current;
    current = observer;
    return previous;
}

void liveness_report(size_t bytes)
{
    unreported_bytes += bytes;
    if (unreported_bytes < LIVENESS_STEP_BYTES)
        return;
    unreported_bytes = 0;
    struct liveness_observer observer = liveness_observe((struct liveness_observer){0});
    if (observer.on_progress)
        observer.on_progress(observer.user);
    current = observer;
}

void liveness_discard(void *block, size_t bytes)
{
    enum { LARGE_BYTES = 16 << 20 }; /* the allocator would not keep such a block for reuse */
    if (bytes < LARGE_BYTES)
        return;
    size_t at = -(uintptr_t)block & (LIVENESS_STEP_BYTES - 1); /* aligned for any page size */
    for (; at + LIVENESS_STEP_BYTES <= bytes; at += LIVENESS_STEP_BYTES) {
        (void)madvise((char *)block + at, LIVENESS_STEP_BYTES, MADV_DONTNEED);
        liveness_report(LIVENESS_STEP_BYTES);
    }
}

/* A large destination is usually newly allocated, and page faults would take most of the time. */
void liveness_copy_large(void *to, const void *from, size_t bytes)
{
    for (size_t at = 0; at < bytes; at += LIVENESS_STEP_BYTES) {
        size_t step = bytes - at < LIVENESS_STEP_BYTES ? bytes - at : LIVENESS_STEP_BYTES;
        mem_prefault((char *)to + at, step);
        memcpy((char *)to + at, (const char *)from + at, step);
        liveness_report(step);
    }
}
