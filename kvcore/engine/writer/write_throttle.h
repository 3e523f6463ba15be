/* Slows the writers of a shard down to the speed of the primary's disk. Does no I/O and reads no clock.
 *
 * The page cache accepts records faster than a disk writes them. Without a limit, the backlog grows until the kernel
 * blocks the event loop, and a sync takes so long that the disk counts as hung.
 *
 * The records since the start of the last sync form the next batch. A batch should be synced within
 * WRITE_THROTTLE_SYNC_MS, so its limit follows the duration of the syncs. A write that finds the batch full is executed
 * as usual, but its reply waits until the sync of that batch starts. Its client thus sends no more than it has in
 * flight. A small write waits only if small writes alone fill the batch, so a load of large values does not delay it.
 *
 * Rejected: delaying a write before it executes. That needs a second queue, and could stop a script halfway.
 */
#ifndef KV_ENGINE_WRITER_WRITE_THROTTLE_H
#define KV_ENGINE_WRITER_WRITE_THROTTLE_H

#include <stdbool.h>
#include <stdint.h>

enum {
    WRITE_THROTTLE_SYNC_MS = 700,
    WRITE_THROTTLE_LARGE_BYTES = 4096, /* the records of a small write are shorter */
    WRITE_THROTTLE_BATCH_BYTES_MIN = 4 << 20,
    WRITE_THROTTLE_BATCH_BYTES_MAX = 64 << 20, /* bounds the first long sync if a fast disk becomes slow */
};

struct write_throttle {
    uint64_t limit_bytes;
    uint64_t batch_bytes, small_bytes; /* the next batch, and its part from small writes */
    uint64_t syncing_bytes;            /* the batch that is being synced, or 0 */
    int64_t sync_started_ms;
};

void write_throttle_init(struct write_throttle *throttle);

/* Adds the records of one client's write to the next batch. Returns whether the reply must wait. */
bool write_throttle_add(struct write_throttle *throttle, uint64_t bytes, int64_t now_ms);
/* Returns whether a sync should start now, so that the disk works while the writers fill the next batch. */
bool write_throttle_is_sync_due(const struct write_throttle *throttle);

void write_throttle_begin_sync(struct write_throttle *throttle, int64_t now_ms);
void write_throttle_end_sync(struct write_throttle *throttle, int64_t duration_ms);

#endif
