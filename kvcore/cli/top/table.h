/* Lays out a list of the status as a table of a given width. If the table is too wide, long texts are cut and the least
 * important columns are dropped.
 */
#ifndef KV_CLI_TOP_TABLE_H
#define KV_CLI_TOP_TABLE_H

#include "kvcore/cli/top/line.h"

#include <jansson.h>

enum { TABLE_COLUMNS_MAX = 20 };

/* The formats from CELL_COUNT on are aligned to the right. */
enum cell_format {
    CELL_TEXT,
    CELL_PATH, /* like a text, but is cut on the left */
    CELL_STATE,
    CELL_CLOCK, /* milliseconds since 1970 */
    CELL_COUNT,
    CELL_RATIO,
    CELL_BYTES,
    CELL_US,
    CELL_MS,
    CELL_S,
};

struct table_column {
    const char *title; /* NULL ends an array of columns */
    const char *field;
    enum cell_format format;
    int drop_order; /* the highest is dropped first; 0 is never dropped, and is shown even if no row has a value */
};

struct table {
    const struct table_column *columns;
    const json_t *rows;
    int widths[TABLE_COLUMNS_MAX]; /* 0 for a column that is not shown */
};

struct cell {
    char text[512];
    enum style style;
};

/* Formats a field of a row. An unknown value is "-". */
struct cell table_cell(const json_t *row, const char *field, enum cell_format format);

/* Computes the widths of the columns for the first `count` rows. */
void table_fit(struct table *table, size_t count, int width);

/* Appends one row, or the titles if `row` is NULL. Adds nothing beyond the column `end` of the line. */
void table_add_row(const struct table *table, const json_t *row, int end, struct line *line);

#endif
