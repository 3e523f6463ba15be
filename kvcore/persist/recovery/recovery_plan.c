#include "kvcore/persist/recovery/recovery_plan.h"

size_t recovery_plan_first_segment(const uint64_t *segments, size_t count, uint64_t snapshot_index)
{
    size_t first = 0;
    for (size_t i = 0; i < count; i++)
        if (segments[i] <= snapshot_index + 1)
            first = i;
    return first;
}

/* The log may lack records that the snapshot has, because a snapshot does not wait for the log to be synced. */
bool recovery_plan_is_corrupt(const struct recovery_stop *stop)
{
    uint64_t first_missing = stop->bad_index > stop->snapshot_index ? stop->bad_index : stop->snapshot_index + 1;
    return stop->synced_index >= first_missing || stop->needed_index >= first_missing;
}
