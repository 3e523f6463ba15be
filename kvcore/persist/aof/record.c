/* See "Record" in docs/dev/formats.md for the layout, and effect_codec.h for the effects.
 *
 * The checksum also covers the length, so recovery, which inspects what follows, can distinguish a flipped bit in the
 * length from an incomplete record. Fields that are known only at the end have a fixed size, so that they can be filled
 * in later. A record under construction has no state other than its bytes, which include the effect count.
 */
#include "kvcore/persist/aof/record.h"

#include "kvcore/base/check.h"
#include "kvcore/base/crc32c.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/liveness.h"
#include "kvcore/base/varint.h"
#include "kvcore/persist/aof/frame.h"
#include "kvcore/tree/mutate/effect_codec.h"

enum {
    AT_EFFECT_BYTES = FRAME_HEADER_BYTES,
    AT_EFFECT_COUNT = AT_EFFECT_BYTES + 4,
    AT_TIME = AT_EFFECT_COUNT + 4,
    AT_VARINTS = AT_TIME + 8,
    HEADER_BYTES_MAX = AT_VARINTS + 5 * VARINT_BYTES_MAX,
};

int record_begin(struct buf *out, const struct record_header *header, size_t *ret_start)
{
    int rc = buf_reserve(out, HEADER_BYTES_MAX);
    if (rc < 0)
        return rc;
    char *start = out->data + out->len;
    memset(start, 0, AT_VARINTS);
    put_u64(start + AT_TIME, (uint64_t)header->time_ns);
    char *at = put_varint(start + AT_VARINTS, header->epoch);
    at = put_varint(at, header->index);
    at = put_varint(at, header->slot);
    at = put_varint(at, header->session);
    at = put_varint(at, header->message);
    /* The field holds the offset of the effects until record_end replaces it with their length. */
    put_u32(start + AT_EFFECT_BYTES, (uint32_t)(at - start));
    *ret_start = out->len;
    out->len = (size_t)(at - out->data);
    return 0;
}

/* Returns the default version and time for the effects of a record under construction, decoded from its header. */
static struct effect_base base_of(const char *start)
{
    struct decode decode = {start + AT_VARINTS, start + HEADER_BYTES_MAX, false};
    decode_varint(&decode);
    return (struct effect_base){decode_varint(&decode), (int64_t)get_u64(start + AT_TIME)};
}

int record_add(struct buf *out, size_t start, const struct effect *effect)
{
    struct effect_base base = base_of(out->data + start);
    int rc = effect_encode(out, &base, effect);
    if (rc < 0)
        return rc;
    char *count = out->data + start + AT_EFFECT_COUNT;
    put_u32(count, get_u32(count) + 1);
    liveness_report(LIVENESS_ITEM_BYTES);
    return 0;
}

int record_add_gap(struct buf *out, size_t start, const struct effect *effect, struct record_gap *ret_gap)
{
    struct effect without_value = *effect;
    without_value.value.data = NULL;
    int rc = buf_reserve(out, effect->value.len + RECORD_GAP_SLACK_BYTES);
    if (rc == 0)
        rc = record_add(out, start, &without_value);
    if (rc == 0)
        *ret_gap = (struct record_gap){out->len - start - effect->value.len, effect->value};
    return rc;
}

int record_end(struct buf *out, size_t start, struct bytes result)
{
    return record_end_gap(out, start, result, &(struct record_gap){0});
}

int record_end_gap(struct buf *out, size_t start, struct bytes result, const struct record_gap *gap)
{
    size_t effects_end = out->len;
    int rc = buf_append(out, result.data, result.len);
    if (rc < 0)
        return rc;
    char *bytes = out->data + start;
    size_t length = out->len - start;
    CHECK(length <= RECORD_BYTES_MAX);
    put_u32(bytes + AT_EFFECT_BYTES, (uint32_t)(effects_end - start) - get_u32(bytes + AT_EFFECT_BYTES));
    if (gap->value.len)
        frame_seal_gap(bytes, length, FRAME_RECORD, gap->offset, gap->value);
    else
        frame_seal(bytes, length, FRAME_RECORD, 0);
    return 0;
}

int record_read(struct bytes bytes, struct record *ret_record)
{
    size_t length;
    int rc = frame_check(bytes, 0, &length);
    if (rc != FRAME_RECORD)
        return rc < 0 ? rc : -EBADMSG;
    return record_read_checked(bytes, ret_record);
}

int record_read_checked(struct bytes bytes, struct record *ret_record)
{
    size_t length = get_u32(bytes.data + 4);
    if (length < AT_VARINTS)
        return -EBADMSG;
    struct record record = {.length = length, .effect_count = get_u32(bytes.data + AT_EFFECT_COUNT)};
    struct decode decode = {bytes.data + AT_VARINTS, bytes.data + length, false};
    record.header.time_ns = (int64_t)get_u64(bytes.data + AT_TIME);
    record.header.epoch = decode_varint(&decode);
    record.header.index = decode_varint(&decode);
    record.header.slot = (uint16_t)decode_varint_to(&decode, UINT16_MAX);
    record.header.session = decode_varint(&decode);
    record.header.message = decode_varint(&decode);
    uint32_t effect_bytes = get_u32(bytes.data + AT_EFFECT_BYTES);
    size_t left = (size_t)(decode.end - decode.at);
    if (decode.bad || effect_bytes > left)
        return -EBADMSG;
    record.effects = bytes_make(decode.at, effect_bytes);
    record.result = bytes_make(decode.at + effect_bytes, left - effect_bytes);
    *ret_record = record;
    return 0;
}

int record_peek(struct bytes bytes, struct log_end *ret_position, size_t *ret_length)
{
    if (bytes.len < FRAME_HEADER_BYTES)
        return -ENODATA;
    size_t length = get_u32(bytes.data + 4), have = bytes.len < length ? bytes.len : length;
    if (bytes.data[8] != FRAME_RECORD || length < AT_VARINTS || length > RECORD_BYTES_MAX)
        return -EBADMSG;
    if (have < AT_VARINTS)
        return -ENODATA;
    struct decode decode = {bytes.data + AT_VARINTS, bytes.data + have, false};
    struct log_end position = {.epoch = decode_varint(&decode)};
    position.index = decode_varint(&decode);
    if (decode.bad)
        return have < length ? -ENODATA : -EBADMSG;
    *ret_position = position;
    *ret_length = length;
    return 0;
}

int record_next(const struct record *record, size_t *at, struct effect *ret_effect)
{
    if (*at >= record->effects.len)
        return 0;
    const struct effect_base base = {record->header.index, record->header.time_ns};
    int rc = effect_decode(record->effects, at, &base, ret_effect);
    liveness_report(LIVENESS_ITEM_BYTES);
    return rc < 0 ? rc : 1;
}
