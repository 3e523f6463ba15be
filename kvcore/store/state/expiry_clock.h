/* The timeline, by which keys expire. A time to live is a length. The wall clock cannot measure it, since people and
 * NTP set that clock. Pure.
 *
 *   wall clock       12:00 ──────── 12:10 │ 13:10 ─────── 13:20     set an hour ahead by mistake
 *   timeline         12:00 ──────── 12:10 ─────────────── 12:20     goes on as CLOCK_BOOTTIME does
 *   ahead_ns         0                    │ an hour
 *
 * The timeline begins at the wall clock's time and then advances with CLOCK_BOOTTIME, which goes on while the machine
 * sleeps. INVARIANT: every expiry in the tree, the log and the snapshots is a time of the timeline. Clients are shown
 * the wall clock's time instead, which is later by `ahead_ns`; that changes only when somebody sets the wall clock.
 *
 * A RESTART goes on with the timeline of the run before, of which the data directory has an anchor. While the machine
 * has run on, the timeline is exact. After a reboot only the wall clock tells how much time has passed. If it shows a
 * time before the last change, no time counts as passed: no key then lives longer than it still had.
 *
 * The times of changes (mtime, ctime) are the wall clock's, since people and programs compare them with it.
 */
#ifndef KV_STORE_STATE_EXPIRY_CLOCK_H
#define KV_STORE_STATE_EXPIRY_CLOCK_H

#include <stdbool.h>
#include <stdint.h>

struct timeline {
    int64_t offset_ns; /* from CLOCK_BOOTTIME to the timeline */
    int64_t ahead_ns;  /* from the timeline to the wall clock */
};

/* A timeline that begins at the wall clock's time. `mono_ms` and `real_ns` are the clocks' present times (clock.h). */
struct timeline timeline_begin(int64_t mono_ms, int64_t real_ns);

static inline int64_t timeline_now_ns(const struct timeline *timeline, int64_t mono_ms)
{
    return mono_ms * 1000000 + timeline->offset_ns;
}

/* What a restart has to know of a timeline. */
struct timeline_anchor {
    uint64_t run; /* of the machine, in which offset_ns holds (disk_run); 0: unknown */
    struct timeline timeline;
    uint64_t index; /* changes up to this one have their times by another setting of the wall clock */
};

/* Goes on with an earlier timeline in this run of the machine. `last_ns`: the time of the last change; INT64_MIN if it
 * is by another setting of the wall clock. */
struct timeline timeline_continue(const struct timeline_anchor *anchor, uint64_t run, int64_t mono_ms, int64_t real_ns,
                                  int64_t last_ns);

/* Notices if the wall clock has been set since the last call, and adapts ahead_ns. */
void timeline_look(struct timeline *timeline, int64_t mono_ms, int64_t real_ns);

/* Goes by another node's timeline, which showed `now_ns` a moment ago, when a message left there. So the timeline is
 * never behind that, and set back only if it is ahead by more than a message takes. Returns whether it has jumped. */
bool timeline_heed(struct timeline *timeline, int64_t now_ns, int64_t mono_ms);

/* The time of the next change, if the last one had `last_ns`. It is later, so that two changes of a file differ in
 * mtime, unless the wall clock was set back by more than a minute. Then it is the wall clock's time: otherwise all
 * changes would have a time in the future until the clock has caught up, which may take years. */
int64_t timeline_stamp(int64_t last_ns, int64_t real_ns);

#endif
