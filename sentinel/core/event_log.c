#include "sentinel/core/event_log.h"

#include <stdio.h>

void event_log_add(struct event_log *log, int64_t time_ns, const char *name, const char *event, const char *text)
{
    uint64_t last = log->count ? log->ring[(log->count - 1) % EVENT_LOG_ENTRIES].number : 0;
    uint64_t time_us = (uint64_t)time_ns / 1000;
    struct event_log_entry *added = &log->ring[log->count++ % EVENT_LOG_ENTRIES];
    *added = (struct event_log_entry){
        .number = time_us > last ? time_us : last + 1, .time_ns = time_ns, .name = name, .event = event};
    snprintf(added->text, sizeof added->text, "%s", text);
}

void event_log_add_rows(const struct event_log *log, struct bytes name, uint64_t since, struct kv_fields *fields)
{
    uint64_t first = log->count > EVENT_LOG_ENTRIES ? log->count - EVENT_LOG_ENTRIES : 0;
    for (uint64_t i = first; i < log->count; i++) {
        const struct event_log_entry *event = &log->ring[i % EVENT_LOG_ENTRIES];
        if (event->number <= since || (name.len && event->name[0] && !bytes_equal(name, bytes_of(event->name))))
            continue;
        fields_row(fields);
        fields_number(fields, "number", event->number);
        fields_number(fields, "time_ns", (uint64_t)event->time_ns);
        fields_bytes(fields, "name", bytes_of(event->name));
        fields_bytes(fields, "event", bytes_of(event->event));
        fields_bytes(fields, "text", bytes_of(event->text));
    }
}
