#include "kvcore/cli/copy/text_format.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/utf8.h"
#include "kvcore/cli/copy/text_format_internal.h"
#include "kvcore/containers/key.h"
#include "kvcore/text/quote.h"
#include "kvcore/text/text.h"

#include <stdarg.h>
#include <stdlib.h>

/* --- reading --- */

int text_format_fail(struct text_reader *reader, size_t line, const char *format, ...)
{
    va_list args;
    errmsg_set(reader->errmsg, -EINVAL, "line %zu: ", line);
    va_start(args, format);
    errmsg_vappend(reader->errmsg, format, args);
    va_end(args);
    return -EINVAL;
}

int text_format_add_decoded(struct text_reader *reader, size_t line, struct bytes key, struct bytes value)
{
    struct text_row row = {.key = key, .value = value, .line = line};
    return buf_append(&reader->table->rows, &row, sizeof row);
}

static int decode(struct text_reader *reader, size_t line, struct text_field *field)
{
    if (!utf8_valid(bytes_make(field->data, field->len)))
        return text_format_fail(reader, line, "invalid UTF-8: save the text as UTF-8, or write such bytes as $'\\377'");
    if (quote_is_escaped(bytes_make(field->data, field->len)) && !quote_unescape(field->data, &field->len))
        return text_format_fail(reader, line,
                                "text that starts with $' must end with ' and contain only valid shell escapes");
    return 0;
}

int text_format_add_row(struct text_reader *reader, size_t line, struct text_field key, struct text_field value)
{
    int rc = decode(reader, line, &key);
    if (rc == 0)
        rc = decode(reader, line, &value);
    return rc < 0 ? rc
                  : text_format_add_decoded(reader, line, bytes_make(key.data, key.len),
                                            bytes_make(value.data, value.len));
}

int text_format_parse(struct text_table *table, enum text_format format, struct errmsg *errmsg)
{
    struct text_reader reader = {.table = table, .line = 1, .errmsg = errmsg};
    if (text_is_utf16(buf_bytes(&table->text)))
        return text_format_fail(&reader, 1, "the text is UTF-16: save it as UTF-8");
    int rc = buf_append(&table->text, "", 1);
    if (rc < 0)
        return rc;
    reader.end = table->text.data + table->text.len - 1;
    reader.at = table->text.data + text_bom_len(buf_bytes(&table->text));
    return format == TEXT_FORMAT_LINES  ? text_format_read_lines(&reader)
           : format == TEXT_FORMAT_JSON ? text_format_read_json(&reader)
                                        : text_format_read_csv(&reader);
}

void text_table_close(struct text_table *table)
{
    buf_close(&table->text);
    buf_close(&table->keys);
    buf_close(&table->rows);
}

/* --- checking --- */

/* A key quoted for messages. */
struct quoted_key {
    char text[128];
};

static struct quoted_key quote_key(struct bytes key)
{
    struct quoted_key quoted = {""};
    FILE *out = fmemopen(quoted.text, sizeof quoted.text, "w");
    if (out) {
        quote_name(out, key);
        fclose(out);
    }
    quoted.text[sizeof quoted.text - 1] = '\0';
    return quoted;
}

static int prefix_keys(struct text_table *table, struct bytes directory)
{
    struct text_row *rows = text_table_rows(table);
    size_t bytes = 0;
    for (size_t i = 0; i < text_table_count(table); i++)
        bytes += directory.len + 1 + rows[i].key.len;
    int rc = buf_reserve(&table->keys, bytes); /* reserved once, because rows point into it */
    for (size_t i = 0; rc == 0 && i < text_table_count(table); i++) {
        const char *key = table->keys.data + table->keys.len;
        buf_append(&table->keys, directory.data, directory.len);
        buf_append(&table->keys, "/", 1);
        buf_append(&table->keys, rows[i].key.data, rows[i].key.len);
        rows[i].key = bytes_make(key, directory.len + 1 + rows[i].key.len);
    }
    return rc;
}

static int check_keys(struct text_table *table, struct text_reader *reader)
{
    const struct text_row *rows = text_table_rows(table);
    for (size_t i = 0; i < text_table_count(table); i++) {
        const char *reason;
        if (rows[i].key.len == 0)
            return text_format_fail(reader, rows[i].line, "the key is empty");
        if (key_check(rows[i].key, &reason) < 0)
            return text_format_fail(reader, rows[i].line, "the key %s %s", quote_key(rows[i].key).text, reason);
    }
    return 0;
}

/* Orders rows by key, and rows with the same key by line. */
static int compare_rows(const void *a, const void *b)
{
    const struct text_row *one = a, *other = b;
    int order = bytes_compare(one->key, other->key);
    return order ? order : (one->line > other->line) - (one->line < other->line);
}

static int compare_key(const void *key, const void *row)
{
    return bytes_compare(*(const struct bytes *)key, ((const struct text_row *)row)->key);
}

/* Checks that no key occurs twice or is an ancestor of another key. */
static int check_conflicts(struct text_table *table, struct text_reader *reader)
{
    const struct text_row *rows = text_table_rows(table);
    size_t count = text_table_count(table);
    for (size_t i = 0; i < count; i++) {
        if (i > 0 && bytes_equal(rows[i - 1].key, rows[i].key))
            return text_format_fail(reader, rows[i].line, "%s already has a value in line %zu",
                                    quote_key(rows[i].key).text, rows[i - 1].line);
        for (size_t len = 1; len < rows[i].key.len; len++) {
            struct bytes ancestor = {rows[i].key.data, len};
            const struct text_row *found =
                rows[i].key.data[len] == '/' ? bsearch(&ancestor, rows, count, sizeof *rows, compare_key) : NULL;
            if (found)
                return text_format_fail(reader, rows[i].line,
                                        "%s cannot be created, because its ancestor %s has a value in line %zu",
                                        quote_key(rows[i].key).text, quote_key(ancestor).text, found->line);
        }
    }
    return 0;
}

int text_table_prepare(struct text_table *table, struct bytes directory, struct errmsg *errmsg)
{
    struct text_reader reader = {.table = table, .errmsg = errmsg};
    int rc = directory.len ? prefix_keys(table, directory) : 0;
    if (rc == 0)
        rc = check_keys(table, &reader);
    if (rc == 0 && text_table_count(table))
        qsort(table->rows.data, text_table_count(table), sizeof(struct text_row), compare_rows);
    return rc < 0 ? rc : check_conflicts(table, &reader);
}

/* --- writing --- */

char *text_format_escape(struct bytes text, size_t *ret_len)
{
    char *escaped;
    FILE *out = open_memstream(&escaped, ret_len);
    CHECK(out);
    quote_escaped(out, text);
    fclose(out);
    return escaped;
}

void text_format_write_begin(FILE *out, enum text_format format)
{
    if (format != TEXT_FORMAT_LINES)
        fputs(format == TEXT_FORMAT_JSON ? "{" : "key,value\n", out);
}

void text_format_write_row(FILE *out, enum text_format format, bool first, struct bytes key, struct bytes value)
{
    if (format == TEXT_FORMAT_LINES)
        text_format_write_line(out, key, value);
    else if (format == TEXT_FORMAT_JSON)
        text_format_write_json(out, first, key, value);
    else
        text_format_write_csv(out, key, value);
}

void text_format_write_end(FILE *out, enum text_format format)
{
    if (format == TEXT_FORMAT_JSON)
        fputs("\n}\n", out);
}
