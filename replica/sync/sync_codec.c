#include "replica/sync/sync_codec.h"

#include "kvcore/topology/member_address.h"
#include "kvcore/topology/peer_codec.h"
#include "replica/sync/shard.h"

enum { FIELDS_MAX = 13 };

int joining_encode(struct buf *out, const struct joining *joining)
{
    int rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, joining->shard, joining->node, joining->incarnation,
                            joining->promised, joining->tail.epoch, joining->tail.index, joining->is_sub);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, bytes_of(joining->address));
    return rc < 0 ? rc
                  : PEER_CODEC_PUT(out, joining->priority, joining->accepts_parts, joining->committed.epoch,
                                   joining->committed.index);
}

int joining_decode(struct bytes bytes, struct joining *ret_joining)
{
    struct decode decode = peer_codec_begin(bytes);
    memset(ret_joining, 0, sizeof *ret_joining);
    ret_joining->shard = decode_varint(&decode);
    ret_joining->node = decode_varint(&decode);
    ret_joining->incarnation = decode_varint(&decode);
    ret_joining->promised = decode_varint(&decode);
    ret_joining->tail = log_position_decode(&decode);
    ret_joining->is_sub = decode_varint_to(&decode, 1);
    peer_codec_get_text(&decode, ret_joining->address, sizeof ret_joining->address);
    member_address_normalize(ret_joining->address);
    ret_joining->priority =
        peer_codec_has_more(&decode) ? (uint32_t)decode_varint_to(&decode, UINT32_MAX) : SHARD_PRIORITY_DEFAULT;
    ret_joining->accepts_parts = peer_codec_has_more(&decode) && decode_varint_to(&decode, 1);
    if (peer_codec_has_more(&decode))
        ret_joining->committed = log_position_decode(&decode);
    decode.bad |= !ret_joining->node || !ret_joining->incarnation;
    return peer_codec_end(&decode);
}

int welcome_encode(struct buf *out, const struct welcome *welcome)
{
    int rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, welcome->start, welcome->common.epoch, welcome->common.index,
                            welcome->copy_bytes, welcome->epoch);
    if (rc == 0)
        rc = membership_encode(out, &welcome->membership);
    if (rc == 0)
        rc = PEER_CODEC_PUT(out, welcome->forced_epoch);
    return rc < 0 ? rc : lineage_encode(out, &welcome->lineage);
}

int welcome_decode(struct bytes bytes, struct welcome *ret_welcome)
{
    struct decode decode = peer_codec_begin(bytes);
    ret_welcome->start = (enum welcome_start)decode_varint_to(&decode, WELCOME_COPIES);
    ret_welcome->common = log_position_decode(&decode);
    ret_welcome->copy_bytes = decode_varint(&decode);
    ret_welcome->epoch = decode_varint(&decode);
    membership_decode(&decode, &ret_welcome->membership);
    ret_welcome->has_forced_epoch = peer_codec_has_more(&decode);
    ret_welcome->forced_epoch = ret_welcome->has_forced_epoch ? decode_varint(&decode) : 0;
    ret_welcome->lineage.count = 0;
    if (ret_welcome->has_forced_epoch)
        lineage_decode(&decode, &ret_welcome->lineage);
    return peer_codec_end(&decode);
}

int fed_encode(struct buf *out, const struct fed *fed)
{
    int rc = buf_reserve(out, FIELDS_MAX * VARINT_BYTES_MAX + fed->records.len + fed->copy.len + fed->membership.len +
                                  fed->part.len);
    if (rc == 0)
        rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, fed->epoch, (uint64_t)fed->beat_ms, (uint64_t)fed->time_ns,
                            fed->committed, fed->end, fed->to_sync, fed->copy_offset);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, fed->membership);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, fed->copy);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, fed->records);
    if (rc < 0 || !fed->part.len)
        return rc;
    rc = PEER_CODEC_PUT(out, fed->part_offset);
    return rc < 0 ? rc : peer_codec_put_bytes(out, fed->part);
}

int fed_decode(struct bytes bytes, struct fed *ret_fed)
{
    struct decode decode = peer_codec_begin(bytes);
    ret_fed->epoch = decode_varint(&decode);
    ret_fed->beat_ms = (int64_t)decode_varint_to(&decode, INT64_MAX);
    ret_fed->time_ns = (int64_t)decode_varint_to(&decode, INT64_MAX);
    ret_fed->committed = decode_varint(&decode);
    ret_fed->end = decode_varint(&decode);
    ret_fed->to_sync = decode_varint(&decode);
    ret_fed->copy_offset = decode_varint(&decode);
    ret_fed->membership = decode_bytes(&decode);
    ret_fed->copy = decode_bytes(&decode);
    ret_fed->records = decode_bytes(&decode);
    bool has_part = peer_codec_has_more(&decode);
    ret_fed->part_offset = has_part ? decode_varint(&decode) : 0;
    ret_fed->part = has_part ? decode_bytes(&decode) : (struct bytes){0};
    decode.bad |= ret_fed->part.len && ret_fed->records.len;
    return peer_codec_end(&decode);
}

int ack_encode(struct buf *out, const struct ack *ack)
{
    return PEER_CODEC_PUT(out, PEER_CODEC_VERSION, ack->epoch, ack->promised, ack->matched, ack->synced, ack->received,
                          (uint64_t)ack->beat_ms, (uint64_t)ack->lease_ms, ack->partial_bytes);
}

int ack_decode(struct bytes bytes, struct ack *ret_ack)
{
    struct decode decode = peer_codec_begin(bytes);
    ret_ack->epoch = decode_varint(&decode);
    ret_ack->promised = decode_varint(&decode);
    ret_ack->matched = decode_varint(&decode);
    ret_ack->synced = decode_varint(&decode);
    ret_ack->received = decode_varint(&decode);
    ret_ack->beat_ms = (int64_t)decode_varint_to(&decode, INT64_MAX);
    ret_ack->lease_ms = peer_codec_has_more(&decode) ? (int64_t)decode_varint_to(&decode, INT32_MAX) : SHARD_LEASE_MS;
    ret_ack->partial_bytes = peer_codec_has_more(&decode) ? decode_varint(&decode) : 0;
    return peer_codec_end(&decode);
}
