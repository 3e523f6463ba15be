/* The line format: KEY, a tab, VALUE. */
#include "kvcore/cli/copy/text_format_internal.h"
#include "kvcore/text/quote.h"
#include "kvcore/text/text.h"

static struct text_field field_between(char *from, char *to) { return (struct text_field){from, (size_t)(to - from)}; }

/* Parses a line without a tab as the shell's `read` does, ignoring white space around and between key and value. */
static int split_at_space(struct text_reader *reader, char *at, char *end)
{
    while (text_space_len(at))
        at += text_space_len(at);
    char *key = at, *last; /* `last`: end of the last non-space character */
    while (at < end && !text_space_len(at))
        at++;
    struct text_field key_field = field_between(key, at);
    while (text_space_len(at))
        at += text_space_len(at);
    if (at >= end)
        return text_format_fail(reader, reader->line, "there is no value: separate key and value with a tab");
    for (char *text = last = at; text < end;) {
        size_t blank = text_space_len(text);
        text += blank ? blank : 1;
        last = blank ? last : text;
    }
    return text_format_add_row(reader, reader->line, key_field, field_between(at, last));
}

static bool is_blank(const char *at, const char *end)
{
    while (at < end && text_space_len(at))
        at += text_space_len(at);
    return at >= end;
}

int text_format_read_lines(struct text_reader *reader)
{
    int rc = 0;
    for (char *next; rc == 0 && reader->at < reader->end; reader->at = next, reader->line++) {
        char *at = reader->at, *end = memchr(at, '\n', (size_t)(reader->end - at));
        end = end ? end : reader->end;
        next = end + (end < reader->end);
        if (end > at && end[-1] == '\r')
            end--;
        size_t len = (size_t)(end - at);
        char *tab = memchr(at, '\t', len);
        if (is_blank(at, end))
            continue;
        if (memchr(at, '\r', len))
            rc =
                text_format_fail(reader, reader->line, "the line contains a carriage return: write it as $'...\\r...'");
        else if (memchr(at, '\0', len))
            rc = text_format_fail(reader, reader->line, "the line contains a NUL byte: write it as $'...\\0...'");
        else if (tab)
            rc = text_format_add_row(reader, reader->line, field_between(at, tab), field_between(tab + 1, end));
        else
            rc = split_at_space(reader, at, end);
    }
    return rc;
}

void text_format_write_line(FILE *out, struct bytes key, struct bytes value)
{
    quote_field(out, key);
    fputc('\t', out);
    quote_field(out, value);
    fputc('\n', out);
}
