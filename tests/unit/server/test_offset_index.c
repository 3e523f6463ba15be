/* Tests the index of record offsets in the log. */
#include "kvcore/persist/aof/offset_index.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static uint64_t find_index(const struct offset_index *offsets, uint64_t epoch, uint64_t index)
{
    return offset_index_find(offsets, (struct log_end){epoch, index}, (struct log_end){9, 5000}).record.index;
}

static void one_entry_is_kept_per_segment_and_step(void **state)
{
    (void)state;
    struct offset_index offsets = {0};
    assert_int_equal(find_index(&offsets, 1, 1), 0);
    offset_index_add(&offsets, (struct offset_entry){{1, 1}, {1, 48}});
    offset_index_add(&offsets, (struct offset_entry){{1, 2}, {1, 100}});
    offset_index_add(&offsets, (struct offset_entry){{1, 3}, {1, 48 + OFFSET_INDEX_STEP_BYTES}});
    offset_index_add(&offsets, (struct offset_entry){{2, 4}, {4, 48}});
    offset_index_add(&offsets, (struct offset_entry){{2, 6000}, {6000, 48}});
    assert_int_equal(find_index(&offsets, 1, 2), 1);
    assert_int_equal(find_index(&offsets, 1, 9), 3);    /* the replica has no record of epoch 2 */
    assert_int_equal(find_index(&offsets, 2, 7000), 4); /* the primary streams only up to index 5000 */
}

static void oldest_entries_are_overwritten(void **state)
{
    (void)state;
    struct offset_index offsets = {0};
    for (uint64_t i = 1; i <= 1000; i++)
        offset_index_add(&offsets, (struct offset_entry){{1, i}, {i, 48}});
    for (uint64_t i = 1; i <= 1000; i++)
        assert_int_equal(find_index(&offsets, 1, i), i > 1000 - OFFSET_INDEX_ENTRIES ? i : 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(one_entry_is_kept_per_segment_and_step),
        cmocka_unit_test(oldest_entries_are_overwritten),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
