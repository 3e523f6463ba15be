#include "fsd/redis/contents.h"

#include "kvcore/base/limits.h"

#include <errno.h>
#include <stdlib.h>

struct contents *contents_new(struct contents_budget *budget)
{
    struct contents *value = malloc(sizeof *value);
    if (value)
        *value = (struct contents){.budget = budget, .refs = 1};
    return value;
}

struct contents *contents_ref(struct contents *value)
{
    value->refs++;
    return value;
}

void contents_unref(struct contents *value)
{
    if (!value || --value->refs > 0)
        return;
    value->budget->used_bytes -= value->buf.len;
    buf_close(&value->buf);
    free(value);
}

/* Replaces *value with a private copy of its first `size` bytes. */
static int copy(struct contents **value, size_t size)
{
    struct contents *old = *value, *new = contents_new(old->budget);
    if (!new || (size && buf_append(&new->buf, old->buf.data, size) < 0)) {
        free(new);
        return -ENOMEM;
    }
    new->budget->used_bytes += size;
    contents_unref(old);
    *value = new;
    return 0;
}

int contents_resize(struct contents **value, uint64_t size)
{
    struct contents_budget *budget = (*value)->budget;
    size_t old_size = (*value)->buf.len;
    bool is_shared = (*value)->refs > 1;
    if (size > REDIS_ARGUMENT_BYTES_MAX)
        return -EFBIG;
    if (budget->used_bytes - (is_shared ? 0 : old_size) + size > budget->max_bytes)
        return -ENOMEM;
    /* A value that shrinks is copied too, so that it does not keep memory that the budget no longer counts. */
    if ((is_shared || size < old_size) && copy(value, size < old_size ? size : old_size) < 0)
        return -ENOMEM;
    struct buf *buf = &(*value)->buf;
    size_t more = size - buf->len;
    if (more == 0)
        return 0;
    if (buf_reserve(buf, more) < 0)
        return -ENOMEM;
    memset(buf->data + buf->len, 0, more);
    buf->len = size;
    budget->used_bytes += more;
    return 0;
}

int contents_write(struct contents **value, uint64_t offset, struct bytes data)
{
    if (data.len == 0)
        return 0;
    uint64_t end = offset + data.len, size = (*value)->buf.len;
    int rc = contents_resize(value, end > size ? end : size);
    if (rc == 0)
        memcpy((*value)->buf.data + offset, data.data, data.len);
    return rc;
}

int contents_append(struct contents **value, struct bytes data)
{
    return contents_write(value, (*value)->buf.len, data);
}
