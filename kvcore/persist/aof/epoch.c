/* First byte of the result in an epoch's first record. See "The first record of an epoch" in
 * docs/dev/formats.md. */
#include "kvcore/persist/aof/epoch.h"

#include "kvcore/base/id.h"
#include "kvcore/base/varint.h"

enum { RESULT_EPOCH = 1 };

static uint64_t larger(uint64_t a, uint64_t b) { return a > b ? a : b; }

/* Picks from a quarter of the sequence numbers that remain below 2^39, the limit up to which inode numbers fit in a
 * double. Once half of them are used, picks from a range of 2^39 / 4. */
uint64_t epoch_random_sequence(uint64_t from, uint64_t random)
{
    const uint64_t all = 1ull << 39;
    return from + random % ((from < all / 2 ? all - from : all) / 4);
}

/* Returns whether this is the first start of an empty store. Such a store has lost nothing, although clients may hold
 * ids from an earlier store in the same directory. */
static bool is_first_start(const struct nodeconf *conf, const struct recovered_state *found)
{
    return !nodeconf_has_reservations(conf) && found->index == 0;
}

static bool proves_complete(const struct nodeconf *conf, const struct recovered_state *found)
{
    bool killed = conf->boot_id && conf->boot_id == found->boot_id && conf->last_index <= found->index;
    bool ended = conf->clean_shutdown && conf->last_index == found->index;
    return nodeconf_has_reservations(conf) && !conf->is_copy && (ended || killed);
}

/* Returns a random index above `from`. */
static uint64_t random_index(uint64_t from, uint64_t random) { return from + random % (1ull << 40); }

bool epoch_plan_member(struct nodeconf *conf, const struct recovered_state *found, uint64_t random)
{
    bool is_complete = found->is_complete || is_first_start(conf, found) || proves_complete(conf, found);
    uint64_t sequence = larger(found->next_sequence, conf->first_sequence);
    /* after a full sync, the primary sends the missing records */
    conf->lost_writes = conf->lost_writes || !(is_complete || conf->installed);
    if (!conf->lost_writes)
        conf->sequence_limit = conf->index_limit = 0;
    if (conf->is_copy) { /* the original store may have issued more ids and indexes */
        conf->sequence_limit = epoch_random_sequence(larger(sequence, conf->sequence_limit), random);
        conf->index_limit = random_index(larger(found->index, conf->index_limit), random);
    }
    conf->promised_epoch = larger(conf->promised_epoch, found->epoch);
    conf->sequence_limit = larger(conf->sequence_limit, sequence + EPOCH_SEQUENCES);
    conf->index_limit = larger(conf->index_limit, found->index + 1 + EPOCH_INDEXES);
    conf->last_index = found->index;
    conf->clean_shutdown = conf->is_copy = conf->installed = false;
    return is_complete;
}

uint64_t epoch_plan_promotion(struct nodeconf *conf, const struct recovered_state *found, uint64_t epoch, bool lost,
                              uint64_t random)
{
    uint64_t index = found->index;
    conf->promised_epoch = larger(conf->promised_epoch, epoch);
    if (!lost && !conf->lost_writes)
        return index + 1;
    uint64_t sequence = larger(found->next_sequence, conf->sequence_limit);
    index = larger(index, conf->index_limit);
    conf->first_sequence = lost ? epoch_random_sequence(sequence, random) : sequence;
    index = lost ? random_index(index, random) : index;
    conf->sequence_limit = conf->first_sequence + EPOCH_SEQUENCES;
    conf->index_limit = index + 1 + EPOCH_INDEXES;
    conf->last_index = index + 1;
    conf->lost_writes = false;
    return index + 1;
}

uint64_t epoch_plan(struct nodeconf *conf, const struct recovered_state *found, uint64_t random)
{
    uint64_t sequence = larger(found->next_sequence, conf->sequence_limit),
             index = larger(found->index, conf->index_limit);
    bool continues = !conf->lost_writes && (is_first_start(conf, found) || proves_complete(conf, found));
    conf->is_copy = conf->is_copy || conf->installed; /* the store from which the full sync came is still running */
    if (continues) {
        sequence = larger(found->next_sequence, conf->first_sequence);
        index = found->index;
    } else if (conf->is_copy) {
        conf->first_sequence = sequence = epoch_random_sequence(sequence, random);
        index = random_index(index, random);
    } else if (nodeconf_has_reservations(conf)) {
        conf->first_sequence = sequence;
    } else { /* an older kvfs kept no reservations, and may have lost its last writes */
        conf->first_sequence = sequence += EPOCH_SEQUENCES;
        index += EPOCH_INDEXES;
    }
    conf->promised_epoch = larger(conf->promised_epoch, found->epoch) + !continues;
    conf->sequence_limit = sequence + EPOCH_SEQUENCES;
    conf->index_limit = index + 1 + EPOCH_INDEXES;
    conf->last_index = continues ? index : index + 1;
    conf->clean_shutdown = conf->is_copy = conf->lost_writes = conf->installed = false;
    return continues ? 0 : index + 1;
}

int epoch_encode_record(struct buf *out, uint64_t epoch, uint64_t index, int64_t time_ns, uint64_t before,
                        uint64_t sequence, unsigned flags)
{
    const struct record_header header = {.epoch = epoch, .index = index, .time_ns = time_ns};
    char result[1 + 3 * VARINT_BYTES_MAX] = {RESULT_EPOCH};
    const char *end = put_varint(put_varint(put_varint(result + 1, before), sequence), flags);
    size_t start, len = (size_t)(end - result);
    int rc = record_begin(out, &header, &start);
    return rc < 0 ? rc : record_end(out, start, bytes_make(result, len));
}

bool epoch_is_first_record(const struct record *record, uint64_t *ret_before)
{
    struct bytes result = record->result;
    if (record->header.session || record->header.message || result.len < 2 || result.data[0] != RESULT_EPOCH)
        return false;
    struct decode decode = {result.data + 1, result.data + result.len, false};
    *ret_before = decode_varint(&decode);
    return !decode.bad && *ret_before < record->header.index;
}

/* Returns the varint after `skipped` others in the record's result, or 0 if the result ends earlier. */
static uint64_t result_field(const struct record *record, unsigned skipped)
{
    struct decode decode = {record->result.data + 1, record->result.data + record->result.len, false};
    for (; skipped > 0; skipped--)
        (void)decode_varint(&decode);
    return decode.at < decode.end ? decode_varint(&decode) : 0;
}

uint64_t epoch_first_sequence(const struct record *record) { return result_field(record, 1); }

uint64_t epoch_flags(const struct record *record) { return result_field(record, 2); }

bool epoch_can_follow(const struct record *record, uint64_t last)
{
    uint64_t before;
    return record->header.index == last + 1 || (epoch_is_first_record(record, &before) && before == last);
}
