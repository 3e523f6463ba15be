#include "kvcore/cli/top/line.h"

#include "kvcore/base/check.h"
#include "kvcore/base/utf8.h"

#include <wchar.h>

struct glyph {
    struct bytes shown;
    size_t len; /* bytes of the input */
    int width;
};

/* These would reverse the rest of the line in a terminal that supports right-to-left text. */
static bool is_direction_control(wchar_t code)
{
    return (code >= 0x202a && code <= 0x202e) || (code >= 0x2066 && code <= 0x2069);
}

static struct glyph glyph_at(struct bytes text, size_t at)
{
    size_t len = utf8_len(text, at);
    wchar_t code = len > 1 ? (unsigned char)text.data[at] & (0xff >> (len + 1)) : (unsigned char)text.data[at];
    for (size_t i = 1; i < len; i++)
        code = code << 6 | (text.data[at + i] & 0x3f);
    int width = len && code && !is_direction_control(code) ? wcwidth(code) : -1;
    if (width < 0)
        return (struct glyph){bytes_of("?"), len ? len : 1, 1};
    return (struct glyph){bytes_make(text.data + at, len), len, width};
}

int line_width_of(struct bytes text)
{
    int width = 0;
    for (size_t at = 0; at < text.len;) {
        struct glyph glyph = glyph_at(text, at);
        width += glyph.width;
        at += glyph.len;
    }
    return width;
}

size_t line_fit(struct bytes text, int width)
{
    size_t at = 0;
    while (at < text.len) {
        struct glyph glyph = glyph_at(text, at);
        if ((width -= glyph.width) < 0)
            break;
        at += glyph.len;
    }
    return at;
}

void line_add(struct line *line, enum style style, struct bytes text, int width)
{
    static const char *const codes[] = {
        [STYLE_BOLD] = "1", [STYLE_GOOD] = "32", [STYLE_WARNING] = "33", [STYLE_DANGER] = "1;31"};
    bool is_styled = line->has_color && style != STYLE_PLAIN, is_cut = line_fit(text, width) < text.len;
    if (width <= 0)
        return;
    if (is_styled)
        CHECK(buf_printf(&line->text, "\033[%sm", codes[style]) == 0);
    for (size_t at = 0, end = is_cut ? line_fit(text, width - 1) : text.len; at < end;) {
        struct glyph glyph = glyph_at(text, at);
        CHECK(buf_append(&line->text, glyph.shown.data, glyph.shown.len) == 0);
        line->width += glyph.width;
        at += glyph.len;
    }
    CHECK(buf_printf(&line->text, "%s%s", is_cut ? "~" : "", is_styled ? "\033[m" : "") == 0);
    line->width += is_cut;
}

void line_pad(struct line *line, int column)
{
    for (; line->width < column; line->width++)
        CHECK(buf_append(&line->text, " ", 1) == 0);
}
