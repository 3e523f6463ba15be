/* An in-memory ring of a sentinel's most recent events, for `kv sentinel events`. The caller also writes each event to
 * the daemon's log. Does no I/O.
 */
#ifndef KV_SENTINEL_CORE_EVENT_LOG_H
#define KV_SENTINEL_CORE_EVENT_LOG_H

#include "kvcore/rpc/fields.h"

enum { EVENT_LOG_ENTRIES = 1000 };

struct event_log_entry {
    uint64_t number; /* strictly increasing; based on the time in microseconds, so it also increases across restarts */
    int64_t time_ns;
    const char *name, *event;
    char text[ERROR_TEXT_BYTES];
};

/* A zeroed struct is an empty log. */
struct event_log {
    uint64_t count; /* total number of events ever added */
    struct event_log_entry ring[EVENT_LOG_ENTRIES];
};

/* Adds an event, overwriting the oldest if the ring is full. `name` and `event` must outlive the log; `text` is
 * copied. */
void event_log_add(struct event_log *log, int64_t time_ns, const char *name, const char *event, const char *text);

/* Adds a row for each event whose number is above `since`. If `name` is not empty, skips the events of other shards. */
void event_log_add_rows(const struct event_log *log, struct bytes name, uint64_t since, struct kv_fields *fields);

#endif
