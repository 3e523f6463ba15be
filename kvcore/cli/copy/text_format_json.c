/* One object, {"KEY": "VALUE", ...}, or several. Its members are read one by one, so that no tree of all of them is
 * built and each has its line. What is decoded is no longer than its text, and takes its place. */
#include "kvcore/base/check.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/copy/text_format_internal.h"
#include "kvcore/text/base64.h"
#include "kvcore/text/quote.h"
#include "kvcore/text/utf8.h"

#include <stdlib.h>

struct json {
    struct table_reader *reader;
    char *decoded; /* end of the decoded text, which replaces the original */
};

static void skip_blanks(struct table_reader *reader)
{
    for (; reader->at < reader->end && strchr(" \t\r\n", *reader->at); reader->at++)
        reader->line += *reader->at == '\n';
}

/* Skips this character and the blanks around it. False: it is not there. */
static bool take(struct table_reader *reader, char sign)
{
    skip_blanks(reader);
    if (reader->at == reader->end || *reader->at != sign)
        return false;
    reader->at++;
    skip_blanks(reader);
    return true;
}

/* Reads one JSON value, which the caller must free. NULL after a message. */
static json_t *read_value(struct table_reader *reader)
{
    json_error_t error;
    size_t flags = JSON_DECODE_ANY | JSON_DISABLE_EOF_CHECK | JSON_ALLOW_NUL;
    json_t *value = json_loadb(reader->at, (size_t)(reader->end - reader->at), flags, &error);
    if (!value) {
        table_fault(reader, reader->line + (error.line > 0 ? (size_t)error.line - 1 : 0), "%s", error.text);
        return NULL;
    }
    for (int i = 0; i < error.position; i++)
        reader->line += *reader->at++ == '\n';
    return value;
}

static struct bytes keep(struct json *json, struct bytes bytes)
{
    char *to = json->decoded;
    memmove(to, bytes.data, bytes.len);
    json->decoded += bytes.len;
    CHECK(json->decoded <= json->reader->at);
    return bytes_make(to, bytes.len);
}

/* {"base64": "..."} */
static bool is_base64(const json_t *value, struct bytes *ret_text)
{
    const json_t *text = json_object_size(value) == 1 ? json_object_get(value, "base64") : NULL;
    if (!json_is_string(text))
        return false;
    *ret_text = bytes_make(json_string_value(text), json_string_length(text));
    return true;
}

/* The bytes to store for a JSON value. */
static int decode_value(struct json *json, size_t line, const json_t *value, struct bytes *ret_bytes)
{
    struct table_reader *reader = json->reader;
    struct bytes text;
    char number[32];
    size_t len;
    if (json_is_string(value)) {
        *ret_bytes = keep(json, bytes_make(json_string_value(value), json_string_length(value)));
    } else if (json_is_integer(value)) {
        snprintf(number, sizeof number, "%lld", (long long)json_integer_value(value));
        *ret_bytes = keep(json, bytes_of(number));
    } else if (json_is_boolean(value)) {
        *ret_bytes = keep(json, bytes_of(json_is_true(value) ? "true" : "false"));
    } else if (is_base64(value, &text)) {
        if (!base64_decode(text, json->decoded, &len))
            return table_fault(reader, line, "the value is no base64");
        *ret_bytes = bytes_make(json->decoded, len);
        json->decoded += len;
    } else {
        return table_fault(reader, line,
                           json_is_real(value)
                               ? "a number with a fraction stands in quotes, since it can be written in "
                                 "several ways"
                               : "a value is a string, a whole number, true, false or {\"base64\": ...}");
    }
    return 0;
}

/* The bytes of a key, which may be written as $'...'. */
static int decode_key(struct json *json, size_t line, const json_t *value, struct bytes *ret_key)
{
    if (!json_is_string(value))
        return table_fault(json->reader, line, "a key in quotes is expected here");
    struct bytes key = keep(json, bytes_make(json_string_value(value), json_string_length(value)));
    if (quote_is_escaped(key) && !quote_undo((char *)key.data, &key.len))
        return table_fault(json->reader, line, "a key that begins with $' ends with ', and has only a shell's escapes");
    *ret_key = key;
    return 0;
}

static int read_member(struct json *json)
{
    struct table_reader *reader = json->reader;
    struct bytes key = {0}, bytes = {0};
    size_t line = reader->line;
    json_t *name = read_value(reader), *value = NULL;
    int rc = name ? decode_key(json, line, name, &key) : -EINVAL;
    if (rc == 0 && !take(reader, ':'))
        rc = table_fault(reader, reader->line, "a ':' is missing behind the key");
    if (rc == 0)
        rc = (value = read_value(reader)) ? decode_value(json, line, value, &bytes) : -EINVAL;
    json_decref(name);
    json_decref(value);
    return rc < 0 ? rc : table_add_plain(reader, line, key, bytes);
}

static int read_object(struct json *json)
{
    struct table_reader *reader = json->reader;
    if (!take(reader, '{'))
        return table_fault(reader, reader->line, "an object of keys and values is expected: {\"KEY\": \"VALUE\", ...}");
    if (take(reader, '}'))
        return 0;
    int rc;
    do
        rc = read_member(json);
    while (rc == 0 && take(reader, ','));
    if (rc == 0 && !take(reader, '}'))
        rc = table_fault(reader, reader->line, "a ',' or '}' is missing");
    return rc;
}

int table_read_json(struct table_reader *reader)
{
    struct json json = {reader, reader->at};
    int rc = 0;
    skip_blanks(reader);
    while (rc == 0 && reader->at < reader->end)
        rc = read_object(&json);
    return rc;
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

static void write_value(FILE *out, json_t *value)
{
    json_dumpf(value, out, JSON_ENCODE_ANY);
    json_decref(value);
}

/* Writes a key. Bytes that are not text become $'...', since a member's name cannot be an object. */
static void write_key(FILE *out, struct bytes key)
{
    if (utf8_valid(key) && !quote_is_escaped(key)) {
        write_value(out, output_json_bytes(key));
        return;
    }
    size_t len;
    char *escaped = table_escape(key, &len);
    write_value(out, json_stringn(escaped, len));
    free(escaped);
}

void table_write_json(FILE *out, bool first, struct bytes key, struct bytes value)
{
    fputs(first ? "\n" : ",\n", out);
    write_key(out, key);
    fputs(": ", out);
    write_value(out, output_json_bytes(value));
}
