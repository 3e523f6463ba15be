#include "kvcore/http/header_limits.h"

#include "kvcore/base/limits.h"

#include <ctype.h>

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

static void count_character(struct header_limits *limits, char character)
{
    static const char cookie[] = "cookie";
    if (limits->column < strlen(cookie))
        limits->is_cookie =
            (!limits->column || limits->is_cookie) && tolower((unsigned char)character) == cookie[limits->column];
    limits->column++;
    if (limits->part == IN_REQUEST_LINE)
        limits->fields += character == '&';
    else if (limits->is_cookie)
        limits->fields += character == ';' || character == ',';
}

unsigned header_limits_check(struct header_limits *limits, struct bytes input)
{
    for (size_t i = 0; i < input.len && limits->part != IN_BODY; i++) {
        char character = input.data[i];
        if (character != '\r' && character != '\n')
            count_character(limits, character);
        else if (character == '\r' || limits->previous != '\r')
            end_line(limits);
        limits->previous = character;
        if (++limits->bytes > HTTP_REQUEST_BYTES_MAX || limits->fields > HTTP_FIELDS_MAX)
            return limits->part == IN_REQUEST_LINE ? 414 : 431;
    }
    return 0;
}
