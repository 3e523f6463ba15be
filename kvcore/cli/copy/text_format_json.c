/* The JSON format: one or more objects {"KEY": "VALUE", ...}. Members are parsed one by one, so that no tree of the
 * whole input is built and each row has a line number. Decoded text is never longer than its source, and overwrites it
 * in place.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/utf8.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/copy/text_format_internal.h"
#include "kvcore/text/base64.h"
#include "kvcore/text/quote.h"

#include <stdlib.h>

struct json_reader {
    struct text_reader *reader;
    char *decoded; /* end of the decoded text */
};

static void skip_space(struct text_reader *reader)
{
    for (; reader->at < reader->end && strchr(" \t\r\n", *reader->at); reader->at++)
        reader->line += *reader->at == '\n';
}

/* Consumes the expected character and the white space around it. Returns false if another character comes next. */
static bool consume(struct text_reader *reader, char expected)
{
    skip_space(reader);
    if (reader->at == reader->end || *reader->at != expected)
        return false;
    reader->at++;
    skip_space(reader);
    return true;
}

/* Reads one JSON value, which the caller frees. Returns NULL after setting the error message. */
static json_t *read_value(struct text_reader *reader)
{
    json_error_t error;
    size_t flags = JSON_DECODE_ANY | JSON_DISABLE_EOF_CHECK | JSON_ALLOW_NUL;
    json_t *value = json_loadb(reader->at, (size_t)(reader->end - reader->at), flags, &error);
    if (!value) {
        text_format_fail(reader, reader->line + (error.line > 0 ? (size_t)error.line - 1 : 0), "%s", error.text);
        return NULL;
    }
    for (int i = 0; i < error.position; i++)
        reader->line += *reader->at++ == '\n';
    return value;
}

static struct bytes store_decoded(struct json_reader *json, struct bytes bytes)
{
    char *to = json->decoded;
    memmove(to, bytes.data, bytes.len);
    json->decoded += bytes.len;
    CHECK(json->decoded <= json->reader->at);
    return bytes_make(to, bytes.len);
}

/* Returns whether the value has the form {"base64": "..."}, and if so stores the encoded text. */
static bool is_base64(const json_t *value, struct bytes *ret_text)
{
    const json_t *text = json_object_size(value) == 1 ? json_object_get(value, "base64") : NULL;
    if (!json_is_string(text))
        return false;
    *ret_text = bytes_make(json_string_value(text), json_string_length(text));
    return true;
}

/* Converts a JSON value to the bytes to store. */
static int decode_value(struct json_reader *json, size_t line, const json_t *value, struct bytes *ret_bytes)
{
    struct text_reader *reader = json->reader;
    struct bytes text;
    char number[32];
    size_t len;
    if (json_is_string(value)) {
        *ret_bytes = store_decoded(json, bytes_make(json_string_value(value), json_string_length(value)));
    } else if (json_is_integer(value)) {
        snprintf(number, sizeof number, "%lld", (long long)json_integer_value(value));
        *ret_bytes = store_decoded(json, bytes_of(number));
    } else if (json_is_boolean(value)) {
        *ret_bytes = store_decoded(json, bytes_of(json_is_true(value) ? "true" : "false"));
    } else if (is_base64(value, &text)) {
        if (!base64_decode(text, json->decoded, &len))
            return text_format_fail(reader, line, "the value is not valid base64");
        *ret_bytes = bytes_make(json->decoded, len);
        json->decoded += len;
    } else {
        return text_format_fail(reader, line,
                                json_is_real(value)
                                    ? "a number with a fraction must be quoted, because it has several spellings"
                                    : "a value must be a string, an integer, true, false or {\"base64\": ...}");
    }
    return 0;
}

/* Decodes a key, which may be written as $'...'. */
static int decode_key(struct json_reader *json, size_t line, const json_t *value, struct bytes *ret_key)
{
    if (!json_is_string(value))
        return text_format_fail(json->reader, line, "expected a quoted key");
    struct bytes key = store_decoded(json, bytes_make(json_string_value(value), json_string_length(value)));
    if (quote_is_escaped(key) && !quote_unescape((char *)key.data, &key.len))
        return text_format_fail(json->reader, line,
                                "a key that starts with $' must end with ' and contain only valid shell escapes");
    *ret_key = key;
    return 0;
}

static int read_member(struct json_reader *json)
{
    struct text_reader *reader = json->reader;
    struct bytes key = {0}, bytes = {0};
    size_t line = reader->line;
    json_t *name = read_value(reader), *value = NULL;
    int rc = name ? decode_key(json, line, name, &key) : -EINVAL;
    if (rc == 0 && !consume(reader, ':'))
        rc = text_format_fail(reader, reader->line, "a ':' is missing after the key");
    if (rc == 0)
        rc = (value = read_value(reader)) ? decode_value(json, line, value, &bytes) : -EINVAL;
    json_decref(name);
    json_decref(value);
    return rc < 0 ? rc : text_format_add_decoded(reader, line, key, bytes);
}

static int read_object(struct json_reader *json)
{
    struct text_reader *reader = json->reader;
    if (!consume(reader, '{'))
        return text_format_fail(reader, reader->line,
                                "expected an object of keys and values: {\"KEY\": \"VALUE\", ...}");
    if (consume(reader, '}'))
        return 0;
    int rc;
    do
        rc = read_member(json);
    while (rc == 0 && consume(reader, ','));
    if (rc == 0 && !consume(reader, '}'))
        rc = text_format_fail(reader, reader->line, "a ',' or '}' is missing");
    return rc;
}

int text_format_read_json(struct text_reader *reader)
{
    struct json_reader json = {reader, reader->at};
    int rc = 0;
    skip_space(reader);
    while (rc == 0 && reader->at < reader->end)
        rc = read_object(&json);
    return rc;
}

/* --- writing --- */

static void write_value(FILE *out, json_t *value)
{
    output_json_dump(value, out, JSON_ENCODE_ANY);
    json_decref(value);
}

/* Writes a key. Invalid UTF-8 becomes $'...', because a member name cannot be a base64 object. */
static void write_key(FILE *out, struct bytes key)
{
    if (utf8_valid(key) && !quote_is_escaped(key)) {
        write_value(out, output_json_bytes(key));
        return;
    }
    size_t len;
    char *escaped = text_format_escape(key, &len);
    write_value(out, json_stringn(escaped, len));
    free(escaped);
}

void text_format_write_json(FILE *out, bool first, struct bytes key, struct bytes value)
{
    fputs(first ? "\n" : ",\n", out);
    write_key(out, key);
    fputs(": ", out);
    write_value(out, output_json_bytes(value));
}
