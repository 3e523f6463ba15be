/* The slow log: a ring of the most recent requests whose latency reached a threshold. Does no I/O. */
#ifndef KV_STORE_STATE_SLOWLOG_H
#define KV_STORE_STATE_SLOWLOG_H

#include "kvcore/rpc/fields.h"
#include "kvcore/rpc/timing.h"

/* What tells an operator who a session was, even after it has ended. */
struct session_label {
    uint64_t id;
    char client[64], address[48], user[USER_NAME_BYTES], mount[MOUNT_LABEL_BYTES];
};

struct slowlog_entry {
    uint64_t id;
    int64_t time_ms; /* Unix time at which the reply was released */
    int64_t duration_ns, phase_ns[PHASE_COUNT];
    enum kv_op op;
    const char *command; /* as in struct request_label */
    uint32_t count;
    char key[2 * TIMING_KEY_BYTES];
    uint32_t key_len;
    struct session_label client, holder;
};

/* A zeroed struct is a slow log that keeps nothing. */
struct slowlog {
    int64_t threshold_ns;
    uint64_t total;                /* slow requests so far, counting each entry once; the id of the newest entry */
    struct slowlog_entry *entries; /* the entry with id N is at N % capacity */
    uint32_t capacity, count;
};

/* Keeps the newest entries that fit. Returns -ENOMEM with nothing changed on failure. */
int slowlog_configure(struct slowlog *slowlog, int64_t threshold_ms, uint32_t capacity);
void slowlog_close(struct slowlog *slowlog);

static inline void slowlog_reset(struct slowlog *slowlog) { slowlog->count = 0; }

/* Returns a new entry for the caller to fill, in place of the oldest, or NULL if the log keeps nothing. */
struct slowlog_entry *slowlog_add(struct slowlog *slowlog);

/* Adds a row for each of the newest `limit` entries whose id is above `since`, newest first. */
void slowlog_add_rows(const struct slowlog *slowlog, uint64_t since, uint32_t limit, struct kv_fields *fields);

void slowlog_add_info(const struct slowlog *slowlog, struct kv_fields *fields);

#endif
