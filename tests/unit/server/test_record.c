/* Tests that log records round-trip, and that an incomplete or corrupt record is never accepted. */
#include "kvcore/base/crc32c.h"
#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"
#include "kvcore/persist/aof/frame.h"
#include "kvcore/persist/aof/record.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/tree/mutate/apply.h"
#include "tests/support/tree_model.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static const struct record_header sample_header = {
    .epoch = 7,
    .index = 300,
    .time_ns = 1700000000123456789,
    .session = 1ull << 40,
    .message = 4000000000u,
    .slot = 16383,
};

/* Applies the effects of an encoded record. */
static void replay(struct tree *tree, struct bytes bytes)
{
    struct record record;
    assert_int_equal(record_read(bytes, &record), 0);
    assert_int_equal(record.length, bytes.len);
    struct effect effect;
    uint32_t count = 0;
    for (size_t at = 0; record_next(&record, &at, &effect) > 0; count++)
        assert_int_equal(tree_apply(tree, &effect), 0);
    assert_int_equal(count, record.effect_count);
}

/* Generates up to four random effects, and encodes those that the tree accepts as one record. */
static void random_record(struct model *model, struct tree *tree, struct rng *rng, struct record_header *header,
                          struct buf *out)
{
    const struct model_params params = {.names_max = 150, .long_value_period = 40};
    size_t start;
    header->index++;
    header->time_ns += (int64_t)rng_below(rng, 1000);
    assert_int_equal(record_begin(out, header, &start), 0);
    for (uint64_t left = rng_below(rng, 5); left; left--) {
        struct effect effect;
        model_random_effect(model, tree, rng, &params, &effect);
        if (rng_below(rng, 2)) {
            effect.version = header->index;
            effect.time_ns = header->time_ns;
        }
        int rc = tree_apply(tree, &effect);
        model_check_effect(model, tree, &effect, rc);
        if (rc == 0)
            assert_int_equal(record_add(out, start, &effect), 0);
    }
    assert_int_equal(record_end(out, start, (struct bytes){0}), 0);
}

static void replayed_records_give_an_equal_tree(void **state)
{
    (void)state;
    enum { RECORDS = 8000, RECORDS_PER_CHECK = 200 };
    static struct model model;
    struct rng rng = rng_start(__func__);
    uint64_t seed = rng_next(&rng);
    struct tree *written = tree_new(seed, 10, 20, 0755, 1000), *replayed = tree_new(seed, 10, 20, 0755, 1000);
    struct record_header header = {.epoch = 1};
    struct buf out = {0};
    model_init(&model, written);
    for (unsigned i = 1; i <= RECORDS; i++) {
        out.len = 0;
        random_record(&model, written, &rng, &header, &out);
        replay(replayed, buf_bytes(&out));
        if (i % RECORDS_PER_CHECK == 0)
            model_expect_equal(&model, replayed);
    }
    buf_close(&out);
    model_close(&model);
    tree_free(written);
    tree_free(replayed);
}

/* Encodes a record with a create, a rename and a result. */
static void make_record(struct buf *out)
{
    size_t start;
    struct effect create = {.kind = EFFECT_CREATE, .dir = ROOT_ID, .name = bytes_of("a"), .mode = S_IFREG | 0640};
    create.id = id_make(5, 9);
    create.value = bytes_of("hello");
    create.version = sample_header.index;
    create.time_ns = -1;
    struct effect rename = {.kind = EFFECT_RENAME, .dir = ROOT_ID, .name = bytes_of("a"), .to_dir = ROOT_ID};
    rename.to_name = bytes_of("b");
    rename.flags = EFFECT_NOREPLACE;
    rename.version = 4;
    rename.time_ns = sample_header.time_ns;
    assert_int_equal(record_begin(out, &sample_header, &start), 0);
    assert_int_equal(record_add(out, start, &create), 0);
    assert_int_equal(record_add(out, start, &rename), 0);
    assert_int_equal(record_end(out, start, bytes_of("result")), 0);
}

static void header_effects_and_result_round_trip(void **state)
{
    (void)state;
    struct buf out = {0};
    struct record record;
    struct effect effect;
    size_t at = 0;
    assert_int_equal(buf_append(&out, "xyz", 3), 0); /* the record is appended to existing data */
    make_record(&out);
    assert_int_equal(record_read(bytes_make(out.data + 3, out.len - 3), &record), 0);
    assert_int_equal(record.header.epoch, sample_header.epoch);
    assert_int_equal(record.header.index, sample_header.index);
    assert_int_equal(record.header.time_ns, sample_header.time_ns);
    assert_int_equal(record.header.session, sample_header.session);
    assert_int_equal(record.header.message, sample_header.message);
    assert_int_equal(record.header.slot, sample_header.slot);
    assert_int_equal(record.effect_count, 2);
    assert_true(bytes_equal(record.result, bytes_of("result")));
    assert_int_equal(record_next(&record, &at, &effect), 1);
    assert_int_equal(effect.version, sample_header.index);
    assert_int_equal(effect.time_ns, -1);
    assert_true(bytes_equal(effect.value, bytes_of("hello")));
    assert_int_equal(record_next(&record, &at, &effect), 1);
    assert_int_equal(effect.version, 4);
    assert_int_equal(effect.flags, EFFECT_NOREPLACE);
    assert_int_equal(record_next(&record, &at, &effect), 0);
    buf_close(&out);
}

/* Decodes from an exact-size copy, so that a sanitizer detects any overread. */
static int read_copy(const char *bytes, size_t len)
{
    char *copy = malloc(len ? len : 1);
    struct record record;
    memcpy(copy, bytes, len);
    int rc = record_read(bytes_make(copy, len), &record);
    free(copy);
    return rc;
}

static void truncated_record_is_rejected(void **state)
{
    (void)state;
    struct buf out = {0};
    make_record(&out);
    for (size_t len = 0; len < out.len; len++)
        assert_int_equal(read_copy(out.data, len), -ENODATA);
    assert_int_equal(read_copy(out.data, out.len), 0);
    buf_close(&out);
}

static void flipped_bit_is_detected(void **state)
{
    (void)state;
    struct buf out = {0};
    make_record(&out);
    for (size_t bit = 0; bit < 8 * out.len; bit++) {
        out.data[bit / 8] ^= (char)(1 << bit % 8);
        int rc = read_copy(out.data, out.len);
        assert_true(rc == -EBADMSG || rc == -ENODATA);
        out.data[bit / 8] ^= (char)(1 << bit % 8);
    }
    buf_close(&out);
}

/* Corrupts records and recomputes their checksums. Decoding and applying may fail, but must not crash or leave an
 * invalid tree. */
static void garbage_with_a_valid_checksum_is_handled_safely(void **state)
{
    (void)state;
    enum { RECORDS = 20000 };
    static struct model model;
    unsigned rejected = 0, applied = 0;
    struct rng rng = rng_start(__func__);
    struct tree *tree = tree_new(rng_next(&rng), 10, 20, 0755, 1000);
    struct tree *other = tree_new(rng_next(&rng), 10, 20, 0755, 1000);
    struct record_header header = {.epoch = 1};
    struct buf out = {0};
    model_init(&model, tree);
    for (unsigned i = 1; i <= RECORDS; i++) {
        out.len = 0;
        random_record(&model, tree, &rng, &header, &out);
        for (uint64_t flips = 1 + rng_below(&rng, 3); flips; flips--)
            out.data[FRAME_HEADER_BYTES + rng_below(&rng, out.len - FRAME_HEADER_BYTES)] ^=
                (char)(1 << rng_below(&rng, 8));
        frame_seal(out.data, out.len, FRAME_RECORD, 0);
        struct record record;
        struct effect effect;
        size_t at = 0;
        int rc = record_read(buf_bytes(&out), &record);
        while (rc == 0 && (rc = record_next(&record, &at, &effect)) > 0) {
            bool is_huge = effect.kind == EFFECT_COPY && effect.length > 1u << 20; /* valid, but too slow */
            rc = is_huge ? 0 : tree_apply(other, &effect);
            applied += rc == 0;
            rc = 0;
        }
        rejected += rc < 0;
    }
    tree_verify(other);
    assert_true(rejected > RECORDS / 100 && applied > RECORDS / 100);
    buf_close(&out);
    model_close(&model);
    tree_free(tree);
    tree_free(other);
}

static void sync_marker_is_valid_only_at_its_own_offset(void **state)
{
    (void)state;
    char marker[MARKER_BYTES];
    struct segment_frame frame;
    segment_marker_encode(0x1234567890, 4711, 99, marker);
    assert_int_equal(segment_frame_read(bytes_make(marker, sizeof marker), 4711, &frame), 0);
    assert_int_equal(frame.kind, FRAME_MARKER);
    assert_int_equal(frame.synced_index, 99);
    assert_int_equal(frame.salt, 0x1234567890);
    assert_int_equal(segment_frame_read(bytes_make(marker, sizeof marker), 4712, &frame), -EBADMSG);
    for (size_t len = 0; len < sizeof marker; len++)
        assert_int_equal(segment_frame_read(bytes_make(marker, len), 4711, &frame), -ENODATA);
}

static void truncated_or_corrupt_segment_header_is_rejected(void **state)
{
    (void)state;
    char bytes[SEGMENT_HEADER_BYTES];
    const struct segment_header header = {.epoch = 3, .first_index = 1000, .synced_index = 998, .salt = 0x1234567890};
    struct segment_header decoded;
    segment_header_encode(&header, bytes);
    assert_int_equal(segment_header_decode(bytes_make(bytes, sizeof bytes), &decoded), 0);
    assert_memory_equal(&decoded, &header, sizeof header);
    assert_int_equal(segment_header_decode(bytes_make(bytes, sizeof bytes - 1), &decoded), -ENODATA);
    for (size_t bit = 0; bit < 8 * sizeof bytes; bit++) {
        bytes[bit / 8] ^= (char)(1 << bit % 8);
        assert_int_equal(segment_header_decode(bytes_make(bytes, sizeof bytes), &decoded), -EBADMSG);
        bytes[bit / 8] ^= (char)(1 << bit % 8);
    }
}

static void newer_format_is_distinguished_from_corruption(void **state)
{
    (void)state;
    char bytes[SEGMENT_HEADER_BYTES];
    struct segment_header header = {.first_index = 1};
    segment_header_encode(&header, bytes);
    put_u32(bytes + 8, SEGMENT_VERSION + 1);
    put_u32(bytes + SEGMENT_HEADER_BYTES - 4, crc32c(0, bytes, SEGMENT_HEADER_BYTES - 4));
    assert_int_equal(segment_header_decode(bytes_make(bytes, sizeof bytes), &header), KV_VERSION);
}

static void only_canonical_segment_names_are_parsed(void **state)
{
    (void)state;
    static const char *const others[] = {"log-1.aof",
                                         "log-next.tmp",
                                         "log-00000000000000000001.aof~",
                                         "",
                                         "LOCK",
                                         "log-.aof",
                                         "log-00000000000000000001.rdb",
                                         "log--000000000000000001.aof",
                                         "log-99999999999999999999.aof"};
    char name[LOG_NAME_BYTES];
    uint64_t index = 0;
    segment_name(UINT64_MAX, name);
    assert_true(segment_index_of(name, &index) && index == UINT64_MAX);
    segment_name(1, name);
    assert_string_equal(name, "log-00000000000000000001.aof");
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++)
        assert_false(segment_index_of(others[i], &index));
}

/* A reader fetches more bytes after -ENODATA, and gives up after -EBADMSG. */
static void peek_distinguishes_an_incomplete_header_from_an_invalid_one(void **state)
{
    (void)state;
    struct buf out = {0};
    struct log_end position;
    size_t length, len = 0;
    make_record(&out);
    int rc;
    while ((rc = record_peek(bytes_make(out.data, len), &position, &length)) == -ENODATA)
        len++;
    assert_int_equal(rc, 0);
    assert_true(position.index == sample_header.index && length == out.len);

    const uint32_t too_short[] = {FRAME_HEADER_BYTES, (uint32_t)len - 1};
    for (size_t i = 0; i < sizeof too_short / sizeof *too_short; i++) {
        put_u32(out.data + 4, too_short[i]);
        assert_int_equal(record_peek(buf_bytes(&out), &position, &length), -EBADMSG);
    }
    buf_close(&out);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(replayed_records_give_an_equal_tree),
        cmocka_unit_test(header_effects_and_result_round_trip),
        cmocka_unit_test(truncated_record_is_rejected),
        cmocka_unit_test(flipped_bit_is_detected),
        cmocka_unit_test(garbage_with_a_valid_checksum_is_handled_safely),
        cmocka_unit_test(sync_marker_is_valid_only_at_its_own_offset),
        cmocka_unit_test(truncated_or_corrupt_segment_header_is_rejected),
        cmocka_unit_test(newer_format_is_distinguished_from_corruption),
        cmocka_unit_test(only_canonical_segment_names_are_parsed),
        cmocka_unit_test(peek_distinguishes_an_incomplete_header_from_an_invalid_one),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
