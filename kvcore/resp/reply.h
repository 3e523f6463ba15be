/* Decodes replies and pushes in RESP2 and RESP3, without allocation or recursion.
 *
 * A reply is a sequence of items in prefix order: an aggregate's header comes first, then its elements. Use
 * resp_reply_scan to find the end of a reply in a stream, and resp_reply_next to read its items. Streamed strings and
 * aggregates, which no server sends, are rejected.
 */
#ifndef KV_RESP_REPLY_H
#define KV_RESP_REPLY_H

#include "kvcore/base/bytes.h"

#include <sys/types.h>

enum resp_type {
    RESP_TYPE_NULL,   /* also the null bulk string and the null array of RESP2 */
    RESP_TYPE_SIMPLE, /* a simple string */
    RESP_TYPE_BULK,   /* also a verbatim string, without its format prefix */
    RESP_TYPE_ERROR,  /* simple or bulk */
    RESP_TYPE_INT,
    RESP_TYPE_BOOL,
    RESP_TYPE_NUMBER, /* a double or a big number, as text */
    RESP_TYPE_ARRAY,
    RESP_TYPE_SET,
    RESP_TYPE_MAP,
    RESP_TYPE_PUSH,
};

struct resp_item {
    enum resp_type type;
    struct bytes text; /* of a string, an error or a number; borrowed from the input */
    int64_t integer;   /* of an integer or a boolean */
    size_t count;      /* the elements that follow an aggregate's header; two for each pair of a map */
};

/* The progress within an incomplete reply; one per connection. A zeroed struct is at the start of a reply. */
struct resp_reply_scanner {
    size_t offset;    /* the end of the last complete item */
    size_t remaining; /* items after `offset` */
    size_t searched;  /* bytes after `offset` without a newline */
};

/* Returns the size of the first reply in `input`, or 0 if it is incomplete; then call again with the same bytes and
 * more. Returns -EPROTO for malformed input, and -EMSGSIZE as soon as the reply is known to exceed `bytes_max`. The
 * total work is linear, however the input is split. */
ssize_t resp_reply_scan(struct resp_reply_scanner *scanner, struct bytes input, size_t bytes_max);

/* Reads the next item and removes it from the front of *input. Attributes are skipped. Returns false, with *input
 * unchanged, if the input is malformed or ends within the item. */
bool resp_reply_next(struct bytes *input, struct resp_item *ret_item);

/* Removes the next item with all its elements from *input, and returns their encoding. Fails like resp_reply_next. */
bool resp_reply_take(struct bytes *input, struct bytes *ret_encoded);

#endif
