/* Encodes RESP2 and RESP3. A type that only RESP3 has is written in its RESP2 form if that is the writer's version.
 *
 *     struct resp_writer writer = {.out = &buf, .version = 3};
 *
 * The functions append to `out`. If memory runs out they set `failed`, and the output is then unusable; check the flag
 * once, after the last call.
 */
#ifndef KV_RESP_WRITER_H
#define KV_RESP_WRITER_H

#include "kvcore/base/buf.h"

struct resp_writer {
    struct buf *out; /* borrowed */
    int version;     /* 3 for RESP3; any other value means RESP2 */
    bool failed;
};

void resp_write_ok(struct resp_writer *writer);
/* A simple string, such as "PONG". It must not contain CR or LF. */
void resp_write_simple(struct resp_writer *writer, const char *text);
/* A simple string (`type` is '+') or an error ('-') of any length. CR, LF and null bytes become spaces. */
void resp_write_line(struct resp_writer *writer, char type, const char *prefix, struct bytes text);
/* The text starts with the error's prefix: "ERR syntax error". It is cut at 1,023 bytes. CR and LF are dropped at the
 * end and become spaces elsewhere, as in Redis. */
void resp_write_error(struct resp_writer *writer, const char *format, ...) __attribute__((format(printf, 2, 3)));
void resp_write_int(struct resp_writer *writer, int64_t value);

void resp_write_bulk(struct resp_writer *writer, struct bytes value);
/* Bulk strings with a C string, and with an integer in decimal. */
void resp_write_text(struct resp_writer *writer, const char *text);
void resp_write_bulk_int(struct resp_writer *writer, int64_t value);
/* Appends a bulk string of `len` bytes and returns where the caller must put them, or NULL if out of memory. */
char *resp_write_bulk_space(struct resp_writer *writer, size_t len);
/* Text for display, such as the reply to INFO: a verbatim string in RESP3, a bulk string in RESP2. */
void resp_write_verbatim(struct resp_writer *writer, struct bytes text);

/* RESP3 has one null. In RESP2 these are the null bulk string and the null array. */
void resp_write_null(struct resp_writer *writer);
void resp_write_null_array(struct resp_writer *writer);

/* Headers of aggregates; the caller writes the elements next. All are arrays in RESP2. */
void resp_write_array(struct resp_writer *writer, size_t count);
void resp_write_map(struct resp_writer *writer, size_t pairs);
void resp_write_set(struct resp_writer *writer, size_t count);
void resp_write_push(struct resp_writer *writer, size_t count);

/* An array of bulk strings, which is the form of a command. */
void resp_write_command(struct resp_writer *writer, const struct bytes *args, size_t count);
/* Bytes that are already encoded. */
void resp_write_raw(struct resp_writer *writer, struct bytes encoded);

#endif
