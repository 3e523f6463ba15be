/* Reports whether a node's bucket works, in messages, in the log and in `info`. Primaries and replicas share this. */
#ifndef KV_BUCKET_HEALTH_H
#define KV_BUCKET_HEALTH_H

#include "kvcore/bucket/bucket_job.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/tree/cold.h"

struct health_log {
    int logged_error;
    int64_t logged_ms;
};

/* Describes an error of the bucket, with what to do. */
void health_describe(const char *location, const struct bucket_error *error, char ret_text[ERROR_TEXT_BYTES]);
/* Logs when the bucket starts to fail, and when it recovers. */
void health_log_update(struct health_log *log, const char *location, const struct bucket_error *error, int64_t now_ms);
/* Adds the location, the state and the error. `state` applies if there is no error. */
void health_add_info(const char *location, const char *state, const struct bucket_error *error,
                     struct kv_fields *fields);
void health_add_objects(const struct cold_table *table, struct kv_fields *fields);

#endif
