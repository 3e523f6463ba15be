/* Slows the writers down to the speed of the disk, so that the event loop rarely waits for it. Does no I/O and reads no
 * clock.
 *
 * The page cache accepts records faster than a disk writes them. Without a limit, one sync would queue all of them at
 * the device. The file system's journal, and so the loop's next write(2), would wait behind them, and a snapshot would
 * get no share of the disk. The thread pool therefore writes the log back in small steps (aof_write_back), apart from
 * its syncs. A sync that no reply waits for starts only when the write-back has caught up.
 *
 * A write always executes at once, but its reply waits while this node or an in-sync replica is behind. Its client thus
 * sends no more than it has in flight. A small write waits only if small writes alone are too many, so a load of large
 * values does not delay it.
 *
 * On some file systems, such as overlayfs and ZFS, a write-back does nothing. The unsynced bytes therefore have a limit
 * too, which follows the duration of the syncs.
 *
 * Rejected: delaying a write before it executes, which could stop a script halfway. Limiting only the unsynced bytes:
 * syncs that are short enough for the loop would cap the writers at a fifth of the disk's speed.
 */
#ifndef KV_ENGINE_WRITER_FLOW_CONTROL_H
#define KV_ENGINE_WRITER_FLOW_CONTROL_H

#include <stdint.h>

enum {
    FLOW_LARGE_WRITE_BYTES = 4096, /* the records of a small write are shorter */
    FLOW_BYTES_MAX = 2 << 20,      /* that may wait for the next write-back */
    FLOW_UNSYNCED_BYTES_MIN = 4 << 20,
    FLOW_UNSYNCED_BYTES_MAX = 64 << 20,
};

/* The writes whose replies must wait. The numbers are part of the protocol between members. */
enum backpressure { BACKPRESSURE_NONE, BACKPRESSURE_LARGE, BACKPRESSURE_ALL };

static inline bool backpressure_applies(enum backpressure pressure, uint64_t bytes)
{
    return pressure >= (bytes >= FLOW_LARGE_WRITE_BYTES ? BACKPRESSURE_LARGE : BACKPRESSURE_ALL);
}

struct flow_control {
    uint64_t bytes;       /* logged since the last write-back started */
    uint64_t small_bytes; /* the part from small writes, which also accumulates under backpressure */
    uint64_t unsynced_bytes_max;
    bool is_sync_due;   /* the caller sets this periodically */
    unsigned deferrals; /* write-backs that have started since then */
};

/* The state of the log. */
struct flow_input {
    uint64_t unsynced_bytes;
    bool is_syncing, is_writing_back;
    bool has_waiters; /* for records that no write-back has covered yet */
    enum backpressure pressure;
};

enum flow_action { FLOW_WAIT, FLOW_WRITE_BACK, FLOW_SYNC };

void flow_control_init(struct flow_control *flow);

/* Adds the records of one write. Returns whether its reply must wait. */
bool flow_control_add(struct flow_control *flow, uint64_t bytes, enum backpressure pressure);

/* Returns the job that the caller must start now. The start of a write-back releases the replies, except under
 * backpressure. */
enum flow_action flow_control_step(struct flow_control *flow, const struct flow_input *input);
/* Call this after each sync, with the bytes that it has covered. */
void flow_control_end_sync(struct flow_control *flow, uint64_t bytes, int64_t duration_ms);

/* Return the backpressure that the log needs on a primary or a single node, and on a replica. */
enum backpressure flow_control_backpressure(const struct flow_control *flow, uint64_t unsynced_bytes);
enum backpressure flow_control_replica_backpressure(const struct flow_control *flow, uint64_t unsynced_bytes);

#endif
