#include "fsd/cache/name_backoff.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { DIR = 7, OTHER_DIR = 8, NAME = 100, OTHER_NAME = 101, NOW_MS = 5000 };

static void recalled_name_backs_off_alone(void **state)
{
    (void)state;
    struct name_backoff backoff = {0};
    name_backoff_on_recall(&backoff, DIR, NAME, false, NOW_MS);
    assert_true(name_backoff_has(&backoff, DIR, NAME, NOW_MS + NAME_BACKOFF_MS - 1));
    assert_false(name_backoff_has(&backoff, DIR, NAME, NOW_MS + NAME_BACKOFF_MS));
    assert_false(name_backoff_has(&backoff, DIR, OTHER_NAME, NOW_MS));
    assert_false(name_backoff_has(&backoff, DIR, NAME + NAME_BACKOFF_NAMES, NOW_MS));
}

static void recall_beside_a_local_change_covers_the_directory(void **state)
{
    (void)state;
    struct name_backoff backoff = {0};
    name_backoff_on_recall(&backoff, DIR, NAME, true, NOW_MS);
    assert_true(name_backoff_has(&backoff, DIR, OTHER_NAME, NOW_MS));
    assert_false(name_backoff_has(&backoff, OTHER_DIR, OTHER_NAME, NOW_MS));
}

static void wait_for_a_timeout_covers_all_names_briefly(void **state)
{
    (void)state;
    struct name_backoff backoff = {0};
    name_backoff_on_wait(&backoff, NOW_MS);
    assert_true(name_backoff_has(&backoff, DIR, NAME, NOW_MS + NAME_BACKOFF_ALL_MS - 1));
    assert_false(name_backoff_has(&backoff, DIR, NAME, NOW_MS + NAME_BACKOFF_ALL_MS));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(recalled_name_backs_off_alone),
        cmocka_unit_test(recall_beside_a_local_change_covers_the_directory),
        cmocka_unit_test(wait_for_a_timeout_covers_all_names_briefly),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
