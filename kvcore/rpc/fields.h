/* Builds replies that consist of named fields: a map (info, statfs, hello) or an array of rows. The caller owns the
 * buffers and reuses them between replies.
 *
 * A metric is a field with a type and a help text. The call that adds it is its only declaration: `info` sends its name
 * and value, and kvcore/http/prometheus.h derives the Prometheus name from the same call.
 */
#ifndef KV_RPC_FIELDS_H
#define KV_RPC_FIELDS_H

#include "kvcore/base/buf.h"
#include "kvcore/base/histogram.h"
#include "kvcore/rpc/request.h"

struct kv_fields {
    struct buf *rows;     /* array of struct kv_field */
    struct buf *text;     /* text values; a field holds an offset into this buffer until fields_finish */
    struct bytes section; /* the requested section, or empty for all */
    int error;
    bool starts_row;   /* the next field is the first of a row */
    const char *label; /* see fields_label */
    struct bytes label_value;
    bool added; /* the last call added its field */
};

/* Starts a new row. Field names in a row have no section. */
static inline void fields_row(struct kv_fields *fields) { fields->starts_row = true; }

/* Add a field, unless a different section was requested. `name` is "section.field" and must be a static string. */
void fields_number(struct kv_fields *fields, const char *name, uint64_t number);
void fields_text(struct kv_fields *fields, const char *name, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

void fields_bytes(struct kv_fields *fields, const char *name, struct bytes text);

/* Add a metric. A counter only grows while the process runs; a gauge is a current value. End the name with the unit:
 * _bytes, _s, _ms, _us, _ns or _percent. A histogram has no unit in its name, and is sent in its text form. `help` is a
 * static sentence that names no unit of time, because Prometheus gets seconds. */
void fields_counter(struct kv_fields *fields, const char *name, uint64_t value, const char *help);
void fields_gauge(struct kv_fields *fields, const char *name, uint64_t value, const char *help);
void fields_histogram(struct kv_fields *fields, const char *name, const struct histogram *histogram, const char *help);

/* Adds a text that is one of `states`, a static list such as "alone primary replica". */
void fields_state(struct kv_fields *fields, const char *name, const char *value, const char *states, const char *help);

/* Adds a text that rarely changes, such as a version. Other texts (fields_text) are not metrics. */
void fields_identity(struct kv_fields *fields, const char *name, const char *value, const char *help);

/* Gives the field that was just added another name as a metric, if its own breaks the Prometheus conventions. The unit
 * at the end of `name` must be that of the value. */
void fields_export_as(struct kv_fields *fields, const char *name);

/* Labels the fields that follow, until fields_label_end. Borrows `value`, which must come from a bounded set. The value
 * becomes the second part of the field's name:
 *
 *     label        name          field            metric
 *     op, get      "calls"       calls.get        kvfs_calls_total{op="get"}
 *     shard, a     "shards.up"   shards.a.up      kvfs_shards_up{shard="a"}
 */
static inline void fields_label(struct kv_fields *fields, const char *label, struct bytes value)
{
    fields->label = label;
    fields->label_value = value;
}

static inline void fields_label_end(struct kv_fields *fields) { fields->label = NULL; }

/* Adds the fields of the section `server` that every program has. */
void fields_add_server(struct kv_fields *fields, const char *mode, uint64_t uptime_ms, bool is_ready);

/* Store the fields in the reply, as a map or as rows. Return 0 or -ENOMEM. */
int fields_finish(struct kv_fields *fields, struct kv_reply *reply);
int fields_finish_rows(struct kv_fields *fields, struct kv_reply *reply);

#endif
