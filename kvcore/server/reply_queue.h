/* Encoded answers of one connection that may not leave yet. They lie behind each other in one buffer, in the order in
 * which they came, and leave from the front. Pure.
 */
#ifndef KV_SERVER_REPLY_QUEUE_H
#define KV_SERVER_REPLY_QUEUE_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/durability.h"

/* What is noted of each answer. */
struct held_note {
    uint64_t index;
    uint32_t id; /* of the message that it answers */
    uint32_t len : 28;
    uint32_t level : 2;
    uint32_t reads : 1;
};

/* Zeroed: no answers. */
struct held {
    struct buf bytes; /* the owner appends each answer here, then calls held_note_last */
    struct buf notes; /* array of struct held_note */
};

void held_close(struct held *held);

/* Notes that the answer to `id`, which begins at `start` of the buffer and ends where that ends, waits for `wait`.
 * -ENOMEM: the answer is removed. */
int held_note_last(struct held *held, uint32_t id, size_t start, const struct durability_wait *wait);

static inline size_t held_count(const struct held *held) { return held->notes.len / sizeof(struct held_note); }
static inline const struct held_note *held_notes(const struct held *held)
{
    return (const struct held_note *)(const void *)held->notes.data;
}
static inline struct durability_wait held_wait(const struct held_note *note)
{
    return (struct durability_wait){note->index, (enum durability)note->level, note->reads};
}

/* Moves the answers at the front to `out`, up to the first that waits for a change behind `index`. Returns how many
 * bytes these are, or -ENOMEM. */
int64_t held_release(struct held *held, uint64_t index, struct buf *out);

#endif
