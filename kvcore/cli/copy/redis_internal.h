/* The state that the parts of the import from Redis share (redis_import.h). */
#ifndef KV_CLI_COPY_REDIS_INTERNAL_H
#define KV_CLI_COPY_REDIS_INTERNAL_H

#include "kvcore/cli/common/batch.h"
#include "kvcore/cli/copy/redis_import.h"
#include "kvcore/cli/copy/redis_keys.h"
#include "kvcore/redis_client/redis_client.h"
#include "kvcore/resp/keymap.h"

enum {
    IMPORT_ROUND_KEYS = 1024,
    IMPORT_SCAN_AHEAD_KEYS = 4 * IMPORT_ROUND_KEYS, /* a longer queue pauses the scan */
    IMPORT_QUEUE_KEYS_MAX = 1 << 20,                /* reported keys that wait to be read */
    IMPORT_GROUP_BYTES = 8 << 20, /* values that are read or written at a time; a single value may have more */
    IMPORT_VALUE_BYTES_MAX = READ_BYTES_MAX - 2 * KEY_BYTES_MAX, /* leaves space for the rest of a request */
    EXPIRY_TOLERANCE_MS = 2000, /* a time to live is sent as a duration, so delays on the way shift it */
    DIFFERENCES_SHOWN_MAX = 10, /* without --verify */
};

#define IMPORT_TTL_MS_MAX (200ll * 366 * 86400 * 1000) /* longer ones would exceed the store's last year */

/* One key of the current round. */
struct import_job {
    struct redis_import *import;
    struct import_key *key;
    bool is_dropped;         /* the key is left as it is in this round */
    bool is_cleared;         /* what the key's new state replaces has been removed */
    enum imported_type type; /* what is to be stored */
    uint64_t size;           /* an estimate of the bytes that reading the key returns */
    uint64_t stored_bytes;
    int64_t read_ms;                /* when reading the value began */
    int64_t expires_ms;             /* on clock_now_ms; 0 means never */
    struct buf data;                /* the value, or one encoded page of fields and values */
    char cursor[24];                /* of HSCAN */
    uint64_t connection;            /* that has returned the cursor */
    struct buf fields;              /* the fields that have been sent to the store, as RESP bulk strings */
    struct buf field_expiry;        /* an int64_t like expires_ms for each field in `data`, or empty */
    char problem[ERROR_TEXT_BYTES]; /* why the key is not copied or differs, or "" */
};

/* During the comparison, IMPORT_SET and IMPORT_DEL check that the store already has their result. */
enum import_op {
    IMPORT_SET,
    IMPORT_DEL,
    IMPORT_PERSIST,     /* removes the time to live if the path is a directory */
    IMPORT_FIND_NESTED, /* makes the job's hash nested if the path is a directory */
};

struct import_write {
    enum import_op op;
    struct import_job *job;
    struct buf path, command;
    struct buf expected; /* the part of the value that a comparison reads */
    size_t ttl_offset;   /* in `command`, of the argument that is appended when it is sent */
    int64_t expires_ms;  /* as in struct import_job */
    bool is_done;
};

struct redis_import {
    struct copy *copy;
    const struct redis_import_options *options;
    struct tls *tls;
    struct redis_client *client;
    struct import_keys keys;
    int exit_code;    /* not EXIT_OK once the import has failed as a whole */
    bool is_stopping; /* a signal has asked --follow to finish */
    bool is_comparing;
    uint64_t differences;
    /* redis_source.c */
    bool has_noted_databases, has_noted_replica;
    /* redis_copy.c */
    uint64_t nested_count; /* of hashes that have been stored as nested */
    struct import_job jobs[IMPORT_ROUND_KEYS];
    size_t reads;             /* in flight */
    struct buf without_hpttl; /* the uint64_t ids of connections to servers that lack HPTTL */
    /* redis_sink.c */
    struct batch batch;
    struct import_write writes[IMPORT_ROUND_KEYS];
    size_t write_count, write_bytes;
};

/* Ends the import. Only the first failure is printed. */
void redis_import_fail(struct redis_import *import, int exit_code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Prints a line to stderr. */
void redis_import_note(struct redis_import *import, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Records why a key is not copied or differs, unless it has a reason already. */
void redis_job_skip(struct import_job *job, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Counts and prints a difference. */
void redis_import_add_difference(struct redis_import *import, struct bytes name, const char *problem);
/* Returns the exit code for an error of the Redis client. */
int redis_import_exit_code(int error);
/* Runs the loop for at least `ms`, unless the import has failed. */
void redis_import_sleep(struct redis_import *import, int64_t ms);

struct quoted_name {
    char text[512];
};

/* Quotes a key or a path for a message, and shortens a long one. */
struct quoted_name redis_quote(struct bytes name);

/* Returns whether the import waits for a server that is unreachable, instead of failing. */
static inline bool redis_import_retries(const struct redis_import *import)
{
    return import->options->follows && !import->is_stopping;
}

/* Names the current step in messages. */
static inline const char *redis_import_task(const struct redis_import *import)
{
    return import->is_comparing ? "comparison" : "copy";
}

/* Returns the path of the directory that receives the keys; no bytes for the root. */
static inline struct bytes redis_import_target(const struct redis_import *import)
{
    const struct redis_import_options *options = import->options;
    return options->directory ? bytes_of(options->directory) : resp_db_name((unsigned)options->url.db);
}

/* Copies or compares up to IMPORT_ROUND_KEYS keys from the front of the queue. Returns their number. */
size_t redis_copy_round(struct redis_import *import);

/* Copies and queues a write. The order of writes is undefined unless there is a flush between them. */
void redis_sink_add(struct import_job *job, enum import_op op, struct bytes path, struct bytes value,
                    int64_t expires_ms);
/* Sends the queued writes, and waits for their replies. An error skips the key or ends the import. */
void redis_sink_flush(struct redis_import *import);
void redis_sink_close(struct redis_import *import);
bool redis_sink_is_outage(int error);

/* Zeroed before its first use. The caller closes `identity`. */
struct redis_source_state {
    /* Changes when a primary restarts, is replaced or executes SWAPDB, or a slot begins or ends a migration. */
    struct buf identity;
    bool is_migrating;
};

/* Waits until the client knows the current primaries. Ends the import if that times out, or their keys may be stale. */
void redis_source_check(struct redis_import *import, struct redis_source_state *state);

/* Compares all keys, and counts the differences in copy->failed. The queue must have no other user. */
void redis_verify_run(struct redis_import *import);

#endif
