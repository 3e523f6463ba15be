/* Internal to decode.c and decode_result.c: the decoder's memory, and conversions from msgpack objects to C values. */
#ifndef KV_RPC_DECODER_H
#define KV_RPC_DECODER_H

#include "kvcore/rpc/message.h"

#include <msgpack/unpack.h>
#include <msgpack/zone.h>

/* A decoded message points either into its input or into the zone, which holds msgpack-c's objects and the decoded
 * arrays. The zone keeps one chunk between messages, so decoding a small message does not allocate. */
struct decoder {
    msgpack_zone zone;
    msgpack_object error, result; /* parts of the last response */
    struct bytes piece;           /* reply->pieces points here */
};

/* Each function below converts one object. It returns false, with the out-parameter untouched, if the object has a
 * different type. msgpack-c represents an empty string as NULL; these functions return "", because NULL means "no
 * text". */

static inline bool object_str(const msgpack_object *object, struct bytes *ret_bytes)
{
    if (object->type != MSGPACK_OBJECT_STR)
        return false;
    *ret_bytes = bytes_make(object->via.str.size ? object->via.str.ptr : "", object->via.str.size);
    return true;
}

static inline bool object_bin(const msgpack_object *object, struct bytes *ret_bytes)
{
    if (object->type != MSGPACK_OBJECT_BIN)
        return false;
    *ret_bytes = bytes_make(object->via.bin.size ? object->via.bin.ptr : "", object->via.bin.size);
    return true;
}

static inline bool object_bytes(const msgpack_object *object, struct bytes *ret_bytes)
{
    return object_str(object, ret_bytes) || object_bin(object, ret_bytes);
}

/* Accepts a float with an integral value, because some languages send every number as a float. Rejects magnitudes of
 * 2^53 or more (2^24 for 32-bit floats), where the value may have been rounded. */
static inline bool object_whole_float(const msgpack_object *object, int64_t *ret_value)
{
    bool single = object->type == MSGPACK_OBJECT_FLOAT32;
    double limit = single ? 1 << 24 : 1ll << 53;
    if ((!single && object->type != MSGPACK_OBJECT_FLOAT64) || !(object->via.f64 > -limit && object->via.f64 < limit) ||
        (double)(int64_t)object->via.f64 != object->via.f64)
        return false;
    *ret_value = (int64_t)object->via.f64;
    return true;
}

static inline bool object_uint(const msgpack_object *object, uint64_t *ret_value)
{
    int64_t whole;
    if (object->type == MSGPACK_OBJECT_POSITIVE_INTEGER)
        *ret_value = object->via.u64;
    else if (object_whole_float(object, &whole) && whole >= 0)
        *ret_value = (uint64_t)whole;
    else
        return false;
    return true;
}

static inline bool object_uint32(const msgpack_object *object, uint32_t *ret_value)
{
    uint64_t value;
    if (!object_uint(object, &value) || value > UINT32_MAX)
        return false;
    *ret_value = (uint32_t)value;
    return true;
}

static inline bool object_int(const msgpack_object *object, int64_t *ret_value)
{
    if (object->type == MSGPACK_OBJECT_POSITIVE_INTEGER) {
        if (object->via.u64 > INT64_MAX)
            return false;
    } else if (object->type != MSGPACK_OBJECT_NEGATIVE_INTEGER) {
        return object_whole_float(object, ret_value);
    }
    *ret_value = object->via.i64;
    return true;
}

#endif
