/* An array is checked argument by argument, and the decoder remembers the end of the last complete one. A command that
 * arrives in one piece and fits the embedded array is decoded in that same pass. Any other gets a second pass when it
 * is complete, because the input may have moved, and because only then is the declared count backed by real bytes.
 */
#include "kvcore/resp/command.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    HEADER_BYTES_MAX = 23, /* the type, a 64-bit integer with its sign, and CRLF */
    ARG_BYTES_MIN = 6,     /* "$0\r\n\r\n" */
};

void resp_command_close(struct resp_command *command)
{
    if (command->heap)
        free(command->heap);
    command->heap = NULL;
}

bool resp_arg_is(struct bytes arg, const char *keyword)
{
    for (size_t i = 0; i < arg.len; i++) {
        char c = arg.data[i];
        if (!keyword[i] || (c >= 'A' && c <= 'Z' ? c + 'a' - 'A' : c) != keyword[i])
            return false;
    }
    return !keyword[arg.len];
}

bool resp_parse_int(struct bytes text, int64_t *ret_value)
{
    bool is_negative = text.len > 0 && text.data[0] == '-';
    size_t digits = text.len - is_negative;
    if (digits == 0 || digits > 19 || (text.data[is_negative] == '0' && text.len > 1))
        return false;
    uint64_t value = 0;
    for (size_t i = is_negative; i < text.len; i++) {
        unsigned digit = (unsigned char)text.data[i] - '0';
        if (digit > 9)
            return false;
        value = value * 10 + digit;
    }
    if (value > (uint64_t)INT64_MAX + is_negative)
        return false;
    *ret_value = (int64_t)(is_negative ? 0 - value : value);
    return true;
}

__attribute__((cold)) static int fail(struct resp_decoder *decoder, int code, const char *reason)
{
    snprintf(decoder->error, sizeof decoder->error, "Protocol error: %s", reason);
    return code;
}

/* Parses the header at the start of `data`: a type byte, an integer and CRLF. Returns its size, 0 if it is incomplete,
 * or -1 if it is malformed. */
static inline int parse_header(const char *data, size_t len, int64_t *ret_value)
{
    if (len >= 5) { /* nearly all headers have one or two digits */
        unsigned first = (unsigned char)data[1] - '0', second = (unsigned char)data[2] - '0';
        if (first <= 9 && data[2] == '\r' && data[3] == '\n') {
            *ret_value = first;
            return 4;
        }
        if (first >= 1 && first <= 9 && second <= 9 && data[3] == '\r' && data[4] == '\n') {
            *ret_value = first * 10 + second;
            return 5;
        }
    }
    const char *end = memchr(data, '\n', len < HEADER_BYTES_MAX ? len : HEADER_BYTES_MAX);
    if (!end)
        return len < HEADER_BYTES_MAX ? 0 : -1;
    if (end - data < 3 || end[-1] != '\r' || !resp_parse_int(bytes_make(data + 1, end - data - 2), ret_value))
        return -1;
    return (int)(end - data) + 1;
}

/* Checks decoder->remaining arguments from decoder->offset on, and stores them in `args` unless it is NULL. */
static inline __attribute__((always_inline)) ssize_t scan_args(struct resp_decoder *decoder, struct bytes input,
                                                               size_t bytes_max, struct bytes *args)
{
    size_t offset = decoder->offset, remaining = decoder->remaining, needed = input.len + 1;
    for (; remaining > 0 && offset < input.len; remaining--) {
        const char *data = input.data + offset;
        if (data[0] != '$') {
            snprintf(decoder->error, sizeof decoder->error, "Protocol error: expected '$', got '%c'",
                     data[0] ? data[0] : ' ');
            return -EPROTO;
        }
        int64_t len = 0;
        int header = parse_header(data, input.len - offset, &len);
        if (header == 0)
            break;
        if (header < 0 || len < 0)
            return fail(decoder, -EPROTO, "invalid bulk length");
        uint64_t end = (uint64_t)len + offset + header + 2;
        if (end > bytes_max)
            return fail(decoder, -EMSGSIZE, "invalid bulk length");
        if (end > input.len) {
            needed = end;
            break;
        }
        if (input.data[end - 2] != '\r' || input.data[end - 1] != '\n')
            return fail(decoder, -EPROTO, "invalid CRLF in request");
        if (args)
            *args++ = bytes_make(data + header, len);
        offset = end;
    }
    if (remaining == 0)
        return offset;
    decoder->offset = offset;
    decoder->remaining = remaining;
    decoder->needed = needed;
    return 0;
}

static ssize_t decode_array(struct resp_decoder *decoder, struct bytes input, size_t bytes_max,
                            struct resp_command *command)
{
    int64_t count = 0;
    int header = parse_header(input.data, input.len, &count);
    if (header == 0) {
        decoder->needed = input.len + 1;
        return 0;
    }
    if (header < 0)
        return fail(decoder, -EPROTO, "invalid multibulk length");
    if (count <= 0)
        return header;
    if (count > MESSAGE_ITEMS_MAX || (size_t)count * ARG_BYTES_MIN > bytes_max)
        return fail(decoder, -EMSGSIZE, "invalid multibulk length");

    bool is_resumed = decoder->offset > 0;
    if (!is_resumed) {
        decoder->offset = header;
        decoder->remaining = count;
    }
    if (is_resumed || count > RESP_EMBEDDED_ARGS) {
        ssize_t rc = scan_args(decoder, input, bytes_max, NULL);
        if (rc <= 0)
            return rc;
        if (count > RESP_EMBEDDED_ARGS && !(command->args = command->heap = malloc(count * sizeof(struct bytes))))
            return fail(decoder, -ENOMEM, "out of memory");
        decoder->offset = header;
        decoder->remaining = count;
    }
    command->count = count;
    return scan_args(decoder, input, bytes_max, command->args);
}

static bool is_space(char c) { return c == ' ' || (c >= '\t' && c <= '\r'); }

static int hex_value(char c)
{
    if (c >= '0' && c <= '9')
        return c - '0';
    c |= 0x20;
    return c >= 'a' && c <= 'f' ? c - 'a' + 10 : -1;
}

/* Decodes the escape sequence after a backslash in double quotes, and advances *position past it. */
static char unescape(const char **position, const char *end)
{
    const char *p = (*position)++;
    if (*p == 'x' && end - p >= 3 && hex_value(p[1]) >= 0 && hex_value(p[2]) >= 0) {
        *position += 2;
        return (char)(hex_value(p[1]) * 16 + hex_value(p[2]));
    }
    static const char letters[] = "nrtba", controls[] = "\n\r\t\b\a";
    const char *letter = memchr(letters, *p, sizeof letters - 1);
    return letter ? controls[letter - letters] : *p;
}

/* Reads one argument of an inline command and advances *position past it. Writes the unquoted bytes to `text` unless
 * it is NULL. Returns their number, or -1 if a quote is not closed or is followed by anything but a space. */
static ssize_t read_inline_arg(const char **position, const char *end, char *text)
{
    const char *p = *position;
    ssize_t len = 0;
    char quote = 0;
    while (p < end && (quote || !is_space(*p))) {
        char c = *p++;
        if (!quote && (c == '"' || c == '\'')) {
            quote = c;
            continue;
        }
        if (quote && c == quote) {
            *position = p;
            return p == end || is_space(*p) ? len : -1;
        }
        if (c == '\\' && p < end && quote == '"')
            c = unescape(&p, end);
        else if (c == '\\' && p < end && quote == '\'' && *p == '\'')
            c = *p++;
        if (text)
            text[len] = c;
        len++;
    }
    *position = p;
    return quote ? -1 : len;
}

/* Returns the number of arguments in a line, or -1 for unbalanced quotes. Stores them in `args` unless it is NULL. They
 * point into `text` if that is given, and otherwise into the line. */
static ssize_t split_line(struct bytes line, struct bytes *args, char *text)
{
    const char *p = line.data, *end = p + line.len;
    for (ssize_t count = 0;; count++) {
        while (p < end && is_space(*p))
            p++;
        if (p == end)
            return count;
        const char *start = text ? text : p;
        ssize_t len = read_inline_arg(&p, end, text);
        if (len < 0)
            return -1;
        if (args)
            args[count] = bytes_make(start, len);
        if (text)
            text += len;
    }
}

/* Recognizes a request line with any method, and the two words that Redis also rejects. */
static bool is_http(const struct resp_command *command)
{
    const struct bytes *args = command->args;
    if (command->count == 3 && args[2].len == 8 && memcmp(args[2].data, "HTTP/", 5) == 0)
        return true;
    return command->count > 0 && (resp_arg_is(args[0], "post") || resp_arg_is(args[0], "host:"));
}

static ssize_t decode_inline(struct resp_decoder *decoder, struct bytes input, size_t bytes_max,
                             struct resp_command *command)
{
    size_t limit = bytes_max < RESP_INLINE_BYTES_MAX ? bytes_max : RESP_INLINE_BYTES_MAX;
    size_t len = input.len < limit ? input.len : limit;
    const char *end = len > decoder->offset ? memchr(input.data + decoder->offset, '\n', len - decoder->offset) : NULL;
    if (!end && len == limit)
        return fail(decoder, -EMSGSIZE, "too big inline request");
    if (!end) {
        decoder->offset = len;
        decoder->needed = len + 1;
        return 0;
    }

    struct bytes line = bytes_make(input.data, end - input.data);
    ssize_t count = split_line(line, NULL, NULL);
    if (count < 0)
        return fail(decoder, -EPROTO, "unbalanced quotes in request");
    char *text = NULL;
    if (count > RESP_EMBEDDED_ARGS || memchr(line.data, '"', line.len) || memchr(line.data, '\'', line.len)) {
        if (!(command->args = command->heap = malloc(count * sizeof(struct bytes) + line.len)))
            return fail(decoder, -ENOMEM, "out of memory");
        text = (char *)(command->args + count);
    }
    command->count = split_line(line, command->args, text);
    if (is_http(command))
        return fail(decoder, -EPROTO, "this port does not serve HTTP");
    return line.len + 1;
}

ssize_t resp_decode(struct resp_decoder *decoder, struct bytes input, size_t bytes_max,
                    struct resp_command *ret_command)
{
    CHECK(bytes_max <= UINT32_MAX && decoder->offset <= input.len);
    ret_command->args = ret_command->embedded;
    ret_command->count = 0;
    ret_command->heap = NULL;
    decoder->needed = 1;
    if (input.len == 0)
        return 0;
    ssize_t rc = input.data[0] == '*' ? decode_array(decoder, input, bytes_max, ret_command)
                                      : decode_inline(decoder, input, bytes_max, ret_command);
    if (rc != 0)
        decoder->offset = decoder->remaining = 0;
    if (rc < 0)
        resp_command_close(ret_command);
    return rc;
}
