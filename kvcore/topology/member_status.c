#include "kvcore/topology/member_status.h"

#include "kvcore/topology/peer_codec.h"

int question_encode(struct buf *out, const struct question *question)
{
    int rc = PACKED_PUT(out, PACKED_VERSION, question->epoch, question->leaves);
    if (rc == 0)
        rc = roster_encode(out, &question->roster);
    if (rc == 0)
        rc = roster_home_encode(out, &question->offer);
    if (rc == 0)
        rc = packed_put_bytes(out, bytes_of(question->sender_address));
    if (rc == 0)
        rc = packed_put_bytes(out, bytes_of(question->target_address));
    return rc < 0 ? rc : PACKED_PUT(out, question->sender_serves);
}

int question_decode(struct bytes bytes, struct question *ret_question)
{
    struct decode decode = packed_begin(bytes);
    ret_question->epoch = decode_varint(&decode);
    ret_question->leaves = decode_varint(&decode);
    roster_decode(&decode, &ret_question->roster);
    memset(&ret_question->offer, 0, sizeof ret_question->offer);
    if (packed_has_more(&decode))
        roster_home_decode(&decode, &ret_question->offer);
    ret_question->sender_address[0] = ret_question->target_address[0] = '\0';
    if (packed_has_more(&decode)) {
        packed_get_text(&decode, ret_question->sender_address, ROSTER_ADDRESS_BYTES);
        packed_get_text(&decode, ret_question->target_address, ROSTER_ADDRESS_BYTES);
    }
    ret_question->sender_serves = packed_has_more(&decode) && decode_varint_to(&decode, 1);
    return packed_end(&decode);
}

int standing_encode(struct buf *out, const struct standing *standing)
{
    int rc = PACKED_PUT(out, PACKED_VERSION, standing->node, standing->incarnation, standing->role, standing->serves,
                        standing->granted, standing->promised, standing->tail.epoch, standing->tail.index);
    if (rc == 0)
        rc = roster_encode(out, &standing->roster);
    if (rc == 0)
        rc = PACKED_PUT(out, standing->priority, standing->min_in_sync, standing->misses_register, standing->host,
                        (uint64_t)standing->time_ms, standing->process, standing->is_loading);
    return rc < 0 ? rc : packed_put_bytes(out, bytes_of(standing->address));
}

int standing_decode(struct bytes bytes, struct standing *ret_standing)
{
    struct decode decode = packed_begin(bytes);
    *ret_standing = (struct standing){.priority = SHARD_PRIORITY_DEFAULT};
    ret_standing->node = decode_varint(&decode);
    ret_standing->incarnation = decode_varint(&decode);
    ret_standing->role = (enum shard_role)decode_varint_to(&decode, SHARD_LEADS);
    ret_standing->serves = decode_varint_to(&decode, 1);
    ret_standing->granted = decode_varint_to(&decode, 1);
    ret_standing->promised = decode_varint(&decode);
    ret_standing->tail = shard_place_decode(&decode);
    roster_decode(&decode, &ret_standing->roster);
    if (!packed_has_more(&decode))
        return packed_end(&decode);
    ret_standing->priority = (uint32_t)decode_varint_to(&decode, UINT32_MAX);
    ret_standing->min_in_sync = (uint32_t)decode_varint_to(&decode, SHARD_MEMBERS_MAX);
    ret_standing->misses_register = decode_varint_to(&decode, 1);
    ret_standing->host = decode_varint(&decode);
    ret_standing->time_ms = (int64_t)decode_varint_to(&decode, INT64_MAX);
    if (!packed_has_more(&decode))
        return packed_end(&decode);
    ret_standing->process = decode_varint(&decode);
    ret_standing->is_loading = decode_varint_to(&decode, 1);
    packed_get_text(&decode, ret_standing->address, ROSTER_ADDRESS_BYTES);
    return packed_end(&decode);
}
