/* Tests the table of lookup counts against a naive model, and the release of held inodes. */
#include "fsd/cache/lookup_counts.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

enum { IDS = 500, STEPS = 200000 };

static void agrees_with_a_naive_model_under_random_operations(void **state)
{
    (void)state;
    struct lookup_counts inodes = {0};
    uint64_t lookups[IDS] = {0};
    unsigned holds[IDS] = {0};
    struct rng rng = rng_start("inodes");
    for (int step = 0; step < STEPS; step++) {
        /* The table alternately fills and empties. */
        size_t i = rng_below(&rng, IDS);
        uint64_t id = (uint64_t)i * 7919 + 2, count = 1 + rng_below(&rng, 3);
        bool filling = step % (STEPS / 4) < STEPS / 8;
        switch (rng_below(&rng, 4)) {
        case 0:
        case 1:
            if (filling) {
                assert_int_equal(lookup_counts_add(&inodes, id), 0);
                lookups[i]++;
            } else {
                assert_int_equal(lookup_counts_forget(&inodes, id, count), lookups[i] <= count ? holds[i] : 0);
                lookups[i] = lookups[i] > count ? lookups[i] - count : 0;
                holds[i] = lookups[i] ? holds[i] : 0;
            }
            break;
        case 2:
            assert_int_equal(lookup_counts_hold(&inodes, id), lookups[i] > 0);
            holds[i] += lookups[i] > 0;
            break;
        default:
            assert_int_equal(lookup_counts_get(&inodes, id), lookups[i]);
        }
    }
    size_t referenced = 0;
    for (size_t i = 0; i < IDS; i++)
        referenced += lookups[i] > 0;
    assert_int_equal(inodes.count, referenced);
    lookup_counts_close(&inodes);
}

/* Returns the longest run of occupied entries, which bounds the length of a probe. */
static size_t longest_run(const struct lookup_counts *inodes)
{
    size_t run = 0, longest = 0;
    for (size_t i = 0; i < 2 * inodes->capacity; i++) {
        run = inodes->entries[i % inodes->capacity].id ? run + 1 : 0;
        longest = run > longest ? run : longest;
    }
    return longest;
}

static void ids_of_any_pattern_spread_over_the_table(void **state)
{
    (void)state;
    for (int pattern = 0; pattern < 3; pattern++) {
        struct lookup_counts inodes = {0};
        for (uint64_t i = 1; i <= 8000; i++) {
            uint64_t slot = pattern == 0 ? i : pattern == 1 ? 7 : i % 100, sequence = pattern == 0 ? 1 : i;
            assert_int_equal(lookup_counts_add(&inodes, id_make((unsigned)slot, sequence)), 0);
        }
        assert_true(longest_run(&inodes) < 500);
        lookup_counts_close(&inodes);
    }
}

static void kernel_inode_numbers_map_back_to_their_ids(void **state)
{
    (void)state;
    struct rng rng = rng_start("inodes");
    assert_int_equal(ino_of_id(1), 1);
    for (int i = 0; i < 100000; i++) {
        uint64_t id = rng_next(&rng) >> rng_below(&rng, 50) | 1ull << 51 | 1;
        assert_int_equal(id_of_ino(ino_of_id(id)), id);
        assert_int_not_equal(ino_of_id(id), 1);
    }
}

static void held_inode_is_released_only_by_the_last_forget(void **state)
{
    (void)state;
    struct lookup_counts inodes = {0};
    assert_int_equal(lookup_counts_add(&inodes, 42), 0);
    assert_int_equal(lookup_counts_add(&inodes, 42), 0);
    assert_true(lookup_counts_hold(&inodes, 42));
    assert_true(lookup_counts_hold(&inodes, 42));
    assert_false(lookup_counts_forget(&inodes, 42, 1));
    assert_int_equal(lookup_counts_forget(&inodes, 42, 1), 2);
    assert_false(lookup_counts_forget(&inodes, 42, 1));
    lookup_counts_close(&inodes);
}

static void inode_without_lookups_cannot_be_held(void **state)
{
    (void)state;
    struct lookup_counts inodes = {0};
    assert_false(lookup_counts_hold(&inodes, 42));
    assert_false(lookup_counts_forget(&inodes, 1, 1));
    lookup_counts_close(&inodes);
}

static void table_shrinks_when_the_kernel_forgets(void **state)
{
    (void)state;
    struct lookup_counts inodes = {0};
    for (uint64_t id = 2; id < 100002; id++)
        assert_int_equal(lookup_counts_add(&inodes, id), 0);
    size_t full = inodes.capacity;
    for (uint64_t id = 2; id < 100000; id++)
        lookup_counts_forget(&inodes, id, 1);
    assert_in_range(inodes.capacity, 1, full / 100);
    assert_int_equal(lookup_counts_get(&inodes, 100000), 1);
    assert_int_equal(lookup_counts_get(&inodes, 100001), 1);
    lookup_counts_close(&inodes);
}

static void paged_minute_survives_a_resize_and_is_reset_by_forget(void **state)
{
    (void)state;
    struct lookup_counts inodes = {0};
    lookup_counts_set_paged(&inodes, 42, 7); /* ignored: the inode has no lookups */
    assert_int_equal(lookup_counts_paged(&inodes, 42), 0);
    assert_int_equal(lookup_counts_add(&inodes, 42), 0);
    lookup_counts_set_paged(&inodes, 42, 7);
    for (uint64_t id = 100; id < 10000; id++)
        assert_int_equal(lookup_counts_add(&inodes, id), 0);
    assert_int_equal(lookup_counts_paged(&inodes, 42), 7);
    assert_int_equal(lookup_counts_get(&inodes, 42), 1);
    lookup_counts_forget(&inodes, 42, 1);
    assert_int_equal(lookup_counts_add(&inodes, 42), 0);
    assert_int_equal(lookup_counts_paged(&inodes, 42), 0);
    lookup_counts_close(&inodes);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(agrees_with_a_naive_model_under_random_operations),
        cmocka_unit_test(ids_of_any_pattern_spread_over_the_table),
        cmocka_unit_test(kernel_inode_numbers_map_back_to_their_ids),
        cmocka_unit_test(held_inode_is_released_only_by_the_last_forget),
        cmocka_unit_test(inode_without_lookups_cannot_be_held),
        cmocka_unit_test(table_shrinks_when_the_kernel_forgets),
        cmocka_unit_test(paged_minute_survives_a_resize_and_is_reset_by_forget),
    };
    return cmocka_run_group_tests_name("fsd_lookup_counts", tests, NULL, NULL);
}
