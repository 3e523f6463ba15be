/* The last events that a sentinel has seen, for `kv sentinel events`. They are in memory only; the log has them, too.
 * Pure. */
#ifndef KV_SENTINEL_CORE_EVENT_LOG_H
#define KV_SENTINEL_CORE_EVENT_LOG_H

#include "kvcore/rpc/fields.h"

enum { CHRONICLE_EVENTS = 1000 };

struct chronicle_event {
    uint64_t number; /* its time in microseconds, or more if that would not rise: so it rises across restarts, too */
    int64_t time_ns;
    const char *name, *event;
    char text[ERROR_TEXT_BYTES];
};

/* Zeroed: empty. */
struct chronicle {
    uint64_t count; /* of all events so far */
    struct chronicle_event ring[CHRONICLE_EVENTS];
};

/* `name` and `event` must outlive the chronicle; `text` is copied. */
void chronicle_add(struct chronicle *chronicle, int64_t time_ns, const char *name, const char *event, const char *text);

/* Adds a row for each event behind the number `since`: with a `name`, only those of that shard and of none. */
void chronicle_tell(const struct chronicle *chronicle, struct bytes name, uint64_t since, struct kv_fields *fields);

#endif
