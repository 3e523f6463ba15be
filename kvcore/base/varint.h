/* Integer encodings for the on-disk formats: fixed-width little-endian, and varints (LEB128: seven bits per byte, least
 * significant first, with the top bit set if more bytes follow). Signed varints use zigzag encoding, so that small
 * values of either sign are short.
 */
#ifndef KV_BASE_VARINT_H
#define KV_BASE_VARINT_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/id.h"
#include "kvcore/base/limits.h"

#include <endian.h>

enum { VARINT_BYTES_MAX = 10 };

static inline void put_u32(char *at, uint32_t value)
{
    value = htole32(value);
    memcpy(at, &value, sizeof value);
}

static inline void put_u64(char *at, uint64_t value)
{
    value = htole64(value);
    memcpy(at, &value, sizeof value);
}

static inline uint32_t get_u32(const char *at)
{
    uint32_t value;
    memcpy(&value, at, sizeof value);
    return le32toh(value);
}

static inline uint64_t get_u64(const char *at)
{
    uint64_t value;
    memcpy(&value, at, sizeof value);
    return le64toh(value);
}

/* Writes at most VARINT_BYTES_MAX bytes and returns the address after them. */
static inline char *put_varint(char *at, uint64_t value)
{
    for (; value > 0x7f; value >>= 7)
        *at++ = (char)(0x80 | (value & 0x7f));
    *at++ = (char)value;
    return at;
}

/* Maps signed numbers to unsigned ones so that small ones stay small: 0, -1, 1, -2, ... become 0, 1, 2, 3, ... */
static inline uint64_t zigzag(int64_t value) { return (uint64_t)value << 1 ^ (value < 0 ? UINT64_MAX : 0); }
static inline int64_t unzigzag(uint64_t value) { return (int64_t)(value >> 1) ^ -(int64_t)(value & 1); }

/* A cursor that reads values from a byte range. Truncated input or an invalid varint sets `bad`, and all further reads
 * return 0. */
struct decode {
    const char *at, *end;
    bool bad;
};

static inline uint64_t decode_varint_long(struct decode *decode)
{
    uint64_t value = 0;
    for (unsigned shift = 0; shift < 64 && decode->at < decode->end; shift += 7) {
        uint8_t byte = (uint8_t)*decode->at++;
        if (shift == 63 && byte > 1)
            break;
        value |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80)
            return value;
    }
    decode->bad = true;
    decode->at = decode->end;
    return 0;
}

static inline uint64_t decode_varint(struct decode *decode)
{
    if (decode->at < decode->end && !(*decode->at & 0x80))
        return (uint8_t)*decode->at++;
    return decode_varint_long(decode);
}

/* Reads a varint, and sets `bad` if its value exceeds `max`. */
static inline uint64_t decode_varint_to(struct decode *decode, uint64_t max)
{
    uint64_t value = decode_varint(decode);
    if (value <= max)
        return value;
    decode->bad = true;
    return 0;
}

/* Reads a length-prefixed string. The result points into the input. */
static inline struct bytes decode_bytes(struct decode *decode)
{
    uint64_t len = decode_varint(decode);
    if (len > (uint64_t)(decode->end - decode->at)) {
        decode->bad = true;
        decode->at = decode->end;
        return (struct bytes){0};
    }
    struct bytes bytes = bytes_make(decode->at, (size_t)len);
    decode->at += len;
    return bytes;
}

/* An inode id is two varints, its slot and its sequence number, because its high bits would make a single varint ten
 * bytes long. */
static inline char *put_id(char *at, uint64_t id) { return put_varint(put_varint(at, id_slot(id)), id_sequence(id)); }

static inline uint64_t decode_id(struct decode *decode)
{
    unsigned slot = (unsigned)decode_varint_to(decode, SLOTS - 1);
    return id_make(slot, decode_varint_to(decode, ID_SEQUENCE_MAX));
}

#endif
