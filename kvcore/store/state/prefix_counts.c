#include "kvcore/store/state/prefix_counts.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/resp/keymap.h"

#include <stdlib.h>

enum {
    EXACT_SAMPLES = 256, /* requests of each second that are all counted */
    SAMPLES_PER_STEP = 2 /* after those, the mean distance between samples grows by one every so many samples */
};

static uint32_t total_of(const struct prefix_entry *entry, bool is_write)
{
    return entry->counts[0][is_write] + entry->counts[1][is_write];
}

static void start_window(struct prefix_table *table, bool keeps_previous)
{
    for (size_t i = 0; i < PREFIX_ENTRIES; i++) {
        struct prefix_entry *entry = &table->entries[i];
        for (size_t is_write = 0; is_write < 2; is_write++) {
            entry->counts[1][is_write] = keeps_previous ? entry->counts[0][is_write] : 0;
            entry->counts[0][is_write] = 0;
        }
        table->ranks[i] = total_of(entry, false) + total_of(entry, true);
    }
}

void prefix_counts_start_second(struct prefix_counts *counts, int64_t now_ms)
{
    counts->skip = counts->samples = 0;
    if (now_ms >= counts->window_end_ms) {
        counts->has_previous_window = counts->window_end_ms && now_ms < counts->window_end_ms + PREFIX_WINDOW_MS;
        counts->window_end_ms = (counts->has_previous_window ? counts->window_end_ms : now_ms) + PREFIX_WINDOW_MS;
        for (size_t depth = 0; depth < PREFIX_DEPTH_MAX; depth++)
            start_window(&counts->tables[depth], counts->has_previous_window);
    }
    counts->second_end_ms = now_ms + 1000 < counts->window_end_ms ? now_ms + 1000 : counts->window_end_ms;
}

/* Returns PREFIX_ENTRIES if the value is missing. The loop has no early exit, so that the compiler can vectorize it. */
static size_t find_first(const uint32_t values[PREFIX_ENTRIES], uint32_t value)
{
    int32_t first = PREFIX_ENTRIES;
    for (int32_t i = 0; i < PREFIX_ENTRIES; i++) {
        int32_t candidate = values[i] == value ? i : PREFIX_ENTRIES;
        first = candidate < first ? candidate : first;
    }
    return (size_t)first;
}

static void count_prefix(struct prefix_table *table, struct bytes prefix, bool is_write, uint32_t weight)
{
    uint32_t hash = crc32c(0, prefix.data, prefix.len);
    size_t found = find_first(table->hashes, hash);
    if (found < PREFIX_ENTRIES &&
        bytes_equal(prefix, bytes_make(table->entries[found].prefix, table->entries[found].len))) {
        table->entries[found].counts[0][is_write] += weight;
        table->ranks[found] += weight;
        return;
    }
    uint32_t least_rank = UINT32_MAX;
    for (size_t i = 0; i < PREFIX_ENTRIES; i++)
        least_rank = table->ranks[i] < least_rank ? table->ranks[i] : least_rank;
    /* Another prefix with the same hash is replaced, so that the hashes stay unique. */
    size_t least = found < PREFIX_ENTRIES ? found : find_first(table->ranks, least_rank);
    struct prefix_entry *entry = &table->entries[least];
    memset(entry->counts, 0, sizeof entry->counts);
    entry->counts[0][is_write] = 1; /* one sample proves only one request */
    entry->len = (uint32_t)prefix.len;
    memcpy(entry->prefix, prefix.data, prefix.len);
    table->hashes[least] = hash;
    table->ranks[least] += weight;
}

static uint32_t mean_distance(uint32_t samples) { return samples < EXACT_SAMPLES ? 1 : samples / SAMPLES_PER_STEP; }

/* Returns the length of a leading "@dbN/", or 0. */
static size_t database_len(struct bytes key)
{
    const char *slash = key.len && key.data[0] == '@' ? memchr(key.data, '/', key.len) : NULL;
    return slash && resp_db_of_name(bytes_make(key.data, (size_t)(slash - key.data))) ? (size_t)(slash + 1 - key.data)
                                                                                      : 0;
}

void prefix_counts_add(struct prefix_counts *counts, struct bytes key, bool is_write)
{
    uint32_t weight = mean_distance(counts->samples++);
    /* A fixed distance could always hit the same step of a client's loop. */
    counts->random = counts->random * 6364136223846793005ull + 1442695040888963407ull;
    counts->skip = (uint32_t)(counts->random >> 32) % (2 * mean_distance(counts->samples) - 1);
    size_t len = key.len < TIMING_KEY_BYTES ? key.len : TIMING_KEY_BYTES, end = database_len(key);
    for (size_t depth = 0; len && depth < PREFIX_DEPTH_MAX; depth++) {
        const char *slash = memchr(key.data + end, '/', len - end);
        end = slash ? (size_t)(slash + 1 - key.data) : len;
        count_prefix(&counts->tables[depth], bytes_make(key.data, end), is_write, weight);
    }
}

static uint64_t requests_of(const struct prefix_entry *entry)
{
    return (uint64_t)total_of(entry, false) + total_of(entry, true);
}

static int compare_busiest_first(const void *a, const void *b)
{
    uint64_t x = requests_of(a), y = requests_of(b);
    return (x < y) - (x > y);
}

void prefix_counts_add_rows(struct prefix_counts *counts, unsigned depth, uint32_t limit, int64_t now_ms,
                            struct kv_fields *fields)
{
    struct prefix_entry sorted[PREFIX_ENTRIES];
    prefix_counts_advance(counts, now_ms);
    memcpy(sorted, counts->tables[depth - 1].entries, sizeof sorted);
    qsort(sorted, PREFIX_ENTRIES, sizeof *sorted, compare_busiest_first);
    int64_t elapsed_ms = now_ms - counts->window_end_ms + (counts->has_previous_window ? 2 : 1) * PREFIX_WINDOW_MS;
    uint64_t window_ms = elapsed_ms > 1000 ? (uint64_t)elapsed_ms : 1000; /* a shorter time would inflate the rates */
    for (size_t i = 0; i < PREFIX_ENTRIES && i < limit && requests_of(&sorted[i]); i++) {
        fields_row(fields);
        fields_bytes(fields, "prefix", bytes_make(sorted[i].prefix, sorted[i].len));
        fields_number(fields, "per_s", (requests_of(&sorted[i]) * 1000 + window_ms / 2) / window_ms);
        fields_number(fields, "reads", total_of(&sorted[i], false));
        fields_number(fields, "writes", total_of(&sorted[i], true));
        fields_number(fields, "window_ms", window_ms);
    }
}
