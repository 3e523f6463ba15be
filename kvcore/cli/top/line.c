#include "kvcore/cli/top/line.h"

#include "kvcore/base/check.h"
#include "kvcore/base/utf8.h"

#include <stdio.h>
#include <wchar.h>

struct glyph {
    char shown[16];
    size_t len; /* bytes of the input */
    int width;
};

static struct glyph escape_glyph(const char *bytes, size_t len)
{
    struct glyph glyph = {.len = len};
    for (size_t i = 0; i < len; i++)
        glyph.width += snprintf(glyph.shown + glyph.width, sizeof glyph.shown - (size_t)glyph.width, "\\%03o",
                                (unsigned char)bytes[i]);
    return glyph;
}

static struct glyph glyph_at(struct bytes text, size_t at)
{
    size_t len = utf8_len(text, at);
    if (utf8_is_bidi_control(text, at))
        return escape_glyph(text.data + at, len);
    wchar_t code = (wchar_t)utf8_code_point(text, at);
    int width = code ? wcwidth(code) : -1;
    if (width < 0)
        return (struct glyph){"?", len ? len : 1, 1};
    struct glyph glyph = {.len = len, .width = width};
    memcpy(glyph.shown, text.data + at, len);
    return glyph;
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
        CHECK(buf_append(&line->text, glyph.shown, strlen(glyph.shown)) == 0);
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
