/* Builds replies that consist of named fields: a map (info, statfs, hello) or an array of rows. The caller owns the
 * buffers and reuses them between replies.
 */
#ifndef KV_RPC_FIELDS_H
#define KV_RPC_FIELDS_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

struct kv_fields {
    struct buf *rows;     /* array of struct kv_field */
    struct buf *text;     /* text values; a field holds an offset into this buffer until fields_finish */
    struct bytes section; /* the requested section, or empty for all */
    int error;
    bool starts_row; /* the next field is the first of a row */
};

/* Starts a new row. Field names in a row have no section. */
static inline void fields_row(struct kv_fields *fields) { fields->starts_row = true; }

/* Add a field, unless a different section was requested. `name` is "section.field" and must be a static string. */
void fields_number(struct kv_fields *fields, const char *name, uint64_t number);
void fields_text(struct kv_fields *fields, const char *name, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

void fields_bytes(struct kv_fields *fields, const char *name, struct bytes text);

/* Store the fields in the reply, as a map or as rows. Return 0 or -ENOMEM. */
int fields_finish(struct kv_fields *fields, struct kv_reply *reply);
int fields_finish_rows(struct kv_fields *fields, struct kv_reply *reply);

#endif
