/* Tests ropes against a flat array, with random changes, shared copies that must not change, and failing
 * allocations. */
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/containers/chunk.h"
#include "kvcore/containers/rope.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { FLAT_BYTES = 5 * CHUNK_BYTES, COPIES = 4, PAGE_BYTES = 4096 };

/* The reference model. Bytes beyond `size` are always zero. */
struct flat {
    uint64_t size;
    unsigned char bytes[FLAT_BYTES];
};

static void flat_write(struct flat *flat, uint64_t offset, struct bytes data)
{
    if (data.len == 0)
        return;
    memcpy(flat->bytes + offset, data.data, data.len);
    if (offset + data.len > flat->size)
        flat->size = offset + data.len;
}

static void flat_truncate(struct flat *flat, uint64_t size)
{
    memset(flat->bytes + size, 0, FLAT_BYTES - size);
    flat->size = size;
}

static void flat_punch(struct flat *flat, uint64_t offset, uint64_t length)
{
    for (uint64_t at = offset; at < flat->size && at - offset < length; at++)
        flat->bytes[at] = 0;
}

/* Reads only a few pieces per call, to exercise resuming a short read. */
static void rope_read(const struct rope *rope, uint64_t offset, uint64_t length, unsigned char *to)
{
    while (length > 0) {
        struct bytes pieces[3];
        uint64_t got;
        size_t count = rope_pieces(rope, offset, length, pieces, 3, &got);
        assert_true(count > 0 && got <= length);
        uint64_t sum = 0;
        for (size_t i = 0; i < count; i++) {
            assert_true(pieces[i].len > 0);
            memcpy(to + sum, pieces[i].data, pieces[i].len);
            sum += pieces[i].len;
        }
        assert_int_equal(sum, got);
        offset += got;
        length -= got;
        to += got;
    }
}

/* Checks that rope_stored_bytes equals the total capacity of the chunks. */
static void assert_stored(const struct rope *rope)
{
    const struct chunk *chunk;
    uint64_t stored = 0;
    if (!rope->chunked)
        stored = rope->block ? rope->block->capacity : 0;
    for (uint64_t number = 0; rope->chunked && (chunk = radix_next(&rope->chunks, number, &number)); number++)
        stored += chunk->capacity;
    assert_int_equal(rope_stored_bytes(rope), stored);
}

static void assert_rope_is(const struct rope *rope, const struct flat *flat)
{
    assert_stored(rope);
    static unsigned char read[FLAT_BYTES];
    assert_int_equal(rope->size, flat->size);
    assert_int_equal(rope->chunked, flat->size > CHUNK_BYTES);
    rope_read(rope, 0, rope->size, read);
    assert_true(memcmp(read, flat->bytes, flat->size) == 0);
}

static bool all_zero(const struct flat *flat, uint64_t from, uint64_t to)
{
    for (uint64_t at = from; at < to; at++)
        if (flat->bytes[at])
            return false;
    return true;
}

/* Copies a range between two flat values, or between non-overlapping ranges of one. */
static void flat_copy(struct flat *flat, uint64_t offset, const struct flat *source, uint64_t from, uint64_t length)
{
    memmove(flat->bytes + offset, source->bytes + from, length);
    if (length && offset + length > flat->size)
        flat->size = offset + length;
}

/* Checks that data and holes alternate and cover the value, and that holes read as zeros. */
static void assert_seek_covers(const struct rope *rope, const struct flat *flat)
{
    uint64_t at = 0, data, hole;
    while (at < flat->size) {
        if (rope_seek(rope, at, false, &data) < 0)
            data = flat->size;
        assert_true(data >= at && data <= flat->size && all_zero(flat, at, data));
        if (data == flat->size)
            break;
        assert_int_equal(rope_seek(rope, data, true, &hole), 0);
        assert_true(hole > data && hole <= flat->size);
        assert_true(hole == flat->size || hole % PAGE_BYTES == 0);
        for (at = hole; at < hole + 2 && at < flat->size; at++) {
            assert_int_equal(rope_seek(rope, at, true, &data), 0);
            assert_int_equal(data, at); /* data starts only at a chunk boundary, so this offset is still in the hole */
        }
        at = hole;
    }
    assert_int_equal(rope_seek(rope, flat->size, false, &data), -ENXIO);
    assert_int_equal(rope_seek(rope, flat->size, true, &hole), -ENXIO);
}

static struct bytes random_data(struct rng *rng, size_t len)
{
    static uint64_t bytes[FLAT_BYTES / sizeof(uint64_t) + 1];
    for (size_t i = 0; i <= len / sizeof(uint64_t); i++)
        bytes[i] = rng_next(rng) | 0x0101010101010101; /* no zero bytes, so that a lost byte is detected */
    return bytes_make(bytes, len);
}

/* Returns an offset in [0, FLAT_BYTES], often near a chunk boundary. */
static uint64_t random_offset(struct rng *rng)
{
    if (rng_below(rng, 2))
        return rng_below(rng, FLAT_BYTES + 1);
    uint64_t at = rng_below(rng, FLAT_BYTES / CHUNK_BYTES + 1) * CHUNK_BYTES + rng_below(rng, 9);
    return at < 4 ? 0 : at - 4 > FLAT_BYTES ? FLAT_BYTES : at - 4;
}

static uint64_t random_length(struct rng *rng, uint64_t offset)
{
    static const uint64_t limits[] = {16, 4096, CHUNK_BYTES, FLAT_BYTES};
    uint64_t length = rng_below(rng, limits[rng_below(rng, 4)] + 1);
    return length > FLAT_BYTES - offset ? FLAT_BYTES - offset : length;
}

enum change_kind { WRITE, PUNCH, TRUNCATE };

struct change {
    enum change_kind kind;
    uint64_t offset; /* for a truncate, the new size */
    uint64_t length;
};

static struct change random_change(struct rng *rng)
{
    static const enum change_kind kinds[] = {WRITE, WRITE, WRITE, PUNCH, PUNCH, TRUNCATE};
    uint64_t offset = random_offset(rng);
    return (struct change){kinds[rng_below(rng, 6)], offset, random_length(rng, offset)};
}

/* Applies the change to the rope and, if that succeeds, to the model. */
static int change_both(const struct change *change, struct rng *rng, struct mem *mem, struct rope *rope,
                       struct flat *flat)
{
    struct bytes data = random_data(rng, change->kind == WRITE ? change->length : 0);
    int rc;
    switch (change->kind) {
    case WRITE:
        rc = rope_write(rope, mem, change->offset, data);
        if (rc == 0)
            flat_write(flat, change->offset, data);
        return rc;
    case PUNCH:
        rc = rope_punch(rope, mem, change->offset, change->length);
        if (rc == 0)
            flat_punch(flat, change->offset, change->length);
        return rc;
    default:
        rc = rope_truncate(rope, mem, change->offset);
        if (rc == 0)
            flat_truncate(flat, change->offset);
        return rc;
    }
}

static void equals_a_flat_array_under_random_changes(void **state)
{
    (void)state;
    static struct flat flat;
    struct rng rng = rng_start(__func__);
    struct mem mem = {0};
    struct rope rope = {0};
    for (int i = 0; i < 4000; i++) {
        struct change change = random_change(&rng);
        assert_int_equal(change_both(&change, &rng, &mem, &rope, &flat), 0);
        assert_rope_is(&rope, &flat);
        if (i % 16 == 0)
            assert_seek_covers(&rope, &flat);
    }
    rope_close(&rope, &mem);
    assert_int_equal(mem.used, 0);
}

static void shared_copies_do_not_see_each_others_changes(void **state)
{
    (void)state;
    static struct flat flats[COPIES];
    struct rng rng = rng_start(__func__);
    struct mem mem = {0};
    struct rope ropes[COPIES] = {0};
    for (int i = 0; i < 2000; i++) {
        size_t from = rng_below(&rng, COPIES), to = rng_below(&rng, COPIES);
        struct change change = random_change(&rng);
        if (rng_below(&rng, 4)) {
            assert_int_equal(change_both(&change, &rng, &mem, &ropes[from], &flats[from]), 0);
        } else if (from != to) {
            rope_close(&ropes[to], &mem);
            assert_int_equal(rope_share_part(&ropes[from], &mem, 0, ropes[from].size, &ropes[to]), 0);
            flats[to] = flats[from];
        }
        for (size_t copy = 0; copy < COPIES; copy++)
            assert_rope_is(&ropes[copy], &flats[copy]);
    }
    for (size_t copy = 0; copy < COPIES; copy++)
        rope_close(&ropes[copy], &mem);
    assert_int_equal(mem.used, 0);
}

/* Copies a random range between two ropes, or within one through a shared part. On success, repeats the copy in the
 * models. */
static int copy_both(struct rng *rng, struct mem *mem, struct rope *ropes, struct flat *flats)
{
    size_t from = rng_below(rng, COPIES), to = rng_below(rng, COPIES);
    uint64_t source = random_offset(rng), offset = random_offset(rng);
    if (rng_below(rng, 2)) /* same chunk alignment */
        offset = offset / CHUNK_BYTES * CHUNK_BYTES + source % CHUNK_BYTES;
    if (source > flats[from].size || offset > FLAT_BYTES)
        return 0;
    uint64_t length = random_length(rng, offset), left = flats[from].size - source;
    length = length < left ? length : left;
    if (from == to && source < offset + length && offset < source + length)
        return 0;
    struct rope part = {0};
    int rc = from == to ? rope_share_part(&ropes[from], mem, source, length, &part) : 0;
    if (rc == 0)
        rc = rope_copy(&ropes[to], mem, offset, from == to ? &part : &ropes[from], source, length);
    rope_close(&part, mem);
    if (rc == 0)
        flat_copy(&flats[to], offset, &flats[from], source, length);
    return rc;
}

static void ranges_are_copied_from_rope_to_rope_and_within_one(void **state)
{
    (void)state;
    static struct flat flats[COPIES];
    struct rng rng = rng_start(__func__);
    struct mem mem = {0};
    struct rope ropes[COPIES] = {0};
    unsigned failed = 0;
    for (int i = 0; i < 4000; i++) {
        size_t which = rng_below(&rng, COPIES);
        struct change change = random_change(&rng);
        mem.fail_after = (int64_t)rng_below(&rng, 12);
        int rc = rng_below(&rng, 3) ? copy_both(&rng, &mem, ropes, flats)
                                    : change_both(&change, &rng, &mem, &ropes[which], &flats[which]);
        mem.fail_after = 0;
        assert_true(rc == 0 || rc == -ENOMEM);
        failed += rc < 0;
        for (size_t rope = 0; rope < COPIES; rope++)
            assert_rope_is(&ropes[rope], &flats[rope]);
        assert_seek_covers(&ropes[which], &flats[which]);
    }
    assert_true(failed > 100);
    for (size_t rope = 0; rope < COPIES; rope++)
        rope_close(&ropes[rope], &mem);
    assert_int_equal(mem.used, 0);
}

static void random_failing_allocations_leave_the_value_unchanged(void **state)
{
    (void)state;
    static struct flat flats[2];
    struct rng rng = rng_start(__func__);
    struct mem mem = {0};
    struct rope ropes[2] = {0};
    int failed = 0;
    for (int i = 0; i < 3000; i++) {
        size_t which = rng_below(&rng, 2), other = 1 - which;
        struct change change = random_change(&rng);
        int rc;
        mem.fail_after = (int64_t)rng_below(&rng, 12);
        if (rng_below(&rng, 4)) {
            rc = change_both(&change, &rng, &mem, &ropes[which], &flats[which]);
        } else {
            rope_close(&ropes[which], &mem);
            flat_truncate(&flats[which], 0);
            rc = rope_share_part(&ropes[other], &mem, 0, ropes[other].size, &ropes[which]);
            if (rc == 0)
                flats[which] = flats[other];
        }
        mem.fail_after = 0;
        assert_true(rc == 0 || rc == -ENOMEM);
        failed += rc < 0;
        assert_rope_is(&ropes[0], &flats[0]);
        assert_rope_is(&ropes[1], &flats[1]);
        assert_seek_covers(&ropes[which], &flats[which]);
    }
    assert_true(failed > 100);
    rope_close(&ropes[0], &mem);
    rope_close(&ropes[1], &mem);
    assert_int_equal(mem.used, 0);
}

/* The starting value for the tests below, optionally shared and with a hole. */
struct initial_value {
    uint64_t size;
    uint64_t punched_from, punched_to;
    bool shared;
};

static void make_initial_value(const struct initial_value *initial, struct rng *rng, struct mem *mem, struct rope *rope,
                               struct rope *copy, struct flat *flat)
{
    struct bytes data = random_data(rng, initial->size);
    flat_truncate(flat, 0);
    flat_write(flat, 0, data);
    flat_punch(flat, initial->punched_from, initial->punched_to - initial->punched_from);
    assert_int_equal(rope_write(rope, mem, 0, data), 0);
    assert_int_equal(rope_punch(rope, mem, initial->punched_from, initial->punched_to - initial->punched_from), 0);
    if (initial->shared)
        assert_int_equal(rope_share_part(rope, mem, 0, rope->size, copy), 0);
}

static uint64_t first_hole(const struct rope *rope)
{
    uint64_t hole = UINT64_MAX; /* unchanged if the value is empty */
    rope_seek(rope, 0, true, &hole);
    return hole;
}

/* Makes the `nth` allocation fail. Returns whether the change still succeeds, because it allocates less often or
 * tolerates the failure. */
static bool survives(const struct initial_value *initial, const struct change *change, int nth, struct rng *rng)
{
    static struct flat flat, flat_copy;
    struct mem mem = {0};
    struct rope rope = {0}, copy = {0};
    make_initial_value(initial, rng, &mem, &rope, &copy, &flat);
    flat_copy = flat;
    uint64_t hole = first_hole(&rope);

    mem.fail_after = nth;
    int rc = change_both(change, rng, &mem, &rope, &flat);
    mem.fail_after = 0;
    assert_true(rc == 0 || rc == -ENOMEM);
    assert_rope_is(&rope, &flat);
    assert_seek_covers(&rope, &flat);
    if (rc < 0)
        assert_int_equal(first_hole(&rope), hole);
    if (initial->shared)
        assert_rope_is(&copy, &flat_copy);
    rope_close(&rope, &mem);
    rope_close(&copy, &mem);
    assert_int_equal(mem.used, 0);
    return rc == 0;
}

static void every_failing_allocation_leaves_the_value_unchanged(void **state)
{
    (void)state;
    static const struct initial_value initial_values[] = {
        {.size = 0},
        {.size = 300, .shared = true},
        {.size = 60000},
        {.size = 3 * CHUNK_BYTES, .punched_from = CHUNK_BYTES, .punched_to = 2 * CHUNK_BYTES},
        {.size = 4 * CHUNK_BYTES + 9, .punched_from = CHUNK_BYTES, .punched_to = 2 * CHUNK_BYTES, .shared = true},
    };
    static const struct change changes[] = {
        {WRITE, 0, FLAT_BYTES},
        {WRITE, 1000, 2 * CHUNK_BYTES},
        {PUNCH, 100, 2 * CHUNK_BYTES},
        {TRUNCATE, FLAT_BYTES, 0},
        {TRUNCATE, 700, 0},
    };
    struct rng rng = rng_start(__func__);
    int most = 0;
    for (size_t b = 0; b < sizeof initial_values / sizeof initial_values[0]; b++) {
        for (size_t c = 0; c < sizeof changes / sizeof changes[0]; c++) {
            int nth = 1;
            while (!survives(&initial_values[b], &changes[c], nth, &rng))
                nth++;
            most = nth > most ? nth : most;
        }
    }
    assert_true(most > 2 * FLAT_BYTES / CHUNK_BYTES);
}

static void failed_share_leaves_no_copy(void **state)
{
    (void)state;
    static struct flat flat;
    struct rng rng = rng_start(__func__);
    struct mem mem = {0};
    struct rope rope = {0}, copy = {0};
    static const struct initial_value initial = {.size = FLAT_BYTES};
    make_initial_value(&initial, &rng, &mem, &rope, &copy, &flat);
    size_t used = mem.used;
    int nth = 0, rc;
    do {
        mem.fail_after = ++nth;
        rc = rope_share_part(&rope, &mem, 0, rope.size, &copy);
        if (rc < 0) {
            assert_int_equal(rc, -ENOMEM);
            assert_int_equal(mem.used, used);
            assert_int_equal(copy.size, 0);
        }
    } while (rc < 0);
    mem.fail_after = 0;
    assert_true(nth > 1);
    rope_close(&rope, &mem);
    assert_rope_is(&copy, &flat);
    rope_close(&copy, &mem);
    assert_int_equal(mem.used, 0);
}

static void truncated_bytes_never_reappear(void **state)
{
    (void)state;
    static const uint64_t sizes[] = {5000, CHUNK_BYTES, 3 * CHUNK_BYTES + 77};
    static struct flat flat;
    struct rng rng = rng_start(__func__);
    struct mem mem = {0};
    for (size_t i = 0; i < 3; i++) {
        struct rope rope = {0}, copy = {0};
        struct initial_value initial = {.size = sizes[i]};
        make_initial_value(&initial, &rng, &mem, &rope, &copy, &flat);
        uint64_t cut = sizes[i] - 1000; /* small enough that the chunk is not reallocated */
        assert_int_equal(rope_truncate(&rope, &mem, cut), 0);
        flat_truncate(&flat, cut);
        assert_int_equal(rope_truncate(&rope, &mem, sizes[i]), 0);
        flat_truncate(&flat, sizes[i]);
        assert_rope_is(&rope, &flat);

        assert_int_equal(rope_truncate(&rope, &mem, cut), 0);
        assert_int_equal(rope_write(&rope, &mem, sizes[i] - 1, bytes_of("x")), 0);
        flat_write(&flat, sizes[i] - 1, bytes_of("x"));
        assert_rope_is(&rope, &flat);
        rope_close(&rope, &mem);
    }
    assert_int_equal(mem.used, 0);
}

static void a_write_into_a_hole_gives_zeros_around_it(void **state)
{
    (void)state;
    static struct flat flat;
    struct rng rng = rng_start(__func__);
    struct mem mem = {0};
    struct rope rope = {0};
    flat_truncate(&flat, 4 * CHUNK_BYTES);
    assert_int_equal(rope_truncate(&rope, &mem, 4 * CHUNK_BYTES), 0);
    assert_int_equal(mem.used, 0);
    struct bytes data = random_data(&rng, 4096);
    assert_int_equal(rope_write(&rope, &mem, 2 * CHUNK_BYTES + 8192, data), 0);
    flat_write(&flat, 2 * CHUNK_BYTES + 8192, data);
    assert_rope_is(&rope, &flat);

    uint64_t at;
    assert_int_equal(rope_seek(&rope, 5, false, &at), 0);
    assert_int_equal(at, 2 * CHUNK_BYTES);
    assert_int_equal(rope_seek(&rope, at + 5, false, &at), 0);
    assert_int_equal(at, 2 * CHUNK_BYTES + 5);
    assert_int_equal(rope_seek(&rope, at, true, &at), 0);
    assert_int_equal(at, 2 * CHUNK_BYTES + 8192 + 4096);
    assert_int_equal(rope_seek(&rope, at, false, &at), -ENXIO);
    assert_int_equal(rope_stored_bytes(&rope), 8192 + 4096);
    rope_close(&rope, &mem);
    assert_int_equal(mem.used, 0);
}

static void seek_finds_the_hole_between_data(void **state)
{
    (void)state;
    static struct flat flat;
    struct rng rng = rng_start(__func__);
    struct mem mem = {0};
    struct rope rope = {0}, copy = {0};
    static const struct initial_value initial = {4 * CHUNK_BYTES - 7, CHUNK_BYTES - 5, 2 * CHUNK_BYTES + 5, false};
    make_initial_value(&initial, &rng, &mem, &rope, &copy, &flat);
    uint64_t at;
    assert_int_equal(rope_seek(&rope, 1, true, &at), 0);
    assert_int_equal(at, CHUNK_BYTES); /* the last page has data before its five zeros */
    assert_int_equal(rope_seek(&rope, CHUNK_BYTES + 1, true, &at), 0);
    assert_int_equal(at, CHUNK_BYTES + 1);
    assert_int_equal(rope_seek(&rope, at, false, &at), 0);
    assert_int_equal(at, 2 * CHUNK_BYTES);
    assert_int_equal(rope_seek(&rope, at, true, &at), 0);
    assert_int_equal(at, 4 * CHUNK_BYTES - 7); /* the end of the value counts as a hole */
    rope_close(&rope, &mem);
    assert_int_equal(mem.used, 0);
}

static void empty_write_does_not_extend_the_value(void **state)
{
    (void)state;
    struct mem mem = {0};
    struct rope rope = {0};
    assert_int_equal(rope_write(&rope, &mem, 1000, (struct bytes){0}), 0);
    assert_int_equal(rope.size, 0);
    assert_int_equal(mem.used, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(equals_a_flat_array_under_random_changes),
        cmocka_unit_test(shared_copies_do_not_see_each_others_changes),
        cmocka_unit_test(ranges_are_copied_from_rope_to_rope_and_within_one),
        cmocka_unit_test(random_failing_allocations_leave_the_value_unchanged),
        cmocka_unit_test(every_failing_allocation_leaves_the_value_unchanged),
        cmocka_unit_test(failed_share_leaves_no_copy),
        cmocka_unit_test(truncated_bytes_never_reappear),
        cmocka_unit_test(a_write_into_a_hole_gives_zeros_around_it),
        cmocka_unit_test(seek_finds_the_hole_between_data),
        cmocka_unit_test(empty_write_does_not_extend_the_value),
    };
    return cmocka_run_group_tests_name("rope", tests, NULL, NULL);
}
