#include "kvcore/cli/common/rows.h"

#include "kvcore/base/check.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

struct cell {
    char *text;
    bool is_number, starts_row;
};

/* Returns the text of a cell. The caller frees it. */
static char *cell_text(const struct kv_field *field)
{
    char *text = NULL;
    size_t bytes;
    FILE *out = open_memstream(&text, &bytes);
    CHECK(out);
    if (!field->text.data)
        fprintf(out, "%" PRIu64, field->number);
    else if (field->text.len)
        output_name(out, field->text, true);
    else
        fputc('-', out);
    CHECK(fclose(out) == 0);
    return text;
}

/* Returns the column header for a field. The caller frees it. */
static char *cell_name(const struct kv_field *field)
{
    char *name = strdup(field->name);
    CHECK(name);
    for (char *letter = name; *letter; letter++)
        *letter = (char)toupper((unsigned char)*letter);
    return name;
}

static void add_cell(struct rows *rows, const struct kv_field *field, char *(*text)(const struct kv_field *field))
{
    struct cell cell = {.text = text(field), .is_number = !field->text.data, .starts_row = field->starts_row};
    CHECK(buf_append(&rows->cells, &cell, sizeof cell) == 0);
}

static void print_cell(const struct cell *cell, int width, bool last)
{
    if (cell->is_number)
        printf("%*s", width, cell->text);
    else
        printf("%-*s", last ? 0 : width, cell->text);
    fputs(last ? "\n" : "  ", stdout);
}

/* Each column is as wide as its widest cell. Numbers are right-aligned. */
static void print_table(const struct cell *cells, size_t count)
{
    int *widths = calloc(count, sizeof *widths);
    CHECK(widths);
    for (size_t i = 0, column = 0; i < count; i++) {
        int width = (int)strlen(cells[i].text);
        column = cells[i].starts_row ? 0 : column + 1;
        widths[column] = width > widths[column] ? width : widths[column];
    }
    for (size_t i = 0, column = 0; i < count; i++) {
        column = cells[i].starts_row ? 0 : column + 1;
        print_cell(&cells[i], widths[column], i + 1 == count || cells[i + 1].starts_row);
    }
    free(widths);
}

/* An id has 64 bits, too many for a JSON number, so it becomes a string. */
static json_t *cell_json(const struct kv_field *field)
{
    if (field->text.data)
        return output_json_bytes(field->text);
    if (strcmp(field->name, "node") == 0)
        return json_sprintf("%" PRIu64, field->number);
    return json_integer((json_int_t)field->number);
}

static void add_json(json_t *rows, const struct kv_reply *reply)
{
    json_t *row = NULL;
    for (size_t i = 0; i < reply->count; i++) {
        const struct kv_field *field = &reply->fields[i];
        if (field->starts_row)
            json_array_append_new(rows, row = json_object());
        json_object_set_new(row, field->name, cell_json(field));
    }
}

json_t *rows_json(const struct kv_reply *reply)
{
    json_t *rows = json_array();
    add_json(rows, reply);
    return rows;
}

void rows_add(struct rows *rows, const struct cli *cli, const struct kv_reply *reply)
{
    if (cli->json) {
        rows->json = rows->json ? rows->json : json_array();
        add_json(rows->json, reply);
        return;
    }
    bool needs_titles = !rows->cells.len;
    for (size_t i = 0; needs_titles && i < reply->count && (i == 0 || !reply->fields[i].starts_row); i++)
        add_cell(rows, &reply->fields[i], cell_name);
    for (size_t i = 0; i < reply->count; i++)
        add_cell(rows, &reply->fields[i], cell_text);
}

static size_t count_cells(const struct rows *rows) { return rows->cells.len / sizeof(struct cell); }

void rows_print(const struct rows *rows)
{
    if (rows->json)
        output_json(json_incref(rows->json));
    if (rows->cells.len)
        print_table((const struct cell *)(const void *)rows->cells.data, count_cells(rows));
}

void rows_close(struct rows *rows)
{
    struct cell *cells = (struct cell *)(void *)rows->cells.data;
    for (size_t i = 0; i < count_cells(rows); i++)
        free(cells[i].text);
    buf_close(&rows->cells);
    json_decref(rows->json);
}

/* --- selected columns of JSON rows --- */

static const char *string_or_empty(const json_t *value)
{
    return json_is_string(value) ? json_string_value(value) : "";
}

void rows_format_yes_no(struct buf *out, const json_t *value, const json_t *row)
{
    (void)row;
    CHECK(buf_printf(out, "%s", json_integer_value(value) ? "yes" : "no") == 0);
}

/* Adds the cells of one row. If `text` is cell_name, adds the headers instead, each aligned like its cell in that
 * row. */
static void add_columns(struct rows *rows, const json_t *row, const struct column *columns,
                        char *(*text)(const struct kv_field *field))
{
    for (const struct column *column = columns; column->title; column++) {
        const json_t *value = json_object_get(row, column->field);
        struct kv_field field = {.name = column->title, .starts_row = column == columns};
        struct buf formatted = {0};
        if (value && column->format)
            column->format(&formatted, value, row);
        if (formatted.len)
            field.text = buf_bytes(&formatted);
        else if (json_is_integer(value))
            field.number = (uint64_t)json_integer_value(value);
        else if (json_is_boolean(value))
            field.text = bytes_of(json_is_true(value) ? "yes" : "no");
        else
            field.text = bytes_of(string_or_empty(value));
        add_cell(rows, &field, text);
        buf_close(&formatted);
    }
}

void rows_print_columns(const json_t *array, const struct column *columns)
{
    struct rows rows = {0};
    if (json_array_size(array))
        add_columns(&rows, json_array_get(array, 0), columns, cell_name);
    for (size_t i = 0; i < json_array_size(array); i++)
        add_columns(&rows, json_array_get(array, i), columns, cell_text);
    rows_print(&rows);
    rows_close(&rows);
}

void rows_print_note(const json_t *row, const char *subject, unsigned *count)
{
    const char *about = string_or_empty(json_object_get(row, subject));
    const char *note = string_or_empty(json_object_get(row, "note"));
    if (!note[0])
        return;
    if ((*count)++ == 0)
        putchar('\n');
    output_line("%s%s%s", about, about[0] ? ": " : "", note);
}

void rows_print_notes(const json_t *array, const char *subject, unsigned *count)
{
    for (size_t i = 0; i < json_array_size(array); i++)
        rows_print_note(json_array_get(array, i), subject, count);
}
