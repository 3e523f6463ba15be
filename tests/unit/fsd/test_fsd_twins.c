/* Tests what the mount knows of the kernel's pages, and how it merges their write-back with the store's contents. */
#include "fsd/cache/twins.h"
#include "kvcore/rpc/range_hash.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include <cmocka.h>

enum { BLOCK = HASH_BLOCK_BYTES, GROUP = 16 * BLOCK, BYTES = 3 * BLOCK, SECTOR = TWINS_SECTOR_BYTES, ID = 7 };

static struct twins twins;
static char page[BYTES], stored[BYTES], merged[BYTES];
static struct dirty_pages pages;
static struct stored_pages store;

static void record(uint64_t offset, const char *data, size_t length)
{
    twins_record(&twins, ID, offset, length, &(struct bytes){data, length}, 1);
}

static int begin(void **)
{
    twins_init(&twins);
    twins_add_file(&twins, ID);
    for (size_t i = 0; i < BYTES; i++)
        page[i] = stored[i] = (char)('a' + i % 23);
    pages = (struct dirty_pages){ID, 0, bytes_make(page, BYTES)};
    store = (struct stored_pages){.data = bytes_make(stored, BYTES)};
    record(0, page, BYTES);
    return 0;
}

static int end(void **)
{
    twins_close(&twins);
    return 0;
}

static bool merge(void) { return twins_merge(&twins, &pages, &store, merged); }

static uint64_t hash_of_stored(size_t first_block, size_t count)
{
    uint64_t hash = 0;
    for (size_t i = first_block; i < first_block + count; i++)
        hash = range_hash_add(hash, range_hash_of_block(stored + i * BLOCK));
    return hash;
}

static void expect_span(size_t start, size_t end, uint64_t hash)
{
    struct changed_span span;
    assert_true(twins_find_changes(&twins, &pages, &span));
    assert_int_equal(span.start, start);
    assert_int_equal(span.end, end);
    assert_int_equal(span.hash, hash);
}

/* Displaces the copies of the first group. */
static void exceed_the_bound(void)
{
    twins.copy_bytes_max = GROUP;
    record(GROUP, stored, BLOCK);
    assert_int_equal(twins.copy_bytes, GROUP);
}

static void only_the_changed_span_is_sent(void **)
{
    expect_span(0, 0, 0);
    page[BLOCK + 5] = '!';
    expect_span(BLOCK, BLOCK + SECTOR, hash_of_stored(1, 1));
    page[SECTOR + 9] = page[2 * BLOCK] = '!';
    page[BLOCK + 5] = stored[BLOCK + 5];
    expect_span(SECTOR, 2 * BLOCK + SECTOR, hash_of_stored(0, 3));
}

static void changes_of_different_bytes_are_merged(void **)
{
    page[10] = 'A';
    stored[11] = 'B';
    assert_true(merge());
    stored[10] = 'A';
    assert_memory_equal(merged, stored, BYTES);
}

static void a_byte_that_both_have_changed_is_a_conflict_even_with_one_value(void **)
{
    page[10] = 'A';
    stored[10] = 'B';
    assert_false(merge());
    stored[10] = 'A';
    assert_false(merge());
}

static void a_store_wins_over_a_concurrent_direct_write_of_the_same_host(void **)
{
    page[10] = 'A';
    stored[10] = stored[11] = 'B';
    store.has_only_own_writes = true;
    assert_true(merge());
    assert_memory_equal(merged + 10, "AB", 2);
}

static void a_change_beyond_a_truncation_is_a_conflict(void **)
{
    store.data.len = 100;
    store.has_only_own_writes = true;
    page[99] = 'A';
    assert_true(merge());
    page[100] = 'A';
    assert_false(merge());
}

static void beyond_the_bound_any_change_of_the_block_is_a_conflict(void **)
{
    exceed_the_bound();
    page[10] = 'A';
    expect_span(0, BYTES, hash_of_stored(0, 3));
    assert_true(merge());
    assert_memory_equal(merged, page, BYTES);

    stored[11] = 'B';
    assert_false(merge());
    store.has_only_own_writes = true;
    assert_false(merge());
}

static void null_bytes_are_merged_beyond_the_bound(void **)
{
    memset(page, 0, BYTES);
    memset(stored, 0, BYTES);
    twins_record(&twins, ID, 0, BYTES, nullptr, 0);
    exceed_the_bound();
    page[10] = 'A';
    stored[11] = 'B';
    assert_true(merge());
    assert_memory_equal(merged + 9, "\0AB", 4);
}

static void an_append_to_the_last_block_is_no_conflict_beyond_the_bound(void **)
{
    twins_record(&twins, ID, 0, BLOCK, &(struct bytes){page, 100}, 1);
    exceed_the_bound();
    pages.data.len = 100;
    page[10] = 'A';
    assert_true(merge());
}

static void an_unknown_block_is_written_only_if_no_other_client_has_changed_the_file(void **)
{
    exceed_the_bound();
    record(BLOCK + 1, "x", 1);
    page[BLOCK + 1] = stored[BLOCK + 1] = 'x';
    page[BLOCK + 2] = 'A';
    assert_false(twins_find_changes(&twins, &pages, &(struct changed_span){0}));
    assert_false(merge());

    store.has_only_own_writes = true;
    assert_true(merge());
    assert_memory_equal(merged, page, BYTES);
}

static void a_foreign_write_counts_even_after_a_drop_of_the_pages(void **)
{
    page[10] = 'A';
    stored[10] = 'B';
    store.has_only_own_writes = true;
    twins_record_foreign_write(&twins, ID);
    assert_false(merge());
}

static void a_last_block_without_a_copy_stays_known_after_its_write_back(void **)
{
    exceed_the_bound();
    pages.data.len = store.data.len = 100;
    page[10] = stored[10] = 'A';
    twins_record_write_back(&twins, &pages);
    page[11] = 'A';
    assert_true(merge());
    stored[12] = 'B';
    assert_false(merge());
}

static void blocks_beyond_the_limit_of_hashes_are_unknown(void **)
{
    twins.group_count_max = 1;
    record(GROUP, page, BYTES);
    assert_int_equal(twins.group_count, 1);
    pages.offset = GROUP;
    assert_false(merge());
}

static bool read_stored(void *, uint64_t, uint64_t offset, char *ret_block)
{
    return offset < BYTES && memcpy(ret_block, stored + offset, BLOCK);
}

static void a_deferred_copy_is_recovered_only_from_the_same_bytes(void **)
{
    twins_remove_file(&twins, ID);
    twins_add_file(&twins, ID);
    twins_defer_copies(&twins, ID);
    twins_record(&twins, ID, 0, TWINS_EAGER_BYTES + GROUP, &pages.data, 1);
    assert_int_equal(twins.copy_bytes, 0);

    stored[2 * BLOCK] = 'B';
    twins_recover_file(&twins, ID, BYTES, (struct twins_source){.read = read_stored});
    page[10] = 'A';
    stored[11] = 'B';
    assert_false(merge());
    pages.data.len = 2 * BLOCK;
    assert_true(merge());
    assert_memory_equal(merged + 10, "AB", 2);
}

static void a_repeat_accepts_its_first_attempt_but_not_a_later_write(void **)
{
    exceed_the_bound();
    page[10] = stored[10] = 'A';
    assert_false(merge());
    store.may_have_write_back = true;
    assert_true(merge());
    stored[11] = 'B';
    assert_false(merge());
}

static void a_store_of_the_value_from_before_a_hole_is_a_change(void **)
{
    twins_record_hole(&twins, ID, 100, 2 * BLOCK + 7);
    memset(stored + 100, 0, BLOCK - 100);
    memcpy(page, stored, BLOCK);
    page[200] = (char)('a' + 200 % 23);
    pages.data.len = BLOCK;
    expect_span(0, SECTOR, hash_of_stored(0, 1));
}

/* The model is an array. Records have any alignment, and arrive in any pieces. */
static void twins_follow_random_records(void **)
{
    enum { FILE_BYTES = 3 * GROUP };
    static char model[FILE_BYTES], data[FILE_BYTES];
    struct rng rng = rng_start(__func__);
    twins_record(&twins, ID, 0, FILE_BYTES, nullptr, 0);
    for (int round = 0; round < 300; round++) {
        size_t offset = rng_below(&rng, FILE_BYTES), size = rng_below(&rng, FILE_BYTES - offset + 1), used = 0;
        struct bytes pieces[4];
        memset(data, 0, size);
        for (size_t i = 0; i < 4; used += pieces[i++].len) {
            pieces[i] = bytes_make(data + used, rng_below(&rng, 3) ? rng_below(&rng, size - used + 1) : 0);
            memset(data + used, (int)rng_below(&rng, 256), pieces[i].len);
        }
        twins_record(&twins, ID, offset, size, pieces, 4);
        memcpy(model + offset, data, size);

        pages.data = bytes_make(model, FILE_BYTES);
        expect_span(0, 0, 0);
    }
}

static void a_removed_file_records_nothing(void **)
{
    twins_remove_file(&twins, ID);
    record(0, page, BYTES);
    assert_false(twins_find_changes(&twins, &pages, &(struct changed_span){0}));
    assert_int_equal(twins.copy_bytes + twins.group_count, 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(only_the_changed_span_is_sent),
        TEST(changes_of_different_bytes_are_merged),
        TEST(a_byte_that_both_have_changed_is_a_conflict_even_with_one_value),
        TEST(a_store_wins_over_a_concurrent_direct_write_of_the_same_host),
        TEST(a_change_beyond_a_truncation_is_a_conflict),
        TEST(beyond_the_bound_any_change_of_the_block_is_a_conflict),
        TEST(null_bytes_are_merged_beyond_the_bound),
        TEST(an_append_to_the_last_block_is_no_conflict_beyond_the_bound),
        TEST(an_unknown_block_is_written_only_if_no_other_client_has_changed_the_file),
        TEST(a_foreign_write_counts_even_after_a_drop_of_the_pages),
        TEST(a_last_block_without_a_copy_stays_known_after_its_write_back),
        TEST(blocks_beyond_the_limit_of_hashes_are_unknown),
        TEST(a_deferred_copy_is_recovered_only_from_the_same_bytes),
        TEST(a_repeat_accepts_its_first_attempt_but_not_a_later_write),
        TEST(a_store_of_the_value_from_before_a_hole_is_a_change),
        TEST(twins_follow_random_records),
        TEST(a_removed_file_records_nothing),
    };
    return cmocka_run_group_tests_name("fsd_twins", tests, nullptr, nullptr);
}
