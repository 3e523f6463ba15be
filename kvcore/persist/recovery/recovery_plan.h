/* The decisions of recovery, without a disk. Pure. */
#ifndef KV_PERSIST_RECOVERY_RECOVERY_PLAN_H
#define KV_PERSIST_RECOVERY_RECOVERY_PLAN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The first segment to read behind a snapshot with all records up to `held`. `segments` are the sorted first indexes.
 * It is the last segment that begins at or before the next record, else the first of all. `count`: there is no
 * segment. */
size_t plan_first_segment(const uint64_t *segments, size_t count, uint64_t held);

/* The place where the log stops being readable, and what was found behind it. */
struct plan_stop {
    uint64_t bad_index;    /* index of the missing or incomplete record */
    uint64_t held_index;   /* a snapshot has all records up to this index */
    uint64_t synced_index; /* highest synced index that a mark or header behind the stop names; 0: none */
    uint64_t needed_index; /* a damaged snapshot proves that the store had reached this index */
};

/* True: a missing record had been synced, so this is damage. False: this is a torn end, to be cut off. */
bool plan_is_damage(const struct plan_stop *stop);

#endif
