/* A FIFO of one connection's encoded replies that must not be sent yet. The replies are stored back to back in one
 * buffer. Does no I/O.
 */
#ifndef KV_SERVER_REPLY_QUEUE_H
#define KV_SERVER_REPLY_QUEUE_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/durability.h"

/* The length of one queued reply, and the struct store_wait that it waits for. */
struct reply_queue_entry {
    uint64_t index;
    uint32_t id; /* request id */
    uint32_t len : 28;
    uint32_t level : 3;
    uint32_t reads : 1;
};

/* A zeroed struct is an empty queue. */
struct reply_queue {
    struct buf bytes;   /* the caller appends each reply here, then calls reply_queue_add_last */
    struct buf entries; /* array of struct reply_queue_entry */
};

void reply_queue_close(struct reply_queue *queue);

/* Records that the bytes from `start` to the end of the buffer are the reply to request `id`, and wait for `wait`. On
 * failure, removes those bytes and returns -ENOMEM. */
int reply_queue_add_last(struct reply_queue *queue, uint32_t id, size_t start, const struct durability_wait *wait);

static inline size_t reply_queue_count(const struct reply_queue *queue)
{
    return queue->entries.len / sizeof(struct reply_queue_entry);
}
static inline const struct reply_queue_entry *reply_queue_entries(const struct reply_queue *queue)
{
    return (const struct reply_queue_entry *)(const void *)queue->entries.data;
}
static inline struct durability_wait reply_queue_entry_wait(const struct reply_queue_entry *entry)
{
    return (struct durability_wait){entry->index, (enum durability)entry->level, entry->reads};
}

/* Removes the first `count` replies, whose length is `bytes`. */
void reply_queue_drop(struct reply_queue *queue, size_t count, size_t bytes);

/* Moves replies from the front to `out`, stopping at the first that waits for a log index above `index`. Returns the
 * number of bytes moved, or -ENOMEM. */
int64_t reply_queue_release(struct reply_queue *queue, uint64_t index, struct buf *out);

#endif
