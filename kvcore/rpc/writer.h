/* Writes MessagePack into preallocated memory. It instantiates msgpack-c's packing templates over a raw pointer instead
 * of a callback, so that writing a small number is a single store.
 *
 * The caller computes the maximum size of the message and reserves it with writer_begin. The write functions do no
 * bounds checks; writer_end asserts that the reservation was large enough.
 */
#ifndef KV_RPC_WRITER_H
#define KV_RPC_WRITER_H

#include "kvcore/base/buf.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/liveness.h"
#include "kvcore/base/utf8.h"

#include <msgpack/pack_define.h>
#include <msgpack/timestamp.h>

struct writer {
    char *at;
};

#define msgpack_pack_inline_func(name)        static inline void writer##name
#define msgpack_pack_inline_func_cint(name)   static inline void writer##name
#define msgpack_pack_inline_func_fixint(name) static inline void writer_fix##name
#define msgpack_pack_user                     struct writer *
#define msgpack_pack_append_buffer(writer, data, len)                                                                  \
    do {                                                                                                               \
        memcpy((writer)->at, (data), (len));                                                                           \
        (writer)->at += (len);                                                                                         \
    } while (0)
#define msgpack_pack_ext writer_ext /* the template's timestamp code calls this function by msgpack-c's name */
#include <msgpack/pack_template.h>
#undef msgpack_pack_ext

/* The maximum size of an encoded number, or of the header of any other object. */
enum { WRITER_HEADER_BYTES = 9 };

/* Reserves `max_bytes` at the end of `out`. Returns -ENOMEM, or -E2BIG if that exceeds MESSAGE_BYTES_MAX. */
static inline int writer_begin(struct writer *writer, struct buf *out, uint64_t max_bytes)
{
    if (max_bytes > MESSAGE_BYTES_MAX)
        return -E2BIG;
    if (max_bytes > out->capacity - out->len) {
        int rc = buf_reserve(out, max_bytes);
        if (rc < 0)
            return rc;
    }
    writer->at = out->data + out->len;
    return 0;
}

static inline void writer_end(struct writer *writer, struct buf *out)
{
    out->len = (size_t)(writer->at - out->data);
    CHECK(out->len <= out->capacity);
}

static inline void writer_bytes(struct writer *writer, struct bytes bytes)
{
    liveness_copy(writer->at, bytes.data, bytes.len);
    writer->at += bytes.len;
}

static inline void writer_text(struct writer *writer, struct bytes text)
{
    writer_str(writer, text.len);
    writer_bytes(writer, text);
}

static inline void writer_value(struct writer *writer, struct bytes value)
{
    writer_bin(writer, value.len);
    writer_bytes(writer, value);
}

/* Writes a name as str if it is valid UTF-8, and otherwise as bin, because some decoders reject invalid UTF-8 in
 * str. */
static inline void writer_name(struct writer *writer, struct bytes name)
{
    if (utf8_valid(name))
        writer_text(writer, name);
    else
        writer_value(writer, name);
}

#endif
