/* The records from which a new process resumes the sessions of a client (kvcore/client/resume.h). No I/O.
 *
 *    record:  type | count | count numbers | length | data       (all but the data are varints)
 *
 * A reader skips unknown types and surplus numbers, and reads missing numbers as 0. Any other change of the format
 * needs a new version of the mount's journal. A channel is identified by a serial number, because its shard's number
 * changes when the shard joins a cluster.
 */
#ifndef KV_CLIENT_ROUTE_RESUME_LOG_H
#define KV_CLIENT_ROUTE_RESUME_LOG_H

#include "kvcore/base/varint.h"

enum { RESUME_NUMBERS_MAX = 48 };

/* Each comment lists the record's numbers, and after a semicolon its data. */
enum resume_type {
    RESUME_ROUND = 1,          /* the highest wrap count of any request */
    RESUME_ROUTING = 2,        /* root, key, by proxy, map version, seed's shard, count; serials and shards, map */
    RESUME_SESSION = 3,        /* serial, see channel_save_session; the shard's members */
    RESUME_HOLD = 4,           /* id, the shard that holds the inode or 0 */
    RESUME_RELEASE = 5,        /* id, whether a release is in flight */
    RESUME_UNSYNCED_STATE = 6, /* serial, STATE_FIELDS of unsynced.c */
    RESUME_UNSYNCED_ENTRY = 7, /* serial, table, id, number, version, index */
    RESUME_WRITE = 8,          /* serial, is synced, version, index, three ids */
    RESUME_SYNC = 9,           /* serial, the number of the last synced write */
    RESUME_FORGET = 10,        /* serial, id */
    RESUME_EMBEDDED = 11,      /* written by a mount of an embedded store, which has no client */
};

struct resume_log {
    /* Stores both parts or neither. Must not call the client. */
    void (*append)(void *user, struct bytes header, struct bytes data);
    void *user;
    uint32_t restarts; /* the number of earlier processes */
    /* Set by the client: */
    uint32_t first_round, last_round; /* the range of this process's wrap counts (pending.h) */
};

struct resume_record {
    uint64_t type;
    uint64_t numbers[RESUME_NUMBERS_MAX];
    struct bytes data;
};

/* Appends a record, unless `log` is NULL. */
void resume_log_put(const struct resume_log *log, enum resume_type type, struct bytes data, const uint64_t *numbers,
                    size_t count);

#define RESUME_LOG_PUT_DATA(log, type, data, ...)                                                                      \
    resume_log_put(log, type, data, (const uint64_t[]){__VA_ARGS__},                                                   \
                   sizeof((const uint64_t[]){__VA_ARGS__}) / sizeof(uint64_t))
#define RESUME_LOG_PUT(log, type, ...) RESUME_LOG_PUT_DATA(log, type, bytes_of(""), __VA_ARGS__)

/* Removes the first record from `records`, from which it borrows its data. Returns false, and removes nothing, at the
 * end or at a malformed record. */
bool resume_log_next(struct bytes *records, struct resume_record *ret_record);

#endif
