#include "sentinel/core/opinion.h"

#include "kvcore/topology/peer_codec.h"

#include <stdio.h>

int inquiry_encode(struct buf *out, const struct inquiry *inquiry)
{
    int rc = PACKED_PUT(out, PACKED_VERSION, inquiry->epoch);
    return rc < 0 ? rc : packed_put_bytes(out, bytes_of(inquiry->name));
}

int inquiry_decode(struct bytes bytes, struct inquiry *ret_inquiry)
{
    struct decode decode = packed_begin(bytes);
    ret_inquiry->epoch = decode_varint(&decode);
    packed_get_text(&decode, ret_inquiry->name, sizeof ret_inquiry->name);
    return packed_end(&decode);
}

int opinion_encode(struct buf *out, const struct opinion *opinion)
{
    int rc = PACKED_PUT(out, PACKED_VERSION, opinion->sentinel, opinion->registers_id, opinion->misses, opinion->host,
                        (uint64_t)opinion->time_ms);
    if (rc == 0)
        rc = packed_put_bytes(out, bytes_of(opinion->trouble));
    return rc < 0 ? rc : packed_put_bytes(out, bytes_of(opinion->names));
}

int opinion_decode(struct bytes bytes, struct opinion *ret_opinion)
{
    struct decode decode = packed_begin(bytes);
    ret_opinion->sentinel = decode_varint(&decode);
    ret_opinion->registers_id = decode_varint(&decode);
    ret_opinion->misses = decode_varint_to(&decode, 1);
    ret_opinion->host = decode_varint(&decode);
    ret_opinion->time_ms = (int64_t)decode_varint_to(&decode, INT64_MAX);
    packed_get_text(&decode, ret_opinion->trouble, sizeof ret_opinion->trouble);
    packed_get_text(&decode, ret_opinion->names, sizeof ret_opinion->names);
    return packed_end(&decode);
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
