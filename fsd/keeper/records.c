#include "fsd/keeper/records.h"

#include "kvcore/base/buf.h"

#include <assert.h>
#include <sys/param.h>

enum { SESSION_PART_BYTES = 16 << 10, FEATURES = 8 };

static_assert(sizeof(struct kernel_features) == FEATURES, "each feature needs a bit in the journal");

void records_copy_payload(const struct journal_record *record, void *out, size_t out_bytes)
{
    memset(out, 0, out_bytes);
    memcpy(out, record + 1, MIN(out_bytes, record->payload_bytes));
}

static bool *feature_at(struct kernel_features *features, unsigned bit)
{
    bool *fields[FEATURES] = {&features->can_expire_entries, &features->detects_evictions,
                              &features->has_killpriv_v2,    &features->can_skip_flush,
                              &features->can_map_direct,     &features->has_direct_map_bug,
                              &features->has_setxattr_ext,   &features->awaits_write_back};
    return fields[bit];
}

uint32_t records_encode_features(struct kernel_features features)
{
    uint32_t bits = 0;
    for (unsigned bit = 0; bit < FEATURES; bit++)
        bits |= (uint32_t)*feature_at(&features, bit) << bit;
    return bits;
}

struct kernel_features records_decode_features(uint32_t bits)
{
    struct kernel_features features = {0};
    for (unsigned bit = 0; bit < FEATURES; bit++)
        *feature_at(&features, bit) = bits >> bit & 1;
    return features;
}

void records_append_session(struct journal *journal, struct bytes data)
{
    for (size_t at = 0; at < data.len; at += SESSION_PART_BYTES)
        journal_append(journal, (struct journal_record){RECORD_SESSION, .flags = (uint32_t)at, .value = data.len},
                       bytes_make(data.data + at, MIN(data.len - at, SESSION_PART_BYTES)));
}

struct session_scan {
    int (*visit)(void *user, struct bytes data);
    void *user;
    struct buf parts;
};

static int add_part(void *user, const struct journal_record *record, bool is_old)
{
    struct session_scan *scan = user;
    if (is_old || record->kind != RECORD_SESSION)
        return 0;
    if (!record->flags)
        scan->parts.len = 0;
    int rc = buf_append(&scan->parts, record + 1, record->payload_bytes);
    return rc < 0 || scan->parts.len != record->value ? rc : scan->visit(scan->user, buf_bytes(&scan->parts));
}

int records_scan_session(const struct journal *journal, int (*visit)(void *user, struct bytes data), void *user)
{
    struct session_scan scan = {visit, .user = user};
    int rc = journal_scan(journal, add_part, &scan);
    buf_close(&scan.parts);
    return rc;
}
