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
    IMPORT_GROUP_BYTES = 8 << 20, /* values that are read or written at a time; a single value may have more */
    IMPORT_VALUE_BYTES_MAX = READ_BYTES_MAX - 2 * KEY_BYTES_MAX, /* leaves space for the rest of a request */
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
    int64_t expires_ms;             /* on clock_now_ms; 0 means never */
    struct buf data;                /* the value, or one encoded page of fields and values */
    char cursor[24];                /* of HSCAN */
    uint64_t connection;            /* that has returned the cursor */
    struct buf fields;              /* the fields that have been sent to the store, as RESP bulk strings */
    struct buf field_expiry;        /* an int64_t like expires_ms for each field in `data`, or empty */
    char problem[ERROR_TEXT_BYTES]; /* why the key is not copied, or "" */
};

enum import_op { IMPORT_SET, IMPORT_DEL, IMPORT_PERSIST };

struct import_write {
    enum import_op op;
    struct import_job *job;
    struct buf path, command;
    size_t ttl_offset;  /* in `command`, of the argument that is appended when it is sent */
    int64_t expires_ms; /* as in struct import_job */
    bool is_done;
};

struct redis_import {
    struct copy *copy;
    const struct redis_import_options *options;
    struct redis_client *client;
    struct import_keys keys;
    int exit_code;    /* not EXIT_OK once the import has failed as a whole */
    bool is_stopping; /* a signal has asked --follow to finish */
    /* redis_copy.c */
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

/* Returns whether the import waits for a server that is unreachable, instead of failing. */
static inline bool redis_import_retries(const struct redis_import *import)
{
    return import->options->follows && !import->is_stopping;
}

/* Returns the path of the directory that receives the keys; no bytes for the root. */
static inline struct bytes redis_import_target(const struct redis_import *import)
{
    const struct redis_import_options *options = import->options;
    return options->directory ? bytes_of(options->directory) : resp_db_name((unsigned)options->url.db);
}

/* Copies up to IMPORT_ROUND_KEYS keys from the front of the queue. */
void redis_copy_round(struct redis_import *import);
/* Records why a key is not copied, unless it has a reason already. */
void redis_job_skip(struct import_job *job, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Copies and queues a write. The order of writes is undefined unless there is a flush between them. */
void redis_sink_add(struct import_job *job, enum import_op op, struct bytes path, struct bytes value,
                    int64_t expires_ms);
/* Sends the queued writes, and waits for their replies. An error skips the key or ends the import. */
void redis_sink_flush(struct redis_import *import);
void redis_sink_close(struct redis_import *import);

#endif
