#include "replica/sync/lineage.h"

#include "kvcore/topology/peer_codec.h"

#include <string.h>

void lineage_add(struct lineage *lineage, struct takeover takeover)
{
    while (lineage->count && lineage->takeovers[lineage->count - 1].epoch > takeover.last.epoch)
        lineage->count--;
    if (lineage->count == LINEAGE_MAX)
        memmove(lineage->takeovers, lineage->takeovers + 1, --lineage->count * sizeof takeover);
    takeover.process &= (1u << LINEAGE_PROCESS_BITS) - 1;
    lineage->takeovers[lineage->count++] = takeover;
}

const struct takeover *lineage_find_gap(const struct lineage *lineage, struct log_position record)
{
    for (const struct takeover *takeover = lineage->takeovers; takeover < lineage->takeovers + lineage->count;
         takeover++)
        if (log_position_is_after(record, takeover->last) && record.epoch < takeover->epoch)
            return takeover;
    return NULL;
}

const struct takeover *lineage_find_conflict(const struct lineage *own, const struct lineage *other)
{
    for (const struct takeover *a = own->takeovers; a < own->takeovers + own->count; a++)
        for (const struct takeover *b = other->takeovers; b < other->takeovers + other->count; b++)
            if (a->epoch == b->epoch && a->process && b->process && a->process != b->process)
                return a;
    return NULL;
}

bool lineage_equal(const struct lineage *a, const struct lineage *b)
{
    return a->count == b->count && memcmp(a->takeovers, b->takeovers, a->count * sizeof *a->takeovers) == 0;
}

int lineage_encode(struct buf *out, const struct lineage *lineage)
{
    int rc = PEER_CODEC_PUT(out, lineage->count);
    for (const struct takeover *takeover = lineage->takeovers;
         rc == 0 && takeover < lineage->takeovers + lineage->count; takeover++)
        rc = PEER_CODEC_PUT(out, takeover->last.epoch, takeover->last.index, takeover->epoch);
    return rc;
}

void lineage_decode(struct decode *decode, struct lineage *ret_lineage)
{
    ret_lineage->count = (uint32_t)decode_varint_to(decode, LINEAGE_MAX);
    for (uint32_t i = 0; i < ret_lineage->count; i++) {
        ret_lineage->takeovers[i].last = log_position_decode(decode);
        ret_lineage->takeovers[i].epoch = decode_varint(decode);
    }
}

int lineage_encode_processes(struct buf *out, const struct lineage *lineage)
{
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < lineage->count; i++)
        rc = PEER_CODEC_PUT(out, lineage->takeovers[i].process);
    return rc;
}

void lineage_decode_processes(struct decode *decode, struct lineage *lineage)
{
    bool is_present = peer_codec_has_more(decode);
    for (uint32_t i = 0; i < lineage->count; i++)
        lineage->takeovers[i].process = is_present ? decode_varint_to(decode, (1u << LINEAGE_PROCESS_BITS) - 1) : 0;
}
