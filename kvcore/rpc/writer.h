/* Writes MessagePack into memory reserved beforehand. It uses msgpack-c's packing templates over a bare pointer instead
 * of a callback, so that a small number is one store and not a call.
 *
 * writer_begin reserves the most bytes that the message can take; the caller counts them with the bounds below. The
 * functions that write check nothing. writer_end CHECKs that the reservation was large enough.
 */
#ifndef KV_RPC_WRITER_H
#define KV_RPC_WRITER_H

#include "kvcore/base/buf.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/liveness.h"
#include "kvcore/text/utf8.h"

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
#define msgpack_pack_ext writer_ext /* which the template's timestamps call by msgpack-c's name */
#include <msgpack/pack_template.h>
#undef msgpack_pack_ext

/* The most bytes that a number takes, or the header of any other object. */
enum { WRITER_HEADER_BYTES = 9 };

/* Reserves `most` bytes at the end of `out`. -ENOMEM; -E2BIG: more than MESSAGE_BYTES_MAX. */
static inline int writer_begin(struct writer *writer, struct buf *out, uint64_t most)
{
    if (most > MESSAGE_BYTES_MAX)
        return -E2BIG;
    if (most > out->capacity - out->len) {
        int rc = buf_reserve(out, most);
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

/* Writes a name as str if it is valid UTF-8, else as bin: some decoders insist on UTF-8 in str. */
static inline void writer_name(struct writer *writer, struct bytes name)
{
    if (utf8_valid(name))
        writer_text(writer, name);
    else
        writer_value(writer, name);
}

#endif
