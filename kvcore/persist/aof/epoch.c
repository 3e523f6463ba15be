/* The first record of an epoch has no effects, no session and no message id. Its result: 1, varint: the last index of
 * the epoch before, varint: the least sequence of new ids, varint: flags. Older records end before the second
 * or the third. */
#include "kvcore/persist/aof/epoch.h"

#include "kvcore/base/code.h"
#include "kvcore/base/id.h"

enum { RESULT_EPOCH = 1 };

static uint64_t larger(uint64_t a, uint64_t b) { return a > b ? a : b; }

/* Chooses among a quarter of the sequences that are left below 2^39, with which inode numbers still fit in a double.
 * Once half of those are used, it chooses among a quarter of 2^39. */
uint64_t epoch_place(uint64_t from, uint64_t chance)
{
    const uint64_t all = 1ull << 39;
    return from + chance % ((from < all / 2 ? all - from : all) / 4);
}

/* Is this the first start of an empty store? It has lost nothing that anybody could know of, except from a store that
 * was in its place before. */
static bool is_first(const struct nodeconf *conf, const struct epoch_found *found)
{
    return !nodeconf_has_marks(conf) && found->index == 0;
}

static bool has_everything(const struct nodeconf *conf, const struct epoch_found *found)
{
    bool killed = conf->run && conf->run == found->run && conf->last_index <= found->index;
    bool ended = conf->ended && conf->last_index == found->index;
    return nodeconf_has_marks(conf) && !conf->is_copy && (ended || killed);
}

/* A random index behind `from`. */
static uint64_t index_place(uint64_t from, uint64_t chance) { return from + chance % (1ull << 40); }

bool epoch_wait(struct nodeconf *conf, const struct epoch_found *found, uint64_t chance)
{
    bool whole = found->whole || is_first(conf, found) || has_everything(conf, found);
    uint64_t sequence = larger(found->next_sequence, conf->first_sequence);
    conf->lacks = conf->lacks || !(whole || conf->installed); /* the rest of an installed copy comes from the primary */
    if (!conf->lacks)
        conf->sequence_mark = conf->index_mark = 0;
    if (conf->is_copy) { /* the original may have gone on since */
        conf->sequence_mark = epoch_place(larger(sequence, conf->sequence_mark), chance);
        conf->index_mark = index_place(larger(found->index, conf->index_mark), chance);
    }
    conf->promised_epoch = larger(conf->promised_epoch, found->epoch);
    conf->sequence_mark = larger(conf->sequence_mark, sequence + EPOCH_SEQUENCES);
    conf->index_mark = larger(conf->index_mark, found->index + 1 + EPOCH_INDEXES);
    conf->last_index = found->index;
    conf->ended = conf->is_copy = conf->installed = false;
    return whole;
}

uint64_t epoch_lead(struct nodeconf *conf, const struct epoch_found *found, uint64_t epoch, bool lost, uint64_t chance)
{
    uint64_t index = found->index;
    conf->promised_epoch = larger(conf->promised_epoch, epoch);
    if (!lost && !conf->lacks)
        return index + 1;
    uint64_t sequence = larger(found->next_sequence, conf->sequence_mark);
    index = larger(index, conf->index_mark);
    conf->first_sequence = lost ? epoch_place(sequence, chance) : sequence;
    index = lost ? index_place(index, chance) : index;
    conf->sequence_mark = conf->first_sequence + EPOCH_SEQUENCES;
    conf->index_mark = index + 1 + EPOCH_INDEXES;
    conf->last_index = index + 1;
    conf->lacks = false;
    return index + 1;
}

uint64_t epoch_plan(struct nodeconf *conf, const struct epoch_found *found, uint64_t chance)
{
    uint64_t sequence = larger(found->next_sequence, conf->sequence_mark),
             index = larger(found->index, conf->index_mark);
    bool goes_on = !conf->lacks && (is_first(conf, found) || has_everything(conf, found));
    conf->is_copy = conf->is_copy || conf->installed; /* the store that it is a copy of goes on */
    if (goes_on) {
        sequence = larger(found->next_sequence, conf->first_sequence);
        index = found->index;
    } else if (conf->is_copy) {
        conf->first_sequence = sequence = epoch_place(sequence, chance);
        index = index_place(index, chance);
    } else if (nodeconf_has_marks(conf)) {
        conf->first_sequence = sequence;
    } else { /* an older kvfs, which had no marks, may have lost its last changes */
        conf->first_sequence = sequence += EPOCH_SEQUENCES;
        index += EPOCH_INDEXES;
    }
    conf->promised_epoch = larger(conf->promised_epoch, found->epoch) + !goes_on;
    conf->sequence_mark = sequence + EPOCH_SEQUENCES;
    conf->index_mark = index + 1 + EPOCH_INDEXES;
    conf->last_index = goes_on ? index : index + 1;
    conf->ended = conf->is_copy = conf->lacks = conf->installed = false;
    return goes_on ? 0 : index + 1;
}

int epoch_record(struct buf *out, uint64_t epoch, uint64_t index, int64_t time_ns, uint64_t before, uint64_t sequence,
                 unsigned flags)
{
    const struct record_head head = {.epoch = epoch, .index = index, .time_ns = time_ns};
    char result[1 + 3 * VARINT_BYTES_MAX] = {RESULT_EPOCH};
    const char *end = put_varint(put_varint(put_varint(result + 1, before), sequence), flags);
    size_t start, len = (size_t)(end - result);
    int rc = record_begin(out, &head, &start);
    return rc < 0 ? rc : record_end(out, start, bytes_make(result, len));
}

bool epoch_begins(const struct record *record, uint64_t *ret_before)
{
    struct bytes result = record->result;
    if (record->head.session || record->head.message || result.len < 2 || result.data[0] != RESULT_EPOCH)
        return false;
    struct decode decode = {result.data + 1, result.data + result.len, false};
    *ret_before = decode_varint(&decode);
    return !decode.bad && *ret_before < record->head.index;
}

/* The number behind `skipped` others in the result; 0: the record ends before it. */
static uint64_t number_of(const struct record *record, unsigned skipped)
{
    struct decode decode = {record->result.data + 1, record->result.data + record->result.len, false};
    for (; skipped > 0; skipped--)
        (void)decode_varint(&decode);
    return decode.at < decode.end ? decode_varint(&decode) : 0;
}

uint64_t epoch_first_sequence(const struct record *record) { return number_of(record, 1); }

uint64_t epoch_flags(const struct record *record) { return number_of(record, 2); }

bool epoch_follows(const struct record *record, uint64_t last)
{
    uint64_t before;
    return record->head.index == last + 1 || (epoch_begins(record, &before) && before == last);
}
