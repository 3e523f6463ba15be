#include "kvcore/cli/common/rows.h"

#include "kvcore/base/check.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

struct cell {
    char *text;
    bool number, begins; /* `begins`: the cell is the first of its row */
};

/* The text of a cell. The caller frees it. */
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

/* The name of a field's column. The caller frees it. */
static char *cell_name(const struct kv_field *field)
{
    char *name = strdup(field->name);
    CHECK(name);
    for (char *letter = name; *letter; letter++)
        *letter = (char)toupper((unsigned char)*letter);
    return name;
}

static void add_cells(struct rows *rows, const struct kv_reply *reply, size_t count,
                      char *(*text)(const struct kv_field *field))
{
    for (size_t i = 0; i < count; i++) {
        const struct kv_field *field = &reply->fields[i];
        struct cell cell = {.text = text(field), .number = !field->text.data, .begins = field->begins};
        CHECK(buf_append(&rows->cells, &cell, sizeof cell) == 0);
    }
}

/* The number of fields in the first row. */
static size_t row_len(const struct kv_reply *reply)
{
    size_t end = 1;
    while (end < reply->count && !reply->fields[end].begins)
        end++;
    return end;
}

static void print_cell(const struct cell *cell, int width, bool last)
{
    if (cell->number)
        printf("%*s", width, cell->text);
    else
        printf("%-*s", last ? 0 : width, cell->text);
    fputs(last ? "\n" : "  ", stdout);
}

/* Each column is as wide as its widest cell; numbers are aligned to the right. */
static void print_table(const struct cell *cells, size_t count)
{
    int *widths = calloc(count, sizeof *widths);
    CHECK(widths);
    for (size_t i = 0, column = 0; i < count; i++) {
        int width = (int)strlen(cells[i].text);
        column = cells[i].begins ? 0 : column + 1;
        widths[column] = width > widths[column] ? width : widths[column];
    }
    for (size_t i = 0, column = 0; i < count; i++) {
        column = cells[i].begins ? 0 : column + 1;
        print_cell(&cells[i], widths[column], i + 1 == count || cells[i + 1].begins);
    }
    free(widths);
}

/* A node's id has 64 bits, which is too much for a number in JSON. */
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
        if (field->begins)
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

void rows_add(struct rows *rows, const struct tool *tool, const struct kv_reply *reply)
{
    if (tool->json) {
        rows->json = rows->json ? rows->json : json_array();
        add_json(rows->json, reply);
        return;
    }
    if (reply->count && !rows->cells.len)
        add_cells(rows, reply, row_len(reply), cell_name);
    add_cells(rows, reply, reply->count, cell_text);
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
