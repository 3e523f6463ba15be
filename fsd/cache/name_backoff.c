#include "fsd/cache/name_backoff.h"

static unsigned index_of_dir(uint64_t dir) { return (unsigned)(dir * 0x9e3779b97f4a7c15ull >> 32) % NAME_BACKOFF_DIRS; }

static bool is_current(struct name_backoff_entry entry, uint64_t key, int64_t now_ms)
{
    return entry.key == key && now_ms < entry.end_ms;
}

void name_backoff_on_recall(struct name_backoff *backoff, uint64_t dir, uint64_t hash, bool holds_lock, int64_t now_ms)
{
    backoff->names[hash % NAME_BACKOFF_NAMES] = (struct name_backoff_entry){hash, now_ms + NAME_BACKOFF_MS};
    if (holds_lock)
        backoff->dirs[index_of_dir(dir)] = (struct name_backoff_entry){dir, now_ms + NAME_BACKOFF_MS};
}

void name_backoff_on_wait(struct name_backoff *backoff, int64_t now_ms)
{
    backoff->all_end_ms = now_ms + NAME_BACKOFF_ALL_MS;
}

bool name_backoff_has(const struct name_backoff *backoff, uint64_t dir, uint64_t hash, int64_t now_ms)
{
    return now_ms < backoff->all_end_ms || is_current(backoff->names[hash % NAME_BACKOFF_NAMES], hash, now_ms) ||
           is_current(backoff->dirs[index_of_dir(dir)], dir, now_ms);
}
