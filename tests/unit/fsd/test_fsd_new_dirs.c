#include "fsd/cache/new_dirs.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { ID = 7, CHANGED_MS = 1000, END_MS = CHANGED_MS + NEW_DIRS_WAIT_MS };

static void wait_counts_from_the_change(void **state)
{
    (void)state;
    struct new_dirs dirs = {0};
    new_dirs_add(&dirs, (struct new_dir){.id = ID, .changed_ms = CHANGED_MS}, END_MS - 1);
    assert_non_null(new_dirs_find(&dirs, ID, END_MS - 1));
    assert_null(new_dirs_find(&dirs, ID, END_MS));
    new_dirs_close(&dirs);
}

static void full_table_drops_its_oldest_record(void **state)
{
    (void)state;
    struct new_dirs dirs = {0};
    for (uint64_t id = 1; id <= NEW_DIRS_MAX + 1; id++)
        new_dirs_add(&dirs, (struct new_dir){.id = id, .changed_ms = CHANGED_MS}, CHANGED_MS);
    assert_null(new_dirs_find(&dirs, 1, CHANGED_MS));
    assert_non_null(new_dirs_find(&dirs, 2, CHANGED_MS));
    assert_non_null(new_dirs_find(&dirs, NEW_DIRS_MAX + 1, CHANGED_MS));
    new_dirs_close(&dirs);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(wait_counts_from_the_change),
        cmocka_unit_test(full_table_drops_its_oldest_record),
    };
    return cmocka_run_group_tests_name("fsd_new_dirs", tests, NULL, NULL);
}
