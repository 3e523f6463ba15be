/* A store's memory: how much its data may take, updated while it runs, and how long the allocator keeps freed memory.
 *
 * If the user has set maxmemory, that counts, with a warning if the machine or its container allows less. Otherwise
 * memory_limit.h determines the limit anew once a second, and each time the data have grown by MEMORY_STEP_BYTES.
 */
#ifndef KV_ENGINE_MEMORY_H
#define KV_ENGINE_MEMORY_H

#include "kvcore/engine/memory_limit.h"
#include "kvcore/store/exec/store.h"

#include <uv.h>

enum { MEMORY_STEP_BYTES = 8 << 20, MEMORY_LOOK_MS = 1000, MEMORY_TELL_AGAIN_MS = 60000 };

struct memory {
    struct store *store;
    bool given;              /* the user has set maxmemory */
    bool tight;              /* the data take so much that freed memory must not be kept for long */
    uint64_t seen_used;      /* memory of the data at the last look */
    uint64_t told_refused;   /* refused changes that the log has told of */
    int64_t told_ms;         /* when it did; 0: never */
    const char *told_advice; /* the cause that it gave */
    struct memory_limit limit;
    struct memory_room room; /* the limit at the last look */
    uv_timer_t timer;
};

/* Called before the store exists: returns the limit for its options. `given_bytes`: the user's maxmemory; 0: none. */
uint64_t memory_open(struct memory *memory, uint64_t given_bytes);
void memory_begin(struct memory *memory, uv_loop_t *loop, struct store *store);
/* Closes the timer. The struct may be freed when the loop has closed another handle after this call. */
void memory_end(struct memory *memory);

/* To be called with each change. */
void memory_mind(struct memory *memory);

void memory_add_info(const struct memory *memory, struct kv_fields *fields);

#endif
