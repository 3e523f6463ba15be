#include "kvcore/persist/aof/offset_index.h"

/* Age 0 is the newest entry. */
static const struct offset_entry *entry_by_age(const struct offset_index *offsets, uint64_t age)
{
    return &offsets->ring[(offsets->added - 1 - age) % OFFSET_INDEX_ENTRIES];
}

void offset_index_add(struct offset_index *offsets, struct offset_entry entry)
{
    const struct log_offset *last = offsets->added ? &entry_by_age(offsets, 0)->start : NULL;
    if (!last || entry.start.segment != last->segment || entry.start.offset >= last->offset + OFFSET_INDEX_STEP_BYTES)
        offsets->ring[offsets->added++ % OFFSET_INDEX_ENTRIES] = entry;
}

struct offset_entry offset_index_find(const struct offset_index *offsets, struct log_end theirs, struct log_end ours)
{
    for (uint64_t age = 0; offsets && age < offsets->added && age < OFFSET_INDEX_ENTRIES; age++) {
        const struct offset_entry *entry = entry_by_age(offsets, age);
        if (log_end_reaches(theirs, entry->record) && log_end_reaches(ours, entry->record))
            return *entry;
    }
    return (struct offset_entry){0};
}
