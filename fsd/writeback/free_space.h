/* Estimates how much data the store still accepts, so that a mount does not buffer writes that are likely to fail.
 *
 * The estimate is the last reply to `statfs`, less the data buffered since. No call waits for a query. A query is sent
 * once a second, and more often while programs write. If a query fails, the last estimate stays in use.
 *
 * The store reserves nothing, so other clients can still fill it before a buffered write arrives.
 */
#ifndef KV_FSD_WRITEBACK_FREE_SPACE_H
#define KV_FSD_WRITEBACK_FREE_SPACE_H

#include "fsd/cache/write_buffer.h"
#include "kvcore/rpc/backend.h"

#include <uv.h>

/* All fields are private. */
struct free_space {
    struct kv_call call; /* must be first */
    struct backend *backend;
    const struct write_buffer *buffer;
    uv_timer_t timer;
    bool in_flight, is_stopped;
    uint64_t queried_ms;
    uint64_t writable_bytes;  /* from the last reply; 0 before the first */
    uint64_t used_bytes;      /* buffered data that the last reply may not include */
    uint64_t next_used_bytes; /* the same for the query in flight */
};

/* Borrows all arguments. Sends no query yet. */
void free_space_init(struct free_space *space, uv_loop_t *loop, struct backend *backend,
                     const struct write_buffer *buffer);
/* Sends no more queries. Call this before closing the backend. */
void free_space_stop(struct free_space *space);
/* The loop must run once more afterwards. */
void free_space_close(struct free_space *space);

/* Call this before sending a program's request. May send a query, which shares that request's round trip. */
void free_space_on_request(struct free_space *space, const struct kv_request *request);
/* Records that this much data has been buffered. May send a query. */
void free_space_on_buffered(struct free_space *space, size_t bytes);

/* Returns how many more bytes may be buffered. */
uint64_t free_space_budget(const struct free_space *space);
/* Returns whether other clients are unlikely to fill the store before the next query. */
bool free_space_is_ample(const struct free_space *space);

#endif
