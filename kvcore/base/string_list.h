/* A list of strings in one buffer, each followed by a null byte. */
#ifndef KV_BASE_STRING_LIST_H
#define KV_BASE_STRING_LIST_H

#include "kvcore/base/bytes.h"

/* Returns the string after `previous`, or the first one if that is NULL. Returns NULL at the end. */
static inline const char *string_list_next(struct bytes list, const char *previous)
{
    size_t at = previous ? (size_t)(previous - list.data) + strlen(previous) + 1 : 0;
    return at < list.len ? list.data + at : NULL;
}

#endif
