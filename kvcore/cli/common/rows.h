/* Prints replies of rows, of one or more pages, to stdout: as a table with the names of its columns, or as a JSON array
 * of objects. Also prints selected columns of such an array as a table. */
#ifndef KV_CLI_COMMON_ROWS_H
#define KV_CLI_COMMON_ROWS_H

#include "kvcore/base/buf.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/tool.h"

/* Zeroed: no rows yet. */
struct rows {
    struct buf cells; /* for a table: array of struct cell, the names first */
    json_t *json;
};

/* Adds the rows of a reply, which is not needed afterwards. */
void rows_add(struct rows *rows, const struct tool *tool, const struct kv_reply *reply);
/* The columns are the fields of the first row, in their order. Without rows the table is empty. */
void rows_print(const struct rows *rows);
void rows_close(struct rows *rows);

/* The rows of one reply as an array of objects, which the caller frees. */
json_t *rows_json(const struct kv_reply *reply);

struct column {
    const char *title; /* NULL ends an array of columns */
    const char *field;
    /* Appends the cell's text to `out`, given the value of `field` in `row`. If `format` is NULL or appends nothing,
     * the value is printed unchanged, and a boolean as "yes" or "no". */
    void (*format)(struct buf *out, const json_t *value, const json_t *row);
};

/* A column format for a flag that is sent as a number. */
void rows_format_yes_no(struct buf *out, const json_t *value, const json_t *row);

/* Prints an array of objects as a table; nothing if the array is empty. A missing field is printed as "-". */
void rows_print_columns(const json_t *array, const struct column *columns);

/* Prints "SUBJECT: NOTE" below the tables, if the row has a field `note`. `subject` names another field of the row.
 * `*count` counts the notes printed, so that an empty line precedes only the first. */
void rows_print_note(const json_t *row, const char *subject, unsigned *count);
/* The same for each row of an array. */
void rows_print_notes(const json_t *array, const char *subject, unsigned *count);

#endif
