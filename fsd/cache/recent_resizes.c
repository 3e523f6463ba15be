#include "fsd/cache/recent_resizes.h"

#include <sys/param.h>

static size_t count_of(const struct recent_resizes *resizes) { return MIN(resizes->added, RECENT_RESIZES_MAX); }

void recent_resizes_add(struct recent_resizes *resizes, uint64_t id, uint64_t start, uint64_t end)
{
    size_t i = 0;
    while (i < count_of(resizes) && (resizes->entries[i].id != id || resizes->entries[i].start != start))
        i++;
    if (i == count_of(resizes))
        i = resizes->added++ % RECENT_RESIZES_MAX;
    resizes->entries[i] = (struct recent_resize){id, start, end, .safe_thread = -1};
}

void recent_resizes_on_write_start(struct recent_resizes *resizes, uint64_t id, uint32_t thread)
{
    for (size_t i = 0; i < count_of(resizes); i++)
        if (resizes->entries[i].id == id)
            resizes->entries[i].safe_thread = thread;
}

static bool is_zeroed(const struct recent_resize *resize, uint64_t offset, struct bytes data)
{
    uint64_t start = MAX(resize->start, offset), end = MIN(resize->end, offset + data.len);
    for (uint64_t at = start; at < end; at++)
        if (data.data[at - offset])
            return false;
    return start < end;
}

bool recent_resizes_has_zeroed(const struct recent_resizes *resizes, uint64_t id, uint32_t thread, uint64_t offset,
                               struct bytes data)
{
    for (const struct recent_resize *resize = resizes->entries; resize < resizes->entries + count_of(resizes); resize++)
        if (resize->id == id && resize->safe_thread != thread && is_zeroed(resize, offset, data))
            return true;
    return false;
}

void recent_resizes_drop(struct recent_resizes *resizes, uint64_t id)
{
    for (size_t i = 0; i < count_of(resizes); i++)
        if (resizes->entries[i].id == id)
            resizes->entries[i].id = 0;
}
