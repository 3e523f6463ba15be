/* Lets a thread send heartbeats while one long operation blocks its event loop.
 *
 * Code that copies, checksums or writes an unbounded number of bytes reports them here. After every LIVENESS_STEP_BYTES
 * the thread's observer is called, which may send heartbeats. A thread that is paused, or blocked on a dead disk,
 * reports nothing, so its peers still detect the failure. A bounded wait may report, as in kvcore/os/blocking.h.
 *
 * The observer is thread-local, because the reports come from low-level code that has no context pointer. It runs in
 * the middle of the operation, so it must not touch the store, the log or a client's connection.
 *
 * Rejected: longer timeouts for large requests, which would also delay the detection of a real failure; and sending
 * heartbeats concurrently with the event loop, which would have to share its connections and TLS state.
 */
#ifndef KV_BASE_LIVENESS_H
#define KV_BASE_LIVENESS_H

#include <stddef.h>
#include <string.h>

enum {
    LIVENESS_STEP_BYTES = 1 << 20,
    LIVENESS_ITEM_BYTES = 1024,    /* nominal cost of one small unit of work, such as a key */
    LIVENESS_COMPONENT_BYTES = 64, /* nominal cost of one component of a key */
};

struct liveness_observer {
    void (*on_progress)(void *user); /* may be NULL */
    void *user;
};

/* Sets the calling thread's observer and returns the previous one. The observer is never called recursively. */
struct liveness_observer liveness_observe(struct liveness_observer observer);

/* Reports that the calling thread has processed this many bytes. */
void liveness_report(size_t bytes);

/* Returns the pages of a large block to the kernel in steps, discarding its contents. Call this before freeing the
 * block. */
void liveness_discard(void *block, size_t bytes);

void liveness_copy_large(void *to, const void *from, size_t bytes);

/* Like memcpy, and accepts NULL with a length of 0. Reports progress only if there is more than one step to copy, so
 * the observer never runs inside the encoding of a small message. */
static inline void liveness_copy(void *to, const void *from, size_t bytes)
{
    if (bytes > LIVENESS_STEP_BYTES)
        liveness_copy_large(to, from, bytes);
    else if (bytes)
        memcpy(to, from, bytes);
}

#endif
