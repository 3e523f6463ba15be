#include "kvcore/store/migrate/migrate_msg.h"

#include "kvcore/base/error.h"
#include "kvcore/store/state/slot_ownership.h"
#include "kvcore/topology/peer_codec.h"

#include <stdckdint.h>

int64_t migrate_request_expiry(const struct migrate_request *msg, int64_t now_ns, int64_t expires_ns)
{
    int64_t ahead_ns, own_ns;
    if (expires_ns == INT64_MAX || ckd_sub(&ahead_ns, now_ns, msg->expiry_now_ns) ||
        (ahead_ns > -MIGRATE_CLOCK_TOLERANCE_NS && ahead_ns < MIGRATE_CLOCK_TOLERANCE_NS) ||
        ckd_add(&own_ns, expires_ns, ahead_ns))
        own_ns = expires_ns;
    return expires_ns <= msg->expiry_now_ns && own_ns > now_ns ? now_ns : own_ns;
}

int migrate_request_encode(struct buf *out, const struct migrate_request *msg)
{
    int rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, msg->kind, msg->cluster, msg->from, msg->to, msg->map_version,
                            msg->number, msg->attempt, msg->position, msg->version, zigzag(msg->expiry_now_ns),
                            msg->noreplace, zigzag(msg->expires_ns), msg->id, msg->next);
    if (rc == 0)
        rc = ref_encode(out, &msg->target);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, msg->map);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, msg->handoff);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, msg->is_tree ? (struct bytes){0} : msg->effects);

    /* The remaining fields are optional, and known only by their position. A tree therefore needs `user` even if it
     * is empty. */
    if (rc == 0 && msg->kind == MIGRATE_LAST && msg->attrs.len) /* this kind has none of the later fields */
        rc = peer_codec_put_bytes(out, msg->attrs);
    if (rc == 0 && (msg->user.len || msg->is_tree))
        rc = peer_codec_put_bytes(out, msg->user);

    /* An older target ignores these fields, and rejects the rename with -EPROTO because it finds no effects. */
    if (rc == 0 && msg->is_tree)
        rc = peer_codec_put_bytes(out, msg->effects);
    if (rc == 0 && msg->is_tree)
        rc = peer_codec_put_bytes(out, msg->old_key);
    if (rc == 0 && msg->is_tree && msg->keeps_limits)
        rc = PEER_CODEC_PUT(out, msg->keeps_limits);
    return rc;
}

int migrate_request_decode(struct bytes bytes, struct migrate_request *ret_msg)
{
    struct decode decode = peer_codec_begin(bytes);
    struct migrate_request msg = {.kind = (enum migrate_kind)decode_varint_to(&decode, MIGRATE_FILE)};
    msg.cluster = decode_varint(&decode);
    msg.from = (uint32_t)decode_varint_to(&decode, SHARD_NUMBER_MAX);
    msg.to = (uint32_t)decode_varint_to(&decode, SHARD_NUMBER_MAX);
    msg.map_version = decode_varint(&decode);
    msg.number = decode_varint(&decode);
    msg.attempt = decode_varint(&decode);
    msg.position = decode_varint(&decode);
    msg.version = decode_varint_to(&decode, INT64_MAX);
    msg.expiry_now_ns = unzigzag(decode_varint(&decode));
    msg.noreplace = decode_varint(&decode);
    msg.expires_ns = unzigzag(decode_varint(&decode));
    msg.id = decode_varint(&decode);
    msg.next = decode_varint(&decode);
    msg.target = ref_decode(&decode);
    msg.map = decode_bytes(&decode);
    msg.handoff = decode_bytes(&decode);
    msg.effects = decode_bytes(&decode);
    if (msg.kind == MIGRATE_LAST && peer_codec_has_more(&decode))
        msg.attrs = decode_bytes(&decode);
    if (peer_codec_has_more(&decode))
        msg.user = decode_bytes(&decode);
    msg.is_tree = peer_codec_has_more(&decode);
    if (msg.is_tree) {
        msg.effects = decode_bytes(&decode);
        msg.old_key = decode_bytes(&decode);
        msg.keeps_limits = peer_codec_has_more(&decode) && decode_varint(&decode);
    }
    if (!decode.bad)
        *ret_msg = msg;
    return peer_codec_end(&decode);
}

int migrate_reply_encode(struct buf *out, const struct migrate_reply *reply)
{
    int rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, reply->status, reply->position);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, bytes_of(reply->error ? error_name(reply->error) : ""));
    if (rc == 0)
        rc = peer_codec_put_bytes(out, reply->text);
    return rc < 0 ? rc : peer_codec_put_bytes(out, reply->map);
}

int migrate_reply_decode(struct bytes bytes, struct migrate_reply *ret_reply)
{
    struct decode decode = peer_codec_begin(bytes);
    struct migrate_reply reply = {.status = (enum migrate_status)decode_varint_to(&decode, MIGRATE_REPLY_REJECTED)};
    reply.position = decode_varint(&decode);
    struct bytes error = decode_bytes(&decode);
    reply.error = reply.status == MIGRATE_REPLY_REJECTED ? error_from_name(error.data, error.len) : 0;
    reply.text = decode_bytes(&decode);
    reply.map = decode_bytes(&decode);
    if (!decode.bad)
        *ret_reply = reply;
    return peer_codec_end(&decode);
}
