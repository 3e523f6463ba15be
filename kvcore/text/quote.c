#include "kvcore/text/quote.h"

#include "kvcore/base/utf8.h"
#include "kvcore/text/hex.h"
#include "kvcore/text/text.h"

enum quoting { QUOTE_NONE, QUOTE_PLAIN, QUOTE_ESCAPED };

/* A shell expands {a,b} and {1..3}, but leaves a hash tag such as {user} alone. */
static bool may_expand_braces(struct bytes name)
{
    return memchr(name.data, '{', name.len) &&
           (memchr(name.data, ',', name.len) || memmem(name.data, name.len, "..", 2));
}

static enum quoting quoting_of(struct bytes name)
{
    enum quoting quoting = name.len && !may_expand_braces(name) ? QUOTE_NONE : QUOTE_PLAIN;
    for (size_t at = 0, len; at < name.len; at += len) {
        len = utf8_len(name, at);
        if (len == 0 || utf8_is_control(name, at) || utf8_is_bidi_control(name, at))
            return QUOTE_ESCAPED;
        if (strchr(" \"'`$&*()|;<>?[]\\!#~", name.data[at]))
            quoting = QUOTE_PLAIN;
    }
    return quoting;
}

static void quote_plain(FILE *out, struct bytes name)
{
    fputc('\'', out);
    for (size_t i = 0; i < name.len; i++)
        if (name.data[i] == '\'')
            fputs("'\\''", out);
        else
            fputc(name.data[i], out);
    fputc('\'', out);
}

static void write_escaped(FILE *out, struct bytes name, bool escapes_bidi)
{
    static const char letters[] = "abtnvfr"; /* escapes for the bytes 7 to 13 */
    fputs("$'", out);
    for (size_t at = 0, len; at < name.len; at += len) {
        unsigned char byte = (unsigned char)name.data[at];
        len = escapes_bidi && utf8_is_bidi_control(name, at) ? 0 : utf8_len(name, at);
        if (byte >= 7 && byte <= 13)
            fprintf(out, "\\%c", letters[byte - 7]);
        else if (byte == '\'' || byte == '\\')
            fprintf(out, "\\%c", byte);
        else if (len == 0 || byte < 0x20 || byte == 0x7f)
            fprintf(out, "\\%03o", byte);
        else if (utf8_is_control(name, at))
            fprintf(out, "\\%03o\\%03o", byte, (unsigned char)name.data[at + 1]);
        else
            fwrite(name.data + at, 1, len, out);
        len = len ? len : 1;
    }
    fputc('\'', out);
}

void quote_escaped(FILE *out, struct bytes name) { write_escaped(out, name, false); }

/* Decodes the escape sequence at `text`, which points after the backslash. Returns its length, or 0 if it is
 * invalid. */
static size_t read_escape(const char *text, size_t len, char *ret_byte)
{
    static const char letters[] = "abtnvfre'\"\\", bytes[] = "\a\b\t\n\v\f\r\033'\"\\";
    const char *letter = len && *text ? strchr(letters, *text) : NULL;
    if (letter) {
        *ret_byte = bytes[letter - letters];
        return 1;
    }
    int base = len && *text == 'x' ? 16 : 8, byte = 0;
    size_t at = base == 16; /* up to three octal digits, or x and two hexadecimal ones */
    for (; at < len && at < 3; at++) {
        int digit = hex_digit(text[at]);
        if (digit < 0 || digit >= base)
            break;
        byte = byte * base + digit;
    }
    *ret_byte = (char)byte;
    return at > (base == 16) && byte <= 0xff ? at : 0;
}

bool quote_unescape(char *text, size_t *len)
{
    size_t end = *len - 1, to = 0;
    if (!quote_is_escaped(bytes_make(text, *len)) || *len < 3 || text[end] != '\'')
        return false;
    for (size_t at = 2; at < end; to++) {
        if (text[at] == '\'')
            return false;
        if (text[at] != '\\') {
            text[to] = text[at++];
            continue;
        }
        size_t taken = read_escape(text + at + 1, end - at - 1, &text[to]);
        if (taken == 0)
            return false;
        at += 1 + taken;
    }
    *len = to;
    return true;
}

bool quote_is_escaped(struct bytes text) { return text.len >= 2 && memcmp(text.data, "$'", 2) == 0; }

bool quote_needs_escapes(struct bytes name)
{
    for (size_t at = 0, len; at < name.len; at += len)
        if ((len = utf8_len(name, at)) == 0 || utf8_is_control(name, at))
            return true;
    return false;
}

bool quote_needed(struct bytes name) { return quoting_of(name) != QUOTE_NONE; }

void quote_name(FILE *out, struct bytes name)
{
    if (quoting_of(name) == QUOTE_ESCAPED)
        write_escaped(out, name, true);
    else
        quote_plain(out, name);
}

/* Leading and trailing white space is easily lost: the shell's `read` skips it, and editors remove it. */
static bool has_outer_space(struct bytes text)
{
    return text.len && (text_space_len(text.data) || text.data[text.len - 1] == ' ');
}

void quote_field(FILE *out, struct bytes text)
{
    /* has_outer_space needs valid UTF-8, so that a multibyte space cannot extend past the text. */
    if (quote_needs_escapes(text) || quote_is_escaped(text) || has_outer_space(text))
        quote_escaped(out, text);
    else
        fwrite(text.data, 1, text.len, out);
}
