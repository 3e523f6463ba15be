/* Splits URLs and the text of replies. */
#ifndef KV_REDIS_CLIENT_REDIS_TEXT_H
#define KV_REDIS_CLIENT_REDIS_TEXT_H

#include "kvcore/base/bytes.h"

/* Removes and returns the text before the first separator, or all of it. */
static inline struct bytes redis_take_until(struct bytes *text, char separator)
{
    const char *found = memchr(text->data, separator, text->len);
    struct bytes first = bytes_make(text->data, found ? (size_t)(found - text->data) : text->len);
    size_t removed = first.len + (found != NULL);
    *text = bytes_make(text->data + removed, text->len - removed);
    return first;
}

/* Returns the number that follows `label` in the reply to INFO, or 0 if there is none. */
static inline uint64_t redis_find_number(struct bytes info, const char *label)
{
    const char *at = memmem(info.data, info.len, label, strlen(label)), *end = info.data + info.len;
    uint64_t number = 0;
    for (at = at ? at + strlen(label) : end; at < end && *at >= '0' && *at <= '9'; at++)
        number = number * 10 + (uint64_t)(*at - '0');
    return number;
}

#endif
