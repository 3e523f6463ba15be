#include "kvcore/store/state/slowlog.h"

#include <ctype.h>
#include <errno.h>
#include <stdlib.h>

static const struct {
    const char *cause, *field;
} phases[PHASE_COUNT] = {
    [PHASE_RUN] = {"run", "run_us"},
    [PHASE_DISK] = {"disk", "disk_us"},
    [PHASE_REPLICA] = {"replica", "replica_us"},
    [PHASE_RECALL] = {"recall", "recall_us"},
    [PHASE_MIGRATION] = {"migration", "migration_us"},
    [PHASE_BUCKET] = {"bucket", "bucket_us"},
};

static struct slowlog_entry *entry_of(const struct slowlog *slowlog, uint64_t id)
{
    return &slowlog->entries[id % slowlog->capacity];
}

int slowlog_configure(struct slowlog *slowlog, int64_t threshold_ms, uint32_t capacity)
{
    if (capacity != slowlog->capacity) {
        struct slowlog resized = {.total = slowlog->total,
                                  .entries = capacity ? calloc(capacity, sizeof *resized.entries) : NULL,
                                  .capacity = capacity,
                                  .count = slowlog->count < capacity ? slowlog->count : capacity};
        if (capacity && !resized.entries)
            return -ENOMEM;
        for (uint64_t id = resized.total; id > resized.total - resized.count; id--)
            *entry_of(&resized, id) = *entry_of(slowlog, id);
        free(slowlog->entries);
        *slowlog = resized;
    }
    slowlog->threshold_ns = threshold_ms * 1000000;
    return 0;
}

void slowlog_close(struct slowlog *slowlog)
{
    free(slowlog->entries);
    *slowlog = (struct slowlog){0};
}

struct slowlog_entry *slowlog_add(struct slowlog *slowlog)
{
    slowlog->total++;
    if (!slowlog->capacity)
        return NULL;
    slowlog->count += slowlog->count < slowlog->capacity;
    struct slowlog_entry *entry = entry_of(slowlog, slowlog->total);
    entry->id = slowlog->total;
    return entry;
}

static void add_phases(const struct slowlog_entry *entry, struct kv_fields *fields)
{
    int64_t queue_ns = entry->duration_ns;
    enum timing_phase longest = PHASE_RUN;
    for (enum timing_phase phase = 0; phase < PHASE_COUNT; phase++) {
        queue_ns -= entry->phase_ns[phase];
        longest = entry->phase_ns[phase] > entry->phase_ns[longest] ? phase : longest;
    }
    fields_bytes(fields, "cause", bytes_of(queue_ns > entry->phase_ns[longest] ? "queue" : phases[longest].cause));
    fields_number(fields, "queue_us", (uint64_t)queue_ns / 1000);
    for (enum timing_phase phase = 0; phase < PHASE_COUNT; phase++)
        fields_number(fields, phases[phase].field, (uint64_t)entry->phase_ns[phase] / 1000);
}

/* A Redis command is in upper case, which tells it from the operation of the same name. */
static void add_operation(const struct slowlog_entry *entry, struct kv_fields *fields)
{
    char name[32];
    size_t len = 0;
    for (; entry->command && entry->command[len] && len < sizeof name; len++)
        name[len] = (char)toupper(entry->command[len]);
    fields_bytes(fields, "operation", len ? bytes_make(name, len) : bytes_of(kv_op_info(entry->op)->name));
}

static void add_row(const struct slowlog_entry *entry, struct kv_fields *fields)
{
    const struct session_label *client = &entry->client, *holder = &entry->holder;
    fields_row(fields);
    fields_number(fields, "id", entry->id);
    fields_number(fields, "time_ms", (uint64_t)entry->time_ms);
    fields_number(fields, "duration_us", (uint64_t)entry->duration_ns / 1000);
    add_operation(entry, fields);
    fields_bytes(fields, "key", bytes_make(entry->key, entry->key_len));
    fields_number(fields, "requests", entry->count);
    fields_number(fields, "session", client->id);
    fields_bytes(fields, "client", bytes_of(client->mount[0] ? client->mount : client->client));
    fields_bytes(fields, "address", bytes_of(client->address));
    fields_bytes(fields, "user", bytes_of(client->user));
    add_phases(entry, fields);
    fields_number(fields, "mount_session", holder->id);
    fields_bytes(fields, "mount", bytes_of(holder->mount[0] ? holder->mount : holder->client));
    fields_bytes(fields, "mount_address", bytes_of(holder->address));
}

void slowlog_add_rows(const struct slowlog *slowlog, uint64_t since, uint32_t limit, struct kv_fields *fields)
{
    for (uint32_t age = 0; age < slowlog->count && age < limit && slowlog->total - age > since; age++)
        add_row(entry_of(slowlog, slowlog->total - age), fields);
}

void slowlog_add_info(const struct slowlog *slowlog, struct kv_fields *fields)
{
    fields_gauge(fields, "slowlog.threshold_us", (uint64_t)slowlog->threshold_ns / 1000,
                 "The latency from which a request enters the slow log.");
    fields_gauge(fields, "slowlog.entries", slowlog->count, "Entries in the slow log.");
    fields_counter(fields, "slowlog.added", slowlog->total, "Entries that were added to the slow log.");
}
