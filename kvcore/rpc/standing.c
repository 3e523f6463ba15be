#include "kvcore/rpc/standing.h"

#include "kvcore/rpc/packed.h"

int question_encode(struct buf *out, const struct question *question)
{
    int rc = PACKED_PUT(out, PACKED_VERSION, question->epoch, question->leaves);
    return rc < 0 ? rc : roster_encode(out, &question->roster);
}

int question_decode(struct bytes bytes, struct question *ret_question)
{
    struct decode decode = packed_begin(bytes);
    ret_question->epoch = decode_varint(&decode);
    ret_question->leaves = decode_varint(&decode);
    roster_decode(&decode, &ret_question->roster);
    return packed_end(&decode);
}

int standing_encode(struct buf *out, const struct standing *standing)
{
    int rc = PACKED_PUT(out, PACKED_VERSION, standing->node, standing->incarnation, standing->role, standing->serves,
                        standing->granted, standing->promised, standing->tail.epoch, standing->tail.index);
    return rc < 0 ? rc : roster_encode(out, &standing->roster);
}

int standing_decode(struct bytes bytes, struct standing *ret_standing)
{
    struct decode decode = packed_begin(bytes);
    ret_standing->node = decode_varint(&decode);
    ret_standing->incarnation = decode_varint(&decode);
    ret_standing->role = (enum shard_role)decode_varint_to(&decode, SHARD_LEADS);
    ret_standing->serves = decode_varint_to(&decode, 1);
    ret_standing->granted = decode_varint_to(&decode, 1);
    ret_standing->promised = decode_varint(&decode);
    ret_standing->tail = shard_place_decode(&decode);
    roster_decode(&decode, &ret_standing->roster);
    return packed_end(&decode);
}
