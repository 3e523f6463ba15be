#include "kvcore/resp/writer.h"

#include "kvcore/base/liveness.h"

#include <stdarg.h>
#include <stdio.h>

enum {
    DIGITS_MAX = 20, /* a 64-bit integer with its sign */
    HEADER_BYTES_MAX = 1 + DIGITS_MAX + 2,
    ERROR_BYTES = 1024,
};

/* Returns the end of the output, with space for `bytes` after it, or NULL. */
static inline char *reserve(struct resp_writer *writer, size_t bytes)
{
    struct buf *out = writer->out;
    if (bytes > out->capacity - out->len && buf_reserve(out, bytes) < 0) {
        writer->failed = true;
        return NULL;
    }
    return out->data + out->len;
}

static inline char *put_int(char *p, int64_t value)
{
    if (value >= 0 && value < 100) { /* nearly all counts, and many lengths */
        *p = (char)('0' + value / 10);
        p += value >= 10;
        *p = (char)('0' + value % 10);
        return p + 1;
    }
    uint64_t magnitude = value < 0 ? 0 - (uint64_t)value : (uint64_t)value;
    if (value < 0)
        *p++ = '-';
    char *end = p + 1;
    for (uint64_t rest = magnitude; rest >= 10; rest /= 10)
        end++;
    for (char *digit = end; digit > p; magnitude /= 10)
        *--digit = (char)('0' + magnitude % 10);
    return end;
}

static inline char *put_crlf(char *p)
{
    memcpy(p, "\r\n", 2);
    return p + 2;
}

static void write_header(struct resp_writer *writer, char type, int64_t value)
{
    char *p = reserve(writer, HEADER_BYTES_MAX);
    if (!p)
        return;
    *p = type;
    writer->out->len = put_crlf(put_int(p + 1, value)) - writer->out->data;
}

static inline void write_line(struct resp_writer *writer, char type, const char *text, size_t len)
{
    char *p = reserve(writer, len + 3);
    if (!p)
        return;
    *p = type;
    memcpy(p + 1, text, len);
    put_crlf(p + 1 + len);
    writer->out->len += len + 3;
}

static inline char *write_string_space(struct resp_writer *writer, char type, size_t len)
{
    char *p = reserve(writer, HEADER_BYTES_MAX + len + 2);
    if (!p)
        return NULL;
    *p = type;
    p = put_crlf(put_int(p + 1, (int64_t)len));
    writer->out->len = put_crlf(p + len) - writer->out->data;
    return p;
}

void resp_write_ok(struct resp_writer *writer) { write_line(writer, '+', "OK", 2); }

void resp_write_simple(struct resp_writer *writer, const char *text) { write_line(writer, '+', text, strlen(text)); }

void resp_write_line(struct resp_writer *writer, char type, const char *prefix, struct bytes text)
{
    char *p = reserve(writer, strlen(prefix) + text.len + 3);
    if (!p)
        return;
    *p = type;
    p = stpcpy(p + 1, prefix);
    for (size_t i = 0; i < text.len; i++)
        *p++ = text.data[i] && text.data[i] != '\r' && text.data[i] != '\n' ? text.data[i] : ' ';
    writer->out->len = put_crlf(p) - writer->out->data;
}

void resp_write_error(struct resp_writer *writer, const char *format, ...)
{
    char text[ERROR_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    size_t len = strlen(text);
    while (len > 0 && (text[len - 1] == '\r' || text[len - 1] == '\n'))
        len--;
    for (char *p = text; (p = strpbrk(p, "\r\n"));)
        *p = ' ';
    write_line(writer, '-', text, len);
}

void resp_write_int(struct resp_writer *writer, int64_t value) { write_header(writer, ':', value); }

void resp_write_bulk(struct resp_writer *writer, struct bytes value)
{
    char *p = write_string_space(writer, '$', value.len);
    if (p && value.len)
        liveness_copy(p, value.data, value.len);
}

void resp_write_text(struct resp_writer *writer, const char *text) { resp_write_bulk(writer, bytes_of(text)); }

void resp_write_bulk_int(struct resp_writer *writer, int64_t value)
{
    char digits[DIGITS_MAX];
    resp_write_bulk(writer, bytes_make(digits, put_int(digits, value) - digits));
}

char *resp_write_bulk_space(struct resp_writer *writer, size_t len) { return write_string_space(writer, '$', len); }

void resp_write_verbatim(struct resp_writer *writer, struct bytes text)
{
    if (writer->version != 3) {
        resp_write_bulk(writer, text);
        return;
    }
    char *p = write_string_space(writer, '=', 4 + text.len);
    if (p)
        memcpy(p, "txt:", 4);
    if (p && text.len)
        memcpy(p + 4, text.data, text.len);
}

static void write_null(struct resp_writer *writer, char resp2_type)
{
    if (writer->version == 3)
        write_line(writer, '_', "", 0);
    else
        write_line(writer, resp2_type, "-1", 2);
}

void resp_write_null(struct resp_writer *writer) { write_null(writer, '$'); }

void resp_write_null_array(struct resp_writer *writer) { write_null(writer, '*'); }

void resp_write_array(struct resp_writer *writer, size_t count) { write_header(writer, '*', (int64_t)count); }

void resp_write_map(struct resp_writer *writer, size_t pairs)
{
    if (writer->version == 3)
        write_header(writer, '%', (int64_t)pairs);
    else
        resp_write_array(writer, 2 * pairs);
}

void resp_write_set(struct resp_writer *writer, size_t count)
{
    write_header(writer, writer->version == 3 ? '~' : '*', (int64_t)count);
}

void resp_write_push(struct resp_writer *writer, size_t count)
{
    write_header(writer, writer->version == 3 ? '>' : '*', (int64_t)count);
}

void resp_write_command(struct resp_writer *writer, const struct bytes *args, size_t count)
{
    resp_write_array(writer, count);
    for (size_t i = 0; i < count; i++)
        resp_write_bulk(writer, args[i]);
}

void resp_write_raw(struct resp_writer *writer, struct bytes encoded)
{
    if (buf_append(writer->out, encoded.data, encoded.len) < 0)
        writer->failed = true;
}
