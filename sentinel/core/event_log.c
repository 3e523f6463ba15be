#include "sentinel/core/event_log.h"

#include <stdio.h>

void chronicle_add(struct chronicle *chronicle, int64_t time_ns, const char *name, const char *event, const char *text)
{
    uint64_t last = chronicle->count ? chronicle->ring[(chronicle->count - 1) % CHRONICLE_EVENTS].number : 0;
    uint64_t time_us = (uint64_t)time_ns / 1000;
    struct chronicle_event *added = &chronicle->ring[chronicle->count++ % CHRONICLE_EVENTS];
    *added = (struct chronicle_event){
        .number = time_us > last ? time_us : last + 1, .time_ns = time_ns, .name = name, .event = event};
    snprintf(added->text, sizeof added->text, "%s", text);
}

void chronicle_tell(const struct chronicle *chronicle, struct bytes name, uint64_t since, struct kv_fields *fields)
{
    uint64_t first = chronicle->count > CHRONICLE_EVENTS ? chronicle->count - CHRONICLE_EVENTS : 0;
    for (uint64_t i = first; i < chronicle->count; i++) {
        const struct chronicle_event *event = &chronicle->ring[i % CHRONICLE_EVENTS];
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
