/* A table of keys and values as text, for `kv import` and `kv export`. Three formats, all in UTF-8:
 *
 *   lines   KEY, a tab, VALUE. A line without a tab, as typed by hand, is KEY, blanks, VALUE, as for
 *           `read -r key value`.
 *   json    One object: {"KEY": "VALUE", ...}. A value that is not UTF-8 is {"base64": "..."}, as elsewhere in kv.
 *   csv     RFC 4180, with the head key,value. The head may also have other columns, and so tells which columns are
 *           the key and the value, and what separates the fields.
 *
 * All bytes survive. A text with control bytes or invalid UTF-8 is written as $'...' with the escapes of a shell. So is
 * a text that would be taken for that form, or that would lose a blank at its end. In CSV a value may contain line
 * ends.
 *
 * A table is read completely before it is used. Its rows lie in the text itself, decoded in place.
 */
#ifndef KV_CLI_COPY_TEXT_FORMAT_H
#define KV_CLI_COPY_TEXT_FORMAT_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"

#include <stdio.h>

enum table_format { TABLE_NONE, TABLE_LINES, TABLE_JSON, TABLE_CSV };

struct table_row {
    struct bytes key, value;
    size_t line; /* line of the text in which the row begins, from 1 */
};

struct table {
    struct buf text; /* filled by the caller; changed by the functions below */
    struct buf keys; /* keys that are longer than in the text */
    struct buf rows; /* array of struct table_row */
};

/* The functions return 0, -ENOMEM, or -EINVAL with a sentence in `errmsg` that names the line. */

int table_parse(struct table *table, enum table_format format, struct errmsg *errmsg);

/* Puts the keys below a directory's key ("": the root) and sorts the rows by key. Checks that each key is valid, and
 * that all keys can exist together. */
int table_place(struct table *table, struct bytes directory, struct errmsg *errmsg);

static inline size_t table_count(const struct table *table) { return table->rows.len / sizeof(struct table_row); }

static inline struct table_row *table_rows(const struct table *table)
{
    return (struct table_row *)(void *)table->rows.data;
}

void table_close(struct table *table);

/* Write the text before the first row, a row, and the text behind the last one. */
void table_write_begin(FILE *out, enum table_format format);
void table_write_row(FILE *out, enum table_format format, bool first, struct bytes key, struct bytes value);
void table_write_end(FILE *out, enum table_format format);

#endif
