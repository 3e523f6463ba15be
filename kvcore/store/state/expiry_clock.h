/* The clock by which keys expire. A time to live is a duration, which the wall clock cannot measure because operators
 * and NTP set it. The caller passes in all times.
 *
 *   wall clock       12:00 ──────── 12:10 │ 13:10 ─────── 13:20     set an hour ahead by mistake
 *   expiry clock     12:00 ──────── 12:10 ─────────────── 12:20     follows CLOCK_BOOTTIME
 *   wall_offset_ns   0                    │ one hour
 *
 * The expiry clock starts at the wall clock's time and then advances with CLOCK_BOOTTIME, which keeps counting during
 * suspend. Invariant: every expiry time in the tree, the log and snapshots is on the expiry clock. Clients see
 * wall-clock times, which are later by `wall_offset_ns`. That offset changes only when the wall clock is set.
 *
 * After a restart the clock resumes from a checkpoint in the data directory. It is exact unless the machine has
 * rebooted, in which case only the wall clock shows how much time has passed. If the wall clock is earlier than the
 * last write, no time counts as passed, so no key lives longer than its remaining time to live.
 *
 * Timestamps (mtime, ctime) use the wall clock, because users and programs compare them with it.
 */
#ifndef KV_STORE_STATE_EXPIRY_CLOCK_H
#define KV_STORE_STATE_EXPIRY_CLOCK_H

#include <stdint.h>

struct expiry_clock {
    int64_t offset_ns;      /* expiry clock minus CLOCK_BOOTTIME */
    int64_t wall_offset_ns; /* wall clock minus expiry clock */
};

/* Returns an expiry clock that starts at the wall clock's time. `mono_ms` and `real_ns` are the current times
 * (clock.h). */
struct expiry_clock expiry_clock_start(int64_t mono_ms, int64_t real_ns);

static inline int64_t expiry_clock_now_ns(const struct expiry_clock *clock, int64_t mono_ms)
{
    return mono_ms * 1000000 + clock->offset_ns;
}

/* The state from which the clock resumes after a restart. */
struct expiry_checkpoint {
    uint64_t boot_id; /* the boot for which offset_ns is valid (disk_boot_id); 0 if unknown */
    struct expiry_clock clock;
    uint64_t index; /* writes up to this index were timestamped before the wall clock was last set */
};

/* Resumes the clock from a checkpoint. `last_ns` is the time of the last write, or INT64_MIN if the wall clock has been
 * set since that write. */
struct expiry_clock expiry_clock_resume(const struct expiry_checkpoint *checkpoint, uint64_t boot_id, int64_t mono_ms,
                                        int64_t real_ns, int64_t last_ns);

/* Adjusts wall_offset_ns if the wall clock has been set since the last call. */
void expiry_clock_update(struct expiry_clock *clock, int64_t mono_ms, int64_t real_ns);

/* Synchronizes with another node's expiry clock, which read `now_ns` when that node sent a message. This clock is never
 * left behind that time, and is set back only if it is ahead by more than the message delay. Returns whether it has
 * jumped. */
bool expiry_clock_sync(struct expiry_clock *clock, int64_t now_ns, int64_t mono_ms);

/* Returns the timestamp for the next write, given that of the last one. Timestamps strictly increase, so that two
 * writes to a file differ in mtime. The exception is a wall clock that was set back by more than a minute: its time is
 * then used, because otherwise all timestamps would be in the future until it caught up, possibly for years. */
int64_t expiry_clock_write_time(int64_t last_ns, int64_t real_ns);

#endif
