#include "fsd/redis/history.h"

enum { ANY_PROCESS = -1 };

void redis_history_close(struct redis_history *history)
{
    for (size_t i = 0; i < REDIS_HISTORY_EVENTS; i++)
        buf_close(&history->events[REDIS_EVENT_REMOVAL][i].backup_key);
}

void redis_history_add(struct redis_history *history, enum redis_event_kind kind, const struct redis_event *event)
{
    struct redis_event *oldest = &history->events[kind][history->counts[kind]++ % REDIS_HISTORY_EVENTS];
    buf_close(&oldest->backup_key);
    *oldest = *event;
}

void redis_history_forget_backups(struct redis_history *history, uint64_t digest)
{
    for (size_t i = 0; i < REDIS_HISTORY_EVENTS && i < history->counts[REDIS_EVENT_REMOVAL]; i++) {
        struct redis_event *event = &history->events[REDIS_EVENT_REMOVAL][i];
        if (event->digest == digest || event->backup_digest == digest)
            event->backup_key.len = 0;
    }
}

void redis_history_forget_reads(struct redis_history *history, uint64_t digest)
{
    for (size_t i = 0; i < REDIS_HISTORY_EVENTS && i < history->counts[REDIS_EVENT_READ]; i++)
        if (history->events[REDIS_EVENT_READ][i].digest == digest)
            history->events[REDIS_EVENT_READ][i].digest = 0;
}

static const struct redis_event *find_last(const struct redis_history *history, enum redis_event_kind kind,
                                           uint64_t digest, pid_t process)
{
    uint64_t count = history->counts[kind];
    for (uint64_t age = 1; age <= count && age <= REDIS_HISTORY_EVENTS; age++) {
        const struct redis_event *event = &history->events[kind][(count - age) % REDIS_HISTORY_EVENTS];
        if (event->digest == digest && (process == ANY_PROCESS || event->process == process))
            return event;
    }
    return NULL;
}

const struct redis_event *redis_history_find_replaced(const struct redis_history *history, uint64_t digest,
                                                      pid_t process, uint64_t now_ms)
{
    const struct redis_event *removal = find_last(history, REDIS_EVENT_REMOVAL, digest, ANY_PROCESS);
    const struct redis_event *read = find_last(history, REDIS_EVENT_READ, digest, process);
    /* A read by a hidden process may have been that of any other, so it counts only briefly. */
    if (read && (!removal || read->time_ms > removal->time_ms))
        return now_ms - read->time_ms <= (process ? REDIS_HISTORY_EDIT_MS : REDIS_HISTORY_REPLACE_MS) ? read : NULL;
    if (!removal || now_ms - removal->time_ms > REDIS_HISTORY_REPLACE_MS)
        return NULL;
    return removal->is_backup || removal->process == process ? removal : NULL;
}

int redis_history_find_rejection(const struct redis_history *history, uint64_t digest, pid_t process, uint64_t now_ms)
{
    const struct redis_event *event = find_last(history, REDIS_EVENT_REJECTED, digest, process);
    return event && now_ms - event->time_ms <= REDIS_HISTORY_REPLACE_MS ? event->error : 0;
}
