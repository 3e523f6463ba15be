#include "kvcore/http/header_limits.h"

#include "kvcore/base/limits.h"

/* Empty lines before the request line are ignored (RFC 9112, 2.2). */
static void end_line(struct header_limits *limits)
{
    if (limits->column)
        limits->part = IN_HEADERS;
    else if (limits->part == IN_HEADERS)
        limits->part = IN_BODY;
    limits->fields++;
    limits->column = 0;
}

unsigned header_limits_check(struct header_limits *limits, struct bytes input)
{
    for (size_t i = 0; i < input.len && limits->part != IN_BODY; i++) {
        char character = input.data[i];
        if (!character) /* libmicrohttpd would end the line here, and so disagree about where the headers end */
            return 400;
        limits->fields += strchr(limits->part == IN_REQUEST_LINE ? "&" : ";,", character) != NULL;
        if (character != '\r' && character != '\n')
            limits->column++;
        else if (character == '\r' || limits->previous != '\r')
            end_line(limits);
        limits->previous = character;
        if (++limits->bytes > HTTP_REQUEST_BYTES_MAX || limits->fields > HTTP_FIELDS_MAX)
            return limits->part == IN_REQUEST_LINE ? 414 : 431;
    }
    return 0;
}
