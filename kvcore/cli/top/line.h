/* A line of terminal output that knows its width in columns. Text is added as text only: anything that is not printable
 * becomes '?'. Widths come from wcwidth(3), so LC_CTYPE must be a UTF-8 locale.
 */
#ifndef KV_CLI_TOP_LINE_H
#define KV_CLI_TOP_LINE_H

#include "kvcore/base/buf.h"

enum style { STYLE_PLAIN, STYLE_BOLD, STYLE_GOOD, STYLE_WARNING, STYLE_DANGER };

struct line {
    struct buf text;
    int width;      /* columns used */
    bool has_color; /* otherwise styles are ignored */
};

/* Returns the number of columns that the text takes. */
int line_width_of(struct bytes text);

/* Returns the length of the longest prefix that fits in `width` columns. */
size_t line_fit(struct bytes text, int width);

/* Appends text. If it is wider than `width`, its end is replaced with '~'. */
void line_add(struct line *line, enum style style, struct bytes text, int width);

/* Appends spaces up to this column. */
void line_pad(struct line *line, int column);

#endif
