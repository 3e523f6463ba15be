#include "kvcore/coherence/lease_throttle.h"

#include "kvcore/base/limits.h"

enum { REFUSALS_MAX = 3 };

void lease_throttle_count_recall(struct lease_throttle *throttle, uint64_t key, int64_t now_ms)
{
    struct lease_throttle_entry *entry = &throttle->entries[key % LEASE_THROTTLE_ENTRIES];
    if (entry->key != key || now_ms - entry->since_ms >= LEASE_THROTTLE_MS)
        *entry = (struct lease_throttle_entry){.key = key, .since_ms = now_ms};
    entry->refusals = 0;
    if (++entry->recalls >= LEASE_THROTTLE_RECALLS)
        entry->until_ms = now_ms + LEASE_THROTTLE_MS;
}

bool lease_throttle_count_refusal(struct lease_throttle *throttle, uint64_t key, uint64_t version, bool is_own_write)
{
    struct lease_throttle_entry *entry = &throttle->entries[key % LEASE_THROTTLE_ENTRIES];
    if (entry->key != key)
        return false;
    entry->refusals = entry->version == version || is_own_write ? entry->refusals + 1 : 0;
    entry->version = version;
    return entry->refusals >= REFUSALS_MAX;
}
