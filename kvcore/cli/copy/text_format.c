#include "kvcore/cli/copy/text_format.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/copy/text_format_internal.h"
#include "kvcore/containers/key.h"
#include "kvcore/text/quote.h"
#include "kvcore/text/text.h"
#include "kvcore/text/utf8.h"

#include <stdarg.h>
#include <stdlib.h>

/* --- reading ------------------------------------------------------------------------------------------------------ */

int table_fault(struct table_reader *reader, size_t line, const char *format, ...)
{
    va_list args;
    errmsg_set(reader->errmsg, -EINVAL, "line %zu: ", line);
    va_start(args, format);
    errmsg_vappend(reader->errmsg, format, args);
    va_end(args);
    return -EINVAL;
}

int table_add_plain(struct table_reader *reader, size_t line, struct bytes key, struct bytes value)
{
    struct table_row row = {.key = key, .value = value, .line = line};
    return buf_append(&reader->table->rows, &row, sizeof row);
}

static int decode(struct table_reader *reader, size_t line, struct table_field *field)
{
    if (!utf8_valid(bytes_make(field->data, field->len)))
        return table_fault(reader, line, "this is no UTF-8: save the text as UTF-8, or write such bytes as $'\\377'");
    if (quote_is_escaped(bytes_make(field->data, field->len)) && !quote_undo(field->data, &field->len))
        return table_fault(reader, line, "what begins with $' ends with ', and has only a shell's escapes in it");
    return 0;
}

int table_add(struct table_reader *reader, size_t line, struct table_field key, struct table_field value)
{
    int rc = decode(reader, line, &key);
    if (rc == 0)
        rc = decode(reader, line, &value);
    return rc < 0 ? rc
                  : table_add_plain(reader, line, bytes_make(key.data, key.len), bytes_make(value.data, value.len));
}

int table_parse(struct table *table, enum table_format format, struct errmsg *errmsg)
{
    struct table_reader reader = {.table = table, .line = 1, .errmsg = errmsg};
    if (text_is_utf16(buf_bytes(&table->text)))
        return table_fault(&reader, 1, "this is UTF-16: save the text as UTF-8");
    int rc = buf_append(&table->text, "", 1);
    if (rc < 0)
        return rc;
    reader.end = table->text.data + table->text.len - 1;
    reader.at = table->text.data + text_mark_len(buf_bytes(&table->text));
    return format == TABLE_LINES  ? table_read_lines(&reader)
           : format == TABLE_JSON ? table_read_json(&reader)
                                  : table_read_csv(&reader);
}

void table_close(struct table *table)
{
    buf_close(&table->text);
    buf_close(&table->keys);
    buf_close(&table->rows);
}

/* --- checking ----------------------------------------------------------------------------------------------------- */

/* A key as messages show it. */
struct shown {
    char text[128];
};

static struct shown show(struct bytes key)
{
    struct shown shown = {""};
    FILE *out = fmemopen(shown.text, sizeof shown.text, "w");
    if (out) {
        quote_name(out, key);
        fclose(out);
    }
    shown.text[sizeof shown.text - 1] = '\0';
    return shown;
}

static int put_below(struct table *table, struct bytes directory)
{
    struct table_row *rows = table_rows(table);
    size_t bytes = 0;
    for (size_t i = 0; i < table_count(table); i++)
        bytes += directory.len + 1 + rows[i].key.len;
    int rc = buf_reserve(&table->keys, bytes); /* reserved once, since rows point into it */
    for (size_t i = 0; rc == 0 && i < table_count(table); i++) {
        const char *key = table->keys.data + table->keys.len;
        buf_append(&table->keys, directory.data, directory.len);
        buf_append(&table->keys, "/", 1);
        buf_append(&table->keys, rows[i].key.data, rows[i].key.len);
        rows[i].key = bytes_make(key, directory.len + 1 + rows[i].key.len);
    }
    return rc;
}

static int check_keys(struct table *table, struct table_reader *reader)
{
    const struct table_row *rows = table_rows(table);
    for (size_t i = 0; i < table_count(table); i++) {
        const char *why;
        if (rows[i].key.len == 0)
            return table_fault(reader, rows[i].line, "the key is empty");
        if (key_check(rows[i].key, &why) < 0)
            return table_fault(reader, rows[i].line, "the key %s %s", show(rows[i].key).text, why);
    }
    return 0;
}

/* Orders rows by key, and rows with the same key by line. */
static int compare_rows(const void *a, const void *b)
{
    const struct table_row *one = a, *other = b;
    int order = bytes_compare(one->key, other->key);
    return order ? order : (one->line > other->line) - (one->line < other->line);
}

static int compare_key(const void *key, const void *row)
{
    return bytes_compare(*(const struct bytes *)key, ((const struct table_row *)row)->key);
}

/* Checks that no key occurs twice or is a directory of another. */
static int check_together(struct table *table, struct table_reader *reader)
{
    const struct table_row *rows = table_rows(table);
    size_t count = table_count(table);
    for (size_t i = 0; i < count; i++) {
        if (i > 0 && bytes_equal(rows[i - 1].key, rows[i].key))
            return table_fault(reader, rows[i].line, "%s has a value in line %zu already", show(rows[i].key).text,
                               rows[i - 1].line);
        for (size_t len = 1; len < rows[i].key.len; len++) {
            struct bytes above = {rows[i].key.data, len};
            const struct table_row *found =
                rows[i].key.data[len] == '/' ? bsearch(&above, rows, count, sizeof *rows, compare_key) : NULL;
            if (found)
                return table_fault(reader, rows[i].line, "%s cannot be there, since %s has a value, in line %zu",
                                   show(rows[i].key).text, show(above).text, found->line);
        }
    }
    return 0;
}

int table_place(struct table *table, struct bytes directory, struct errmsg *errmsg)
{
    struct table_reader reader = {.table = table, .errmsg = errmsg};
    int rc = directory.len ? put_below(table, directory) : 0;
    if (rc == 0)
        rc = check_keys(table, &reader);
    if (rc == 0 && table_count(table))
        qsort(table->rows.data, table_count(table), sizeof(struct table_row), compare_rows);
    return rc < 0 ? rc : check_together(table, &reader);
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

char *table_escape(struct bytes text, size_t *ret_len)
{
    char *escaped;
    FILE *out = open_memstream(&escaped, ret_len);
    CHECK(out);
    quote_escaped(out, text);
    fclose(out);
    return escaped;
}

void table_write_begin(FILE *out, enum table_format format)
{
    if (format != TABLE_LINES)
        fputs(format == TABLE_JSON ? "{" : "key,value\n", out);
}

void table_write_row(FILE *out, enum table_format format, bool first, struct bytes key, struct bytes value)
{
    if (format == TABLE_LINES)
        table_write_line(out, key, value);
    else if (format == TABLE_JSON)
        table_write_json(out, first, key, value);
    else
        table_write_csv(out, key, value);
}

void table_write_end(FILE *out, enum table_format format)
{
    if (format == TABLE_JSON)
        fputs("\n}\n", out);
}
