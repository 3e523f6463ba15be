/* The two decisions of recovery: where replay starts, and whether an unreadable log is torn or corrupt. This module
 * does no I/O.
 */
#ifndef KV_PERSIST_RECOVERY_RECOVERY_PLAN_H
#define KV_PERSIST_RECOVERY_RECOVERY_PLAN_H

#include <stddef.h>
#include <stdint.h>

/* Returns the position in `segments`, the sorted first indexes, at which replay starts after a snapshot of
 * `snapshot_index`. That is the last segment that starts at or before the next record, or else the first segment.
 * Returns 0 if `count` is 0. */
size_t recovery_plan_first_segment(const uint64_t *segments, size_t count, uint64_t snapshot_index);

/* Describes the point at which the log becomes unreadable, and what was found after it. */
struct recovery_stop {
    uint64_t bad_index;      /* index of the missing or incomplete record */
    uint64_t snapshot_index; /* the loaded snapshot has all records up to this index */
    uint64_t synced_index;   /* highest synced index in any later marker or header, or 0 */
    uint64_t needed_index;   /* a corrupt snapshot proves that the store had reached this index */
};

/* Returns true if a missing record had been synced, which is corruption, and false for a torn tail that can be
 * truncated. */
bool recovery_plan_is_corrupt(const struct recovery_stop *stop);

#endif
