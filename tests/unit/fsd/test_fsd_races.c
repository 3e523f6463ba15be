/* Tests the tables with which a mount detects races between its kernel and other clients. */
#include "fsd/cache/pending_names.h"
#include "fsd/cache/recent_resizes.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { ID = 5, THREAD = 7, OTHER_THREAD = 8 };

static void call_on_a_pending_name_is_rejected_only_once(void **state)
{
    (void)state;
    struct pending_names pending = {0};
    const struct kv_ref name = kv_ref_name(ID, bytes_of("a"));
    assert_false(pending_names_reject(&pending, &name, THREAD, 1));
    pending_names_add(&pending, name.id, name.name);
    assert_true(pending_names_reject(&pending, &name, THREAD, 1));
    assert_true(pending_names_reject(&pending, &name, OTHER_THREAD, 1));
    assert_false(pending_names_reject(&pending, &name, THREAD, 2));
    assert_true(pending_names_reject(&pending, &name, THREAD, 3));
    assert_true(pending_names_awaits_retry(&pending, 3));
    assert_false(pending_names_awaits_retry(&pending, 3 + PENDING_NAMES_HANDOVER_MS));
    pending_names_clear(&pending);
}

static void newest_own_directories_are_kept_once(void **state)
{
    (void)state;
    struct pending_names pending = {0};
    for (uint64_t dir = 1; dir <= 100; dir++)
        pending_names_add_own(&pending, dir);
    pending_names_add_own(&pending, 99);
    assert_int_equal(pending_names_take_own(&pending), 99);
    assert_int_equal(pending_names_take_own(&pending), 100);
    assert_int_equal(pending_names_take_own(&pending), 98);
}

static void only_a_concurrent_write_of_null_bytes_counts_as_zeroed(void **state)
{
    (void)state;
    struct recent_resizes resizes = {0};
    const struct bytes data = bytes_make("ab\0\0", 4);
    recent_resizes_add(&resizes, ID, 10, 4096);
    assert_true(recent_resizes_has_zeroed(&resizes, ID, THREAD, 8, data));
    assert_false(recent_resizes_has_zeroed(&resizes, ID, THREAD, 9, data));
    assert_false(recent_resizes_has_zeroed(&resizes, ID, THREAD, 6, data));
    recent_resizes_on_write_start(&resizes, ID, THREAD);
    assert_false(recent_resizes_has_zeroed(&resizes, ID, THREAD, 8, data));
    assert_true(recent_resizes_has_zeroed(&resizes, ID, OTHER_THREAD, 8, data));
    recent_resizes_cancel(&resizes, ID, 10);
    assert_false(recent_resizes_has_zeroed(&resizes, ID, OTHER_THREAD, 8, data));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(call_on_a_pending_name_is_rejected_only_once),
        cmocka_unit_test(newest_own_directories_are_kept_once),
        cmocka_unit_test(only_a_concurrent_write_of_null_bytes_counts_as_zeroed),
    };
    return cmocka_run_group_tests_name("fsd_races", tests, NULL, NULL);
}
