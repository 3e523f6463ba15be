/* The recent events of a mount of Redis that show whether a new file replaces an old one. No I/O.
 *
 * Many programs save a file by removing its name or renaming it to a backup, and then creating it again. Others save
 * a file that has expired since they read it. The oldest events are overwritten.
 */
#ifndef KV_FSD_REDIS_HISTORY_H
#define KV_FSD_REDIS_HISTORY_H

#include "fsd/redis/expiry.h"
#include "fsd/redis/name_info.h"
#include "kvcore/base/buf.h"

#include <sys/types.h>

enum {
    REDIS_HISTORY_EVENTS = 1024, /* of each log */
    REDIS_HISTORY_REPLACE_MS = 10000,
    REDIS_HISTORY_EDIT_MS = 24 * 3600 * 1000,
};

/* Each kind of event has its own log, so that `grep -r` cannot displace a removal. */
enum redis_event_kind {
    REDIS_EVENT_REMOVAL,  /* an unlink or a rename */
    REDIS_EVENT_READ,     /* of a key or field that expires */
    REDIS_EVENT_REJECTED, /* an open for writing, or a rename */
    REDIS_EVENT_KINDS,
};

struct redis_event {
    uint64_t digest; /* of the key and field; 0 in an unused event */
    uint64_t time_ms;
    pid_t process;  /* 0 for all processes that are hidden from kvfs */
    int error;      /* of a rejection */
    bool is_backup; /* a rename to a backup name, which counts for every process */
    enum key_type type;
    struct redis_expiry expiry;
    uint64_t backup_digest;
    struct buf backup_key; /* the new name of a renamed key */
};

/* A zeroed struct is empty. */
struct redis_history {
    struct redis_event events[REDIS_EVENT_KINDS][REDIS_HISTORY_EVENTS];
    uint64_t counts[REDIS_EVENT_KINDS];
};

void redis_history_close(struct redis_history *history);

/* Takes event->backup_key. */
void redis_history_add(struct redis_history *history, enum redis_event_kind kind, const struct redis_event *event);

/* Call this when a name is created, removed or replaced. A rename from or to it can then no longer be undone. */
void redis_history_forget_backups(struct redis_history *history, uint64_t digest);
void redis_history_forget_reads(struct redis_history *history, uint64_t digest);

/* Returns the event that describes the file which `process` replaces by creating this name, or NULL. That is a recent
 * removal by the same process, a recent backup by any process, or else a later read by the same process. */
const struct redis_event *redis_history_find_replaced(const struct redis_history *history, uint64_t digest,
                                                      pid_t process, uint64_t now_ms);

/* Returns the error of the process's recent rejection for this name, or 0. */
int redis_history_find_rejection(const struct redis_history *history, uint64_t digest, pid_t process, uint64_t now_ms);

#endif
