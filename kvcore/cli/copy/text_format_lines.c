/* The format KEY, a tab, VALUE. */
#include "kvcore/cli/copy/text_format_internal.h"
#include "kvcore/text/quote.h"
#include "kvcore/text/text.h"

static struct table_field field_between(char *from, char *to)
{
    return (struct table_field){from, (size_t)(to - from)};
}

/* As read(1) of a shell would: blanks around the two, and between them, do not count. */
static int read_typed(struct table_reader *reader, char *at, char *end)
{
    while (text_blank_len(at))
        at += text_blank_len(at);
    char *key = at, *last; /* behind the last character that is not a blank */
    while (at < end && !text_blank_len(at))
        at++;
    struct table_field key_field = field_between(key, at);
    while (text_blank_len(at))
        at += text_blank_len(at);
    if (at >= end)
        return table_fault(reader, reader->line, "there is no value: a tab stands between key and value");
    for (char *text = last = at; text < end;) {
        size_t blank = text_blank_len(text);
        text += blank ? blank : 1;
        last = blank ? last : text;
    }
    return table_add(reader, reader->line, key_field, field_between(at, last));
}

static bool is_blank(const char *at, const char *end)
{
    while (at < end && text_blank_len(at))
        at += text_blank_len(at);
    return at >= end;
}

int table_read_lines(struct table_reader *reader)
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
            rc = table_fault(reader, reader->line, "it has a carriage return in it: write that as $'...\\r...'");
        else if (memchr(at, '\0', len))
            rc = table_fault(reader, reader->line, "it has a byte 0 in it: write that as $'...\\0...'");
        else if (tab)
            rc = table_add(reader, reader->line, field_between(at, tab), field_between(tab + 1, end));
        else
            rc = read_typed(reader, at, end);
    }
    return rc;
}

/* Blanks at the ends of a text are easily lost: read_typed and table_parse pass over them, and editors remove them. */
static bool has_blank_end(struct bytes text)
{
    return text.len && (text_blank_len(text.data) || text.data[text.len - 1] == ' ');
}

static void write_text(FILE *out, struct bytes text)
{
    /* has_blank_end may only see UTF-8, where a blank that begins in the text also ends in it */
    if (quote_needs_escapes(text) || quote_is_escaped(text) || has_blank_end(text))
        quote_escaped(out, text);
    else
        fwrite(text.data, 1, text.len, out);
}

void table_write_line(FILE *out, struct bytes key, struct bytes value)
{
    write_text(out, key);
    fputc('\t', out);
    write_text(out, value);
    fputc('\n', out);
}
