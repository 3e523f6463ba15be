#include "kvcore/store/migrate/migrate_msg.h"

#include "kvcore/base/error.h"
#include "kvcore/store/state/slot_ownership.h"
#include "kvcore/topology/peer_codec.h"

int carry_encode(struct buf *out, const struct carry *carry)
{
    int rc =
        PEER_CODEC_PUT(out, PEER_CODEC_VERSION, carry->kind, carry->cluster, carry->from, carry->to, carry->map_version,
                       carry->number, carry->run, carry->position, carry->version, zigzag(carry->timeline_ns),
                       carry->noreplace, zigzag(carry->expires_ns), carry->id, carry->next);
    if (rc == 0)
        rc = ref_encode(out, &carry->target);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, carry->map);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, carry->companions);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, carry->effects);
    return rc == 0 && carry->user.len ? peer_codec_put_bytes(out, carry->user) : rc;
}

int carry_decode(struct bytes bytes, struct carry *ret_carry)
{
    struct decode decode = peer_codec_begin(bytes);
    struct carry carry = {.kind = (enum carry_kind)decode_varint_to(&decode, CARRY_FILE)};
    carry.cluster = decode_varint(&decode);
    carry.from = (uint32_t)decode_varint_to(&decode, SHARD_NUMBER_MAX);
    carry.to = (uint32_t)decode_varint_to(&decode, SHARD_NUMBER_MAX);
    carry.map_version = decode_varint(&decode);
    carry.number = decode_varint(&decode);
    carry.run = decode_varint(&decode);
    carry.position = decode_varint(&decode);
    carry.version = decode_varint_to(&decode, INT64_MAX);
    carry.timeline_ns = unzigzag(decode_varint(&decode));
    carry.noreplace = decode_varint(&decode);
    carry.expires_ns = unzigzag(decode_varint(&decode));
    carry.id = decode_varint(&decode);
    carry.next = decode_varint(&decode);
    carry.target = ref_decode(&decode);
    carry.map = decode_bytes(&decode);
    carry.companions = decode_bytes(&decode);
    carry.effects = decode_bytes(&decode);
    if (peer_codec_has_more(&decode))
        carry.user = decode_bytes(&decode);
    if (!decode.bad)
        *ret_carry = carry;
    return peer_codec_end(&decode);
}

int carried_encode(struct buf *out, const struct carried *carried)
{
    int rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, carried->status, carried->position);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, bytes_of(carried->error ? error_name(carried->error) : ""));
    if (rc == 0)
        rc = peer_codec_put_bytes(out, carried->text);
    return rc < 0 ? rc : peer_codec_put_bytes(out, carried->map);
}

int carried_decode(struct bytes bytes, struct carried *ret_carried)
{
    struct decode decode = peer_codec_begin(bytes);
    struct carried carried = {.status = (enum carried_status)decode_varint_to(&decode, CARRIED_NO)};
    carried.position = decode_varint(&decode);
    struct bytes error = decode_bytes(&decode);
    carried.error = carried.status == CARRIED_NO ? error_from_name(error.data, error.len) : 0;
    carried.text = decode_bytes(&decode);
    carried.map = decode_bytes(&decode);
    if (!decode.bad)
        *ret_carried = carried;
    return peer_codec_end(&decode);
}
