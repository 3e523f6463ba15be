#include "kvcore/server/reply_queue.h"

#include "kvcore/base/limits.h"

#include <errno.h>

static_assert(MESSAGE_BYTES_MAX < 1u << 28, "the length of a reply fits into an entry");
static_assert(DURABILITY_THROTTLED_SYNCED < 8, "a durability level fits into an entry");

void reply_queue_close(struct reply_queue *queue)
{
    buf_close(&queue->bytes);
    buf_close(&queue->entries);
}

int reply_queue_add_last(struct reply_queue *queue, uint32_t id, size_t start, const struct durability_wait *wait)
{
    struct reply_queue_entry entry = {.index = wait->index,
                                      .id = id,
                                      .len = (uint32_t)(queue->bytes.len - start) & ((1u << 28) - 1),
                                      .level = wait->level & 7u,
                                      .reads = wait->is_read};
    int rc = buf_append(&queue->entries, &entry, sizeof entry);
    if (rc < 0)
        queue->bytes.len = start;
    return rc;
}

void reply_queue_drop(struct reply_queue *queue, size_t count, size_t bytes)
{
    if (count == reply_queue_count(queue)) {
        reply_queue_close(queue);
        return;
    }
    buf_consume(&queue->bytes, bytes);
    buf_consume(&queue->entries, count * sizeof(struct reply_queue_entry));
}

/* In the common case, all replies are released and `out` is empty. The buffer then becomes the output without a
 * copy. */
static int move(struct reply_queue *queue, size_t bytes, struct buf *out)
{
    if (bytes == queue->bytes.len && out->len == 0) {
        buf_close(out);
        *out = queue->bytes;
        queue->bytes = (struct buf){0};
        return 0;
    }
    int rc = buf_append(out, queue->bytes.data, bytes);
    if (rc == 0)
        buf_consume(&queue->bytes, bytes);
    return rc;
}

int64_t reply_queue_release(struct reply_queue *queue, uint64_t index, struct buf *out)
{
    const struct reply_queue_entry *entries = reply_queue_entries(queue);
    size_t count = reply_queue_count(queue), done = 0, bytes = 0;
    for (; done < count && entries[done].index <= index; done++)
        bytes += entries[done].len;
    int rc = move(queue, bytes, out);
    if (rc < 0)
        return rc;
    if (done == count)
        reply_queue_close(queue); /* an idle connection holds no buffer */
    else
        buf_consume(&queue->entries, done * sizeof *entries);
    return (int64_t)bytes;
}
