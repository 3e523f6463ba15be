/* Holds replies until the log is durable up to their index, that is, synced or committed by the shard. Replies are
 * released in index order, and in arrival order for equal indexes. This module does no I/O and reads no clock.
 *
 *    commit_queue_add ──> waiting ──commit_queue_release(index)──> on_release(0)
 *                            ├──────commit_queue_fail(error)─────> on_release(error), or on_release(0) for a read
 *                            └──────commit_queue_remove──────────> no callback
 *
 * A read also waits if it has seen a write that may still be lost. If the disk fails, the read is released without an
 * error: the write is in memory, a snapshot will save it, and reads must stay available.
 */
#ifndef KV_ENGINE_WRITER_COMMIT_QUEUE_H
#define KV_ENGINE_WRITER_COMMIT_QUEUE_H

#include <stddef.h>
#include <stdint.h>

/* One waiting reply, or a sequence of replies that waits for its first one. The caller embeds this struct, zeroes it,
 * sets on_release, and keeps it alive until that callback or commit_queue_remove. */
struct commit_wait {
    /* Called after `wait` has left the queue, so it may be freed or added again. If there is no error, `index` has been
     * raised to the index being released. */
    void (*on_release)(struct commit_wait *wait, int error);
    uint64_t index;
    bool reads;
    uint32_t replies;                    /* number of replies in this entry, for `info` */
    struct commit_queue *queue;          /* NULL if not queued */
    struct commit_wait *next, *previous; /* private to the queue */
};

/* A zeroed queue is empty. */
struct commit_queue {
    struct commit_wait *first, *last;
    size_t count;
};

/* Adds an entry, whose `index` and `reads` must be set. */
void commit_queue_add(struct commit_queue *queue, struct commit_wait *wait);
/* Releases all entries up to `index`. */
void commit_queue_release(struct commit_queue *queue, uint64_t index);
/* Releases all current entries with `error`, because their records will not become durable. Reads get no error. */
void commit_queue_fail(struct commit_queue *queue, int error);
/* Returns the number of waiting replies. Takes linear time. */
uint64_t commit_queue_count_replies(const struct commit_queue *queue);
/* Removes a queued entry without calling on_release. */
void commit_queue_remove(struct commit_wait *wait);

#endif
