/* Uses a struct buf as an array of one type. The macros may evaluate `buf` several times. */
#ifndef KV_BASE_BUF_ARRAY_H
#define KV_BASE_BUF_ARRAY_H

#include "kvcore/base/buf.h"

/* Declares `item` as a pointer to each element in turn. The body must not append, which may move the array. */
#define BUF_FOREACH(type, item, buf)                                                                                   \
    for (type *item = (void *)(buf)->data; item && (const char *)item < (buf)->data + (buf)->len; item++)

/* Overwrites the element at `item` with the last one, which a running BUF_FOREACH then skips. */
static inline void buf_array_remove(struct buf *buf, void *item, size_t item_bytes)
{
    buf->len -= item_bytes;
    memmove(item, buf->data + buf->len, item_bytes);
}

/* Keeps the elements for which `condition` is true, in their order. The condition refers to the pointer `item`. */
#define BUF_FILTER(type, item, buf, condition)                                                                         \
    do {                                                                                                               \
        size_t kept_ = 0;                                                                                              \
        BUF_FOREACH(type, item, buf)                                                                                   \
            if (condition)                                                                                             \
                ((type *)(void *)(buf)->data)[kept_++] = *item;                                                        \
        (buf)->len = kept_ * sizeof(type);                                                                             \
    } while (0)

#endif
