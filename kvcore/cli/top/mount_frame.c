#include "kvcore/cli/top/mount_frame.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/top/table.h"
#include "kvcore/status/row.h"

#include <limits.h>
#include <sys/param.h>

enum { TABLE_HEAD_LINES = 2, PLAIN_ROWS_MAX = 10 };

/* The table of operations has no paths, so it omits that column. */
static const struct table_column columns[] = {
    {"PROGRAM", "program", CELL_TEXT, 0},
    {"OPERATION", "operation", CELL_TEXT, 0},
    {"CALLS", "calls", CELL_COUNT, 0},
    {"TIME", "time_us", CELL_US, 0},
    {"WAITED", "waited", CELL_COUNT, 0},
    {"PATH", "path", CELL_PATH, 1},
    {0},
};

struct canvas {
    struct frame_size size;
    struct buf *out;
    struct line line;
    int lines_left;
};

static void end_line(struct canvas *canvas)
{
    if (canvas->lines_left-- > 0)
        CHECK(buf_printf(canvas->out, "%.*s\n", (int)canvas->line.text.len,
                         canvas->line.text.len ? canvas->line.text.data : "") == 0);
    canvas->line.text.len = 0;
    canvas->line.width = 0;
}

/* On a terminal, wraps the text at spaces. */
static void add_paragraph(struct canvas *canvas, enum style style, const char *label, const char *text)
{
    int indent = (int)strlen(label), width = canvas->size.height ? canvas->size.width - indent : INT_MAX;
    line_add(&canvas->line, style, bytes_of(label), canvas->size.width);
    do {
        size_t len = line_fit(bytes_of(text), width);
        const char *space = text[len] ? memrchr(text, ' ', len + 1) : NULL;
        len = space ? (size_t)(space - text) : len;
        line_pad(&canvas->line, MIN(indent, canvas->size.width));
        line_add(&canvas->line, STYLE_PLAIN, bytes_make(text, len), width);
        end_line(canvas);
        text += len + (space != NULL);
    } while (text[0] && canvas->lines_left > 0);
}

static void add_table(struct canvas *canvas, const json_t *rows, int lines)
{
    struct table table = {.columns = columns, .rows = rows};
    int count = MIN((int)json_array_size(rows), canvas->size.height ? lines - TABLE_HEAD_LINES : PLAIN_ROWS_MAX);
    if (count <= 0)
        return;
    table_fit(&table, (size_t)count, canvas->size.width);
    end_line(canvas);
    for (int i = -1; i < count; i++) {
        table_add_row(&table, i < 0 ? NULL : json_array_get(rows, (size_t)i), canvas->size.width, &canvas->line);
        end_line(canvas);
    }
}

void mount_frame_render(const json_t *report, struct frame_size size, bool has_color, struct buf *out)
{
    struct canvas canvas = {size, out, {.has_color = has_color}, size.height ? size.height : INT_MAX};
    const json_t *notes = json_object_get(report, "notes"), *hints = json_object_get(report, "hints");
    json_t *header =
        json_sprintf("%s  last %s  calls %s  waited %s  recalls %s", row_text(report, "mountpoint"),
                     table_cell(report, "window_ms", CELL_MS).text, table_cell(report, "calls", CELL_COUNT).text,
                     table_cell(report, "waited", CELL_COUNT).text, table_cell(report, "recalls", CELL_COUNT).text);
    CHECK(header);
    add_paragraph(&canvas, STYLE_BOLD, "mount  ", json_string_value(header));
    json_decref(header);
    for (size_t i = 0; i < json_array_size(notes); i++)
        add_paragraph(&canvas, STYLE_WARNING, "note   ", json_string_value(json_array_get(notes, i)));
    for (size_t i = 0; i < json_array_size(hints); i++) {
        add_paragraph(&canvas, STYLE_GOOD, "hint   ", row_text(json_array_get(hints, i), "text"));
        add_paragraph(&canvas, STYLE_WARNING, "cost   ", row_text(json_array_get(hints, i), "cost"));
    }
    add_table(&canvas, json_object_get(report, "operations"), canvas.lines_left / 2);
    add_table(&canvas, json_object_get(report, "paths"), canvas.lines_left);
    buf_close(&canvas.line.text);
}
