#include "kvcore/topology/locator.h"

#include <stdio.h>
#include <string.h>

static bool is_live(const struct locator_entry *entry, int64_t now_ms)
{
    return entry->address[0] && now_ms - entry->added_ms < LOCATOR_EXPIRY_MS;
}

static bool has_fresh_result(const struct locator_entry *entry, int64_t now_ms)
{
    return entry->has_result && now_ms - entry->result_ms < LOCATOR_EXPIRY_MS;
}

/* Returns the index of the address, or -1 if it is not a live candidate. */
static int find(const struct locator *locator, const char *address, int64_t now_ms)
{
    for (int i = 0; i < LOCATOR_ENTRIES_MAX; i++)
        if (is_live(&locator->entries[i], now_ms) && strcmp(locator->entries[i].address, address) == 0)
            return i;
    return -1;
}

bool locator_add(struct locator *locator, const char *address, bool is_seed, int64_t now_ms)
{
    int index = find(locator, address, now_ms);
    if (index >= 0) {
        locator->entries[index].added_ms = now_ms;
        locator->entries[index].is_seed &= is_seed;
        return false;
    }
    for (int i = 0; address[0] && i < LOCATOR_ENTRIES_MAX; i++) {
        struct locator_entry *entry = &locator->entries[i];
        if (is_live(entry, now_ms))
            continue;
        *entry = (struct locator_entry){.is_seed = is_seed, .is_due = true, .added_ms = now_ms};
        snprintf(entry->address, sizeof entry->address, "%s", address);
        return true;
    }
    return false;
}

static void set_result(struct locator *locator, struct locator_entry *entry, uint64_t id, int64_t now_ms)
{
    bool is_new_peer = id && (id != entry->id || !has_fresh_result(entry, now_ms));
    entry->in_flight = false;
    entry->has_result = true;
    entry->id = id;
    entry->result_ms = now_ms;
    entry->result_sent_at = entry->sent_at;
    if (!is_new_peer)
        return;
    entry->id_since = ++locator->clock;
    /* The peer's recorded address must be probed again before the peer counts as moved. */
    for (int i = 0; i < LOCATOR_ENTRIES_MAX; i++)
        locator->entries[i].is_due |= locator->entries[i].id != id;
}

const char *locator_next_probe(struct locator *locator, int64_t now_ms)
{
    for (int i = 0; i < LOCATOR_ENTRIES_MAX; i++) {
        struct locator_entry *entry = &locator->entries[i];
        bool is_overdue = now_ms - entry->sent_ms >= LOCATOR_PROBE_MS;
        if (!is_live(entry, now_ms) || !(is_overdue || (entry->is_due && !entry->in_flight)))
            continue;
        if (entry->in_flight)
            set_result(locator, entry, 0, now_ms);
        entry->is_due = false;
        entry->in_flight = true;
        entry->sent_ms = now_ms;
        entry->sent_at = ++locator->clock;
        return entry->address;
    }
    return NULL;
}

void locator_report(struct locator *locator, const char *address, uint64_t id, int64_t now_ms)
{
    int index = find(locator, address, now_ms);
    if (index >= 0)
        set_result(locator, &locator->entries[index], id, now_ms);
}

uint64_t locator_id_at(const struct locator *locator, const char *address, int64_t now_ms)
{
    int index = find(locator, address, now_ms);
    return index >= 0 && has_fresh_result(&locator->entries[index], now_ms) ? locator->entries[index].id : 0;
}

const char *locator_find_moved(const struct locator *locator, uint64_t id, const char *recorded, int64_t now_ms)
{
    int index = find(locator, recorded, now_ms);
    const struct locator_entry *old = index < 0 ? NULL : &locator->entries[index];
    if (!old || !has_fresh_result(old, now_ms) || old->id == id)
        return NULL;
    for (int i = 0; i < LOCATOR_ENTRIES_MAX; i++) {
        const struct locator_entry *entry = &locator->entries[i];
        if (is_live(entry, now_ms) && has_fresh_result(entry, now_ms) && entry->id == id && !entry->is_seed &&
            entry->id_since < old->result_sent_at && member_address_may_replace(entry->address, recorded))
            return entry->address;
    }
    return NULL;
}
