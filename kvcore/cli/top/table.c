#include "kvcore/cli/top/table.h"

#include "kvcore/base/utf8.h"
#include "kvcore/status/row.h"
#include "kvcore/text/duration.h"
#include "kvcore/text/progress.h"

#include <stdio.h>
#include <sys/param.h>
#include <time.h>

enum { GAP = 2, TEXT_WIDTH_MIN = 21 /* an IPv4 address with its port */, TEXT_WIDTH_LAST = 8 };

/* --- cells --- */

static enum style style_of_state(const char *state)
{
    static const char *const good[] = {"ok", "serving", "following", "connected", "held"};
    for (size_t i = 0; i < sizeof good / sizeof good[0]; i++)
        if (strcmp(state, good[i]) == 0)
            return STYLE_GOOD;
    return strcmp(state, "down") == 0 || strcmp(state, "danger") == 0 || strcmp(state, "blocked") == 0 ? STYLE_DANGER
                                                                                                       : STYLE_WARNING;
}

/* At most four digits, such as 0.5, 9999, 12.3k or 123M. */
static void format_count(struct cell *cell, double value)
{
    static const char *const suffixes[] = {"", "k", "M", "G", "T", "P", "E"};
    size_t scale = 0;
    for (; value >= (scale ? 999.5 : 9999.5) && scale + 1 < sizeof suffixes / sizeof suffixes[0]; scale++)
        value /= 1000;
    bool has_fraction = scale ? value < 99.95 : value > 0 && value < 0.95;
    snprintf(cell->text, sizeof cell->text, "%.*f%s", has_fraction, value, suffixes[scale]);
}

static void format_clock(struct cell *cell, double ms)
{
    time_t seconds = (time_t)(ms / 1000);
    struct tm local;
    bool is_recent = seconds > time(NULL) - 12 * 3600;
    if (localtime_r(&seconds, &local))
        strftime(cell->text, sizeof cell->text, is_recent ? "%H:%M:%S" : "%Y-%m-%d %H:%M", &local);
}

struct cell table_cell(const json_t *row, const char *field, enum cell_format format)
{
    struct cell cell = {"-", STYLE_PLAIN};
    const char *text = row_text(row, field);
    double value = row_number(row, field);
    if (json_is_boolean(json_object_get(row, field)))
        return row_flag(row, field) ? (struct cell){"yes", STYLE_PLAIN} : (struct cell){"no", STYLE_WARNING};
    if (format <= CELL_STATE ? !text[0] : !(value >= 0))
        return cell;
    if (format == CELL_STATE)
        cell.style = style_of_state(text);
    if (format <= CELL_STATE)
        snprintf(cell.text, sizeof cell.text, "%s", text);
    else if (format == CELL_CLOCK)
        format_clock(&cell, value);
    else if (format == CELL_COUNT)
        format_count(&cell, value);
    else if (format == CELL_RATIO)
        snprintf(cell.text, sizeof cell.text, "%.0f%%", 100 * value);
    else if (format == CELL_BYTES)
        snprintf(cell.text, sizeof cell.text, "%s", progress_size((uint64_t)value).text);
    else
        snprintf(cell.text, sizeof cell.text, "%s",
                 duration_format(value * (format == CELL_S    ? 1e6
                                          : format == CELL_MS ? 1e3
                                                              : 1))
                     .text);
    return cell;
}

/* --- widths --- */

static int natural_width(const struct table *table, const struct table_column *column, size_t count)
{
    int width = (int)strlen(column->title);
    bool has_value = false;
    for (size_t i = 0; i < count; i++) {
        struct cell cell = table_cell(json_array_get(table->rows, i), column->field, column->format);
        int cell_width = line_width_of(bytes_of(cell.text));
        has_value |= strcmp(cell.text, "-") != 0;
        width = cell_width > width ? cell_width : width;
    }
    return has_value || !column->drop_order ? width : 0;
}

/* Returns the table's width if no text is wider than `text_max`. */
static int total_width(const struct table *table, int text_max)
{
    int total = -GAP;
    for (int i = 0; table->columns[i].title; i++) {
        int width = table->widths[i];
        if (width)
            total += GAP + (table->columns[i].format <= CELL_PATH && width > text_max ? text_max : width);
    }
    return total;
}

static bool drop_column(struct table *table)
{
    int drop = -1;
    for (int i = 0; table->columns[i].title; i++)
        if (table->widths[i] && table->columns[i].drop_order > (drop < 0 ? 0 : table->columns[drop].drop_order))
            drop = i;
    if (drop >= 0)
        table->widths[drop] = 0;
    return drop >= 0;
}

void table_fit(struct table *table, size_t count, int width)
{
    int text_max = width;
    for (int i = 0; table->columns[i].title; i++)
        table->widths[i] = natural_width(table, &table->columns[i], count);
    while (total_width(table, TEXT_WIDTH_MIN) > width && drop_column(table))
        ;
    while (text_max > TEXT_WIDTH_LAST && total_width(table, text_max) > width)
        text_max--;
    for (int i = 0; table->columns[i].title; i++)
        if (table->columns[i].format <= CELL_PATH && table->widths[i] > text_max)
            table->widths[i] = text_max;
}

/* --- rows --- */

void table_add_row(const struct table *table, const json_t *row, int end, struct line *line)
{
    for (int i = 0, start = line->width; table->columns[i].title; i++) {
        const struct table_column *column = &table->columns[i];
        int width = table->widths[i];
        if (!width)
            continue;
        struct cell cell = row ? table_cell(row, column->field, column->format) : (struct cell){"", STYLE_BOLD};
        struct bytes text = bytes_of(row ? cell.text : column->title);
        int at = column->format >= CELL_COUNT ? start + width - line_width_of(text) : start;
        if (at >= end)
            return;
        line_pad(line, at);
        if (column->format == CELL_PATH && row && line_width_of(text) > width) {
            while (line_width_of(text) >= width) {
                size_t len = MAX(utf8_len(text, 0), 1);
                text = bytes_make(text.data + len, text.len - len);
            }
            line_add(line, cell.style, bytes_of("~"), end - at++);
        }
        line_add(line, cell.style, text, (start + width < end ? start + width : end) - at);
        start += width + GAP;
    }
}
