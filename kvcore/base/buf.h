/* A growable byte buffer. A zeroed struct is an empty buffer. */
#ifndef KV_BASE_BUF_H
#define KV_BASE_BUF_H

#include "kvcore/base/bytes.h"

struct buf {
    char *data;
    size_t len;      /* bytes in use */
    size_t capacity; /* bytes allocated */
};

/* Frees the memory and leaves the buffer empty. */
void buf_close(struct buf *buf);

/* Reserves space for `more` bytes after len. Returns -ENOMEM on failure, with the buffer unchanged. */
int buf_reserve(struct buf *buf, size_t more);

/* Append to the buffer. Both return -ENOMEM on failure, with the buffer unchanged. */
int buf_append(struct buf *buf, const void *data, size_t len);
int buf_printf(struct buf *buf, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Reads a file or pipe until EOF and appends the data. Returns -EFBIG if the buffer would exceed `bytes_max`, -ENOMEM,
 * or the error of read(2). After an error the buffer may contain partial data. */
int buf_read_all(struct buf *buf, int fd, size_t bytes_max);

/* Removes the first `len` bytes and moves the rest to the front. */
void buf_consume(struct buf *buf, size_t len);

static inline struct bytes buf_bytes(const struct buf *buf) { return (struct bytes){buf->data, buf->len}; }

#endif
