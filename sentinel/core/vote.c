#include "sentinel/core/vote.h"

#include "kvcore/topology/peer_codec.h"

#include <stdio.h>

int inquiry_encode(struct buf *out, const struct inquiry *inquiry)
{
    int rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, inquiry->epoch);
    return rc < 0 ? rc : peer_codec_put_bytes(out, bytes_of(inquiry->name));
}

int inquiry_decode(struct bytes bytes, struct inquiry *ret_inquiry)
{
    struct decode decode = peer_codec_begin(bytes);
    ret_inquiry->epoch = decode_varint(&decode);
    peer_codec_get_text(&decode, ret_inquiry->name, sizeof ret_inquiry->name);
    return peer_codec_end(&decode);
}

int opinion_encode(struct buf *out, const struct opinion *opinion)
{
    int rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, opinion->sentinel, opinion->registers_id, opinion->misses,
                            opinion->host, (uint64_t)opinion->time_ms);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, bytes_of(opinion->trouble));
    return rc < 0 ? rc : peer_codec_put_bytes(out, bytes_of(opinion->names));
}

int opinion_decode(struct bytes bytes, struct opinion *ret_opinion)
{
    struct decode decode = peer_codec_begin(bytes);
    ret_opinion->sentinel = decode_varint(&decode);
    ret_opinion->registers_id = decode_varint(&decode);
    ret_opinion->misses = decode_varint_to(&decode, 1);
    ret_opinion->host = decode_varint(&decode);
    ret_opinion->time_ms = (int64_t)decode_varint_to(&decode, INT64_MAX);
    peer_codec_get_text(&decode, ret_opinion->trouble, sizeof ret_opinion->trouble);
    peer_codec_get_text(&decode, ret_opinion->names, sizeof ret_opinion->names);
    return peer_codec_end(&decode);
}

void opinion_add_name(struct opinion *opinion, const char *name)
{
    size_t len = strlen(opinion->names);
    snprintf(opinion->names + len, sizeof opinion->names - len, "%s%s ", len ? "" : " ", name);
}

bool opinion_has_name(const struct opinion *opinion, const char *name)
{
    char between[REGISTER_NAME_BYTES + 2];
    snprintf(between, sizeof between, " %s ", name);
    return strstr(opinion->names, between);
}
