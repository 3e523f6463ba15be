/* Checks the size of a request line and its headers before libmicrohttpd sees them. When its memory for a connection
 * runs out, that library may hang or close the connection instead of replying. No I/O.
 */
#ifndef KV_HTTP_HEADER_LIMITS_H
#define KV_HTTP_HEADER_LIMITS_H

#include "kvcore/base/bytes.h"

/* Starts zeroed. */
struct header_limits {
    enum { IN_REQUEST_LINE, IN_HEADERS, IN_BODY } part;
    size_t bytes, fields, column;
    char previous;
};

/* Counts the next bytes of a request. Returns 0, or the HTTP status with which to reject it. */
unsigned header_limits_check(struct header_limits *limits, struct bytes input);

#endif
