/* Reads and writes a table of keys and values as text, for `kv import` and `kv export`. The three formats are all
 * UTF-8:
 *
 *  lines   KEY, a tab, VALUE. A line without a tab is split at white space, as by `read -r key value`.
 *  json    One object: {"KEY": "VALUE", ...}. A value that is not UTF-8 is {"base64": "..."}, as elsewhere in kv.
 *  csv     RFC 4180, with the header key,value. The header may have other columns too; it determines the key and
 *          value columns and the separator.
 *
 * Arbitrary bytes survive a round trip. Text with control bytes or invalid UTF-8 is written as $'...' with shell
 * escapes. So is text that could be mistaken for that form, or that would lose leading or trailing white space. A CSV
 * value may contain newlines.
 *
 * The whole input is read before it is used. Rows are decoded in place and point into the input buffer.
 */
#ifndef KV_CLI_COPY_TEXT_FORMAT_H
#define KV_CLI_COPY_TEXT_FORMAT_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"

#include <stdio.h>

enum text_format { TEXT_FORMAT_NONE, TEXT_FORMAT_LINES, TEXT_FORMAT_JSON, TEXT_FORMAT_CSV };

struct text_row {
    struct bytes key, value;
    size_t line; /* input line on which the row starts, counted from 1 */
};

struct text_table {
    struct buf text; /* the input; filled by the caller and modified by parsing */
    struct buf keys; /* storage for keys that have been given a prefix */
    struct buf rows; /* array of struct text_row */
};

/* Parses table->text into rows. Returns 0, -ENOMEM, or -EINVAL with a message that names the line. */
int text_format_parse(struct text_table *table, enum text_format format, struct errmsg *errmsg);

/* Prefixes the keys with `directory` ("" is the root) and sorts the rows by key. Checks that each key is valid and that
 * no two keys conflict. Returns the same errors as text_format_parse. */
int text_table_prepare(struct text_table *table, struct bytes directory, struct errmsg *errmsg);

static inline size_t text_table_count(const struct text_table *table)
{
    return table->rows.len / sizeof(struct text_row);
}

static inline struct text_row *text_table_rows(const struct text_table *table)
{
    return (struct text_row *)(void *)table->rows.data;
}

void text_table_close(struct text_table *table);

/* Write the text before the first row, one row, and the text after the last row. */
void text_format_write_begin(FILE *out, enum text_format format);
void text_format_write_row(FILE *out, enum text_format format, bool first, struct bytes key, struct bytes value);
void text_format_write_end(FILE *out, enum text_format format);

#endif
