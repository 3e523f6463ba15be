/* The scanner needs no stack, because it only counts the items that are still expected: each item subtracts one, and an
 * aggregate adds its elements.
 */
#include "kvcore/resp/reply.h"

#include "kvcore/base/check.h"
#include "kvcore/resp/command.h"

#include <errno.h>

enum { ITEM_BYTES_MIN = 3 }; /* "_\r\n" */

#define LENGTH_MAX (INT64_C(1) << 40) /* of a string or an aggregate; keeps sums far from overflow */

static int64_t parse_sized_item(struct bytes input, size_t line_len, struct resp_item *item)
{
    char type = input.data[0];
    int64_t len;
    if (!resp_parse_int(item->text, &len) || len < -(type == '$' || type == '*') || len > LENGTH_MAX)
        return -EPROTO;
    item->text = (struct bytes){0};
    if (len < 0) {
        item->type = RESP_TYPE_NULL;
        return line_len;
    }
    if (item->type != RESP_TYPE_BULK && item->type != RESP_TYPE_ERROR) {
        item->count = item->type == RESP_TYPE_MAP ? 2 * len : len;
        return line_len;
    }
    int64_t size = line_len + len + 2, prefix = type == '=' ? 4 : 0;
    if ((uint64_t)size > input.len)
        return size;
    if (len < prefix || memcmp(input.data + size - 2, "\r\n", 2) != 0)
        return -EPROTO;
    item->text = bytes_make(input.data + line_len + prefix, len - prefix);
    return size;
}

/* Returns the size of the first item, 0 if its first line is incomplete, or -EPROTO. If the size exceeds the input,
 * *item is not valid. An attribute is returned as a map. The first `searched` bytes are known to have no newline. */
static int64_t parse_item(struct bytes input, size_t searched, struct resp_item *item)
{
    static const char types[] = "$*+:-_#,(=!~%|>";
    static const enum resp_type type_of[] = {RESP_TYPE_BULK,   RESP_TYPE_ARRAY, RESP_TYPE_SIMPLE, RESP_TYPE_INT,
                                             RESP_TYPE_ERROR,  RESP_TYPE_NULL,  RESP_TYPE_BOOL,   RESP_TYPE_NUMBER,
                                             RESP_TYPE_NUMBER, RESP_TYPE_BULK,  RESP_TYPE_ERROR,  RESP_TYPE_SET,
                                             RESP_TYPE_MAP,    RESP_TYPE_MAP,   RESP_TYPE_PUSH};
    if (input.len <= searched)
        return 0;
    const char *type = memchr(types, input.data[0], sizeof types - 1);
    if (!type)
        return -EPROTO;
    const char *end = memchr(input.data + searched, '\n', input.len - searched);
    if (!end)
        return 0;
    if (end[-1] != '\r')
        return -EPROTO;
    int64_t line_len = end + 1 - input.data;
    *item = (struct resp_item){.type = type_of[type - types], .text = bytes_make(input.data + 1, line_len - 3)};
    switch (*type) {
    case '+':
    case '-':
    case ',':
    case '(':
        return line_len;
    case ':':
        return resp_parse_int(item->text, &item->integer) ? line_len : -EPROTO;
    case '_':
        return item->text.len == 0 ? line_len : -EPROTO;
    case '#':
        item->integer = input.data[1] == 't';
        return item->text.len == 1 && (item->integer || input.data[1] == 'f') ? line_len : -EPROTO;
    default:
        return parse_sized_item(input, line_len, item);
    }
}

static struct bytes bytes_from(struct bytes input, size_t offset)
{
    return offset ? bytes_make(input.data + offset, input.len - offset) : input;
}

ssize_t resp_reply_scan(struct resp_reply_scanner *scanner, struct bytes input, size_t bytes_max)
{
    CHECK(scanner->offset + scanner->searched <= input.len);
    if (input.len > bytes_max)
        input.len = bytes_max;
    if (scanner->offset == 0)
        scanner->remaining = 1;
    while (scanner->remaining > 0) {
        struct bytes rest = bytes_from(input, scanner->offset);
        struct resp_item item;
        int64_t size = parse_item(rest, scanner->searched, &item);
        if (size < 0)
            return size;
        if (size == 0) {
            scanner->searched = rest.len;
            return input.len == bytes_max ? -EMSGSIZE : 0;
        }
        if ((uint64_t)size > rest.len)
            return (uint64_t)size > bytes_max - scanner->offset ? -EMSGSIZE : 0;
        scanner->offset += size;
        scanner->searched = 0;
        scanner->remaining += item.count;
        scanner->remaining -= rest.data[0] != '|'; /* an attribute precedes the item that it describes */
        if (scanner->remaining > (bytes_max - scanner->offset) / ITEM_BYTES_MIN)
            return -EMSGSIZE;
    }
    size_t len = scanner->offset;
    *scanner = (struct resp_reply_scanner){0};
    return len;
}

bool resp_reply_next(struct bytes *input, struct resp_item *ret_item)
{
    struct bytes rest = *input;
    for (uint64_t skipped = 0; skipped <= rest.len;) {
        struct resp_item item;
        int64_t size = parse_item(rest, 0, &item);
        if (size <= 0 || (uint64_t)size > rest.len)
            return false;
        bool is_attribute = rest.data[0] == '|';
        rest = bytes_from(rest, size);
        if (skipped == 0 && !is_attribute) {
            *input = rest;
            *ret_item = item;
            return true;
        }
        skipped = skipped + item.count - !is_attribute;
    }
    return false;
}

bool resp_reply_take(struct bytes *input, struct bytes *ret_encoded)
{
    ssize_t len = resp_reply_scan(&(struct resp_reply_scanner){0}, *input, input->len);
    if (len <= 0)
        return false;
    *ret_encoded = bytes_make(input->data, len);
    *input = bytes_from(*input, len);
    return true;
}
