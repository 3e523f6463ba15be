/* Prints replies of rows, of one or more pages, to stdout: as a table with the names of its columns, or as a JSON array
 * of objects. */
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

#endif
