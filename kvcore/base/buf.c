#include "kvcore/base/buf.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum {
    INITIAL_BYTES = 256,
    READ_STEP_BYTES = 65536,
    REALLOC_BYTES_MAX = 8 << 20, /* realloc would copy a larger buffer without reporting liveness */
};

void buf_close(struct buf *buf)
{
    free(buf->data);
    *buf = (struct buf){0};
}

int buf_reserve(struct buf *buf, size_t more)
{
    if (more <= buf->capacity - buf->len)
        return 0;
    if (more > SIZE_MAX / 2 - buf->len)
        return -ENOMEM;
    size_t need = buf->len + more, capacity = buf->capacity ? buf->capacity : INITIAL_BYTES;
    while (capacity < need)
        capacity += capacity / 2;
    bool is_large = buf->len > REALLOC_BYTES_MAX;
    char *data = is_large ? malloc(capacity) : realloc(buf->data, capacity);
    if (!data)
        return -ENOMEM;
    if (is_large) {
        liveness_copy(data, buf->data, buf->len);
        free(buf->data);
    }
    buf->data = data;
    buf->capacity = capacity;
    return 0;
}

int buf_append(struct buf *buf, const void *data, size_t len)
{
    int rc = buf_reserve(buf, len);
    if (rc < 0)
        return rc;
    if (len)
        liveness_copy(buf->data + buf->len, data, len);
    buf->len += len;
    return 0;
}

int buf_printf(struct buf *buf, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    int len = vsnprintf(NULL, 0, format, args);
    va_end(args);
    CHECK(len >= 0);
    int rc = buf_reserve(buf, (size_t)len + 1);
    if (rc < 0)
        return rc;
    va_start(args, format);
    vsnprintf(buf->data + buf->len, (size_t)len + 1, format, args);
    va_end(args);
    buf->len += (size_t)len;
    return 0;
}

int buf_read_all(struct buf *buf, int fd, size_t bytes_max)
{
    for (;;) {
        int rc = buf_reserve(buf, READ_STEP_BYTES);
        if (rc < 0)
            return rc;
        ssize_t len = read(fd, buf->data + buf->len, buf->capacity - buf->len);
        if (len < 0 && errno != EINTR)
            return -errno;
        if (len == 0)
            return 0;
        buf->len += len > 0 ? (size_t)len : 0;
        if (buf->len > bytes_max)
            return -EFBIG;
    }
}

void buf_consume(struct buf *buf, size_t len)
{
    CHECK(len <= buf->len);
    buf->len -= len;
    if (buf->len)
        memmove(buf->data, buf->data + len, buf->len);
}
