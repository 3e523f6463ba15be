#include "fsd/cache/recent_resizes.h"

#include <sys/param.h>

static size_t count_of(const struct recent_resizes *resizes) { return MIN(resizes->added, RECENT_RESIZES_MAX); }

/* A free entry has the id 0 and the start 0. */
static struct recent_resize *find(struct recent_resizes *resizes, uint64_t id, uint64_t start)
{
    for (size_t i = 0; i < count_of(resizes); i++)
        if (resizes->entries[i].id == id && resizes->entries[i].start == start)
            return &resizes->entries[i];
    return NULL;
}

bool recent_resizes_add(struct recent_resizes *resizes, uint64_t id, uint64_t start, uint64_t end)
{
    struct recent_resize *old = find(resizes, id, start), *entry = old ? old : find(resizes, 0, 0);
    if (!entry)
        entry = &resizes->entries[resizes->added++ % RECENT_RESIZES_MAX];
    *entry = (struct recent_resize){.id = id, .start = start, .end = end};
    return !old;
}

void recent_resizes_cancel(struct recent_resizes *resizes, uint64_t id, uint64_t start)
{
    struct recent_resize *entry = find(resizes, id, start);
    if (entry)
        *entry = (struct recent_resize){0};
}

static struct resizing_worker *find_worker(struct recent_resizes *resizes, uint32_t thread)
{
    for (size_t i = 0; i < RECENT_RESIZES_WORKERS_MAX; i++)
        if (resizes->workers[i].thread == thread)
            return &resizes->workers[i];
    return NULL;
}

void recent_resizes_add_worker(struct recent_resizes *resizes, uint32_t thread, uint64_t id, uint64_t size)
{
    struct resizing_worker *worker = find_worker(resizes, 0);
    if (worker)
        *worker = (struct resizing_worker){id, size, .thread = thread};
}

void recent_resizes_remove_worker(struct recent_resizes *resizes, uint32_t thread)
{
    struct resizing_worker *worker = find_worker(resizes, thread);
    if (worker)
        *worker = (struct resizing_worker){0};
}

void recent_resizes_on_write_start(struct recent_resizes *resizes, uint64_t id, uint32_t thread)
{
    for (size_t i = 0; i < count_of(resizes); i++)
        if (resizes->entries[i].id == id)
            resizes->entries[i].safe_threads |= 1ull << thread % 64;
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
        if (resize->id == id && !(resize->safe_threads & 1ull << thread % 64) && is_zeroed(resize, offset, data))
            return true;
    return false;
}

void recent_resizes_drop(struct recent_resizes *resizes, uint64_t id)
{
    for (size_t i = 0; i < count_of(resizes); i++)
        if (resizes->entries[i].id == id)
            resizes->entries[i] = (struct recent_resize){0};
}
