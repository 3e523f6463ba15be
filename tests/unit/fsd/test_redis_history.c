/* Tests which file a new one replaces on a mount of Redis, and the time to live that the new one gets. */
#include "fsd/redis/history.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { KEY = 1, OTHER_KEY, EDITOR = 100, OTHER_PROCESS, HIDDEN = 0 };

static struct redis_history history;

static int tear_down(void **state)
{
    (void)state;
    redis_history_close(&history);
    memset(&history, 0, sizeof history);
    return 0;
}

static void add(enum redis_event_kind kind, struct redis_event event) { redis_history_add(&history, kind, &event); }

static bool replaces(pid_t process, uint64_t now_ms)
{
    return redis_history_find_replaced(&history, KEY, process, now_ms) != NULL;
}

static void unlink_counts_briefly_and_for_its_own_process(void **state)
{
    (void)state;
    add(REDIS_EVENT_REMOVAL, (struct redis_event){.digest = KEY, .process = EDITOR});
    assert_true(replaces(EDITOR, REDIS_HISTORY_REPLACE_MS));
    assert_false(replaces(EDITOR, REDIS_HISTORY_REPLACE_MS + 1));
    assert_false(replaces(OTHER_PROCESS, 0));
    add(REDIS_EVENT_REMOVAL, (struct redis_event){.digest = KEY, .process = EDITOR, .is_backup = true});
    assert_true(replaces(OTHER_PROCESS, 0));
}

static void read_counts_until_the_name_is_removed(void **state)
{
    (void)state;
    add(REDIS_EVENT_READ, (struct redis_event){.digest = KEY, .process = EDITOR});
    add(REDIS_EVENT_READ, (struct redis_event){.digest = KEY, .process = HIDDEN});
    assert_true(replaces(EDITOR, REDIS_HISTORY_EDIT_MS));
    assert_false(replaces(HIDDEN, REDIS_HISTORY_REPLACE_MS + 1));
    assert_false(replaces(OTHER_PROCESS, 0));
    add(REDIS_EVENT_REMOVAL, (struct redis_event){.digest = KEY, .process = OTHER_PROCESS, .time_ms = 5});
    assert_false(replaces(EDITOR, 6));
}

static void reads_do_not_displace_a_removal_or_a_rejection(void **state)
{
    (void)state;
    add(REDIS_EVENT_REMOVAL, (struct redis_event){.digest = KEY, .process = EDITOR});
    add(REDIS_EVENT_REJECTED, (struct redis_event){.digest = KEY, .process = EDITOR, .error = -ENOSPC});
    for (int i = 0; i < 3 * REDIS_HISTORY_EVENTS; i++)
        add(REDIS_EVENT_READ, (struct redis_event){.digest = OTHER_KEY, .process = OTHER_PROCESS});
    assert_true(replaces(EDITOR, 0));
    assert_int_equal(redis_history_find_rejection(&history, KEY, EDITOR, 0), -ENOSPC);
    assert_int_equal(redis_history_find_rejection(&history, KEY, OTHER_PROCESS, 0), 0);
    assert_int_equal(redis_history_find_rejection(&history, KEY, EDITOR, REDIS_HISTORY_REPLACE_MS + 1), 0);
}

static void time_to_live_runs_down_and_starts_again_once_it_has_passed(void **state)
{
    (void)state;
    struct redis_expiry expiry = {0};
    redis_expiry_update(&expiry, 5000, 1000);
    redis_expiry_update(&expiry, REDIS_TTL_MISSING, 2000);
    assert_int_equal(redis_expiry_ttl_ms(expiry, 3000), 3000);
    assert_int_equal(redis_expiry_ttl_ms(expiry, 6000), 5000);
    redis_expiry_update(&expiry, 0, 7000);
    assert_int_equal(redis_expiry_ttl_ms(expiry, 8000), REDIS_TTL_RESTART_MS_MIN);
    redis_expiry_update(&expiry, REDIS_TTL_PERMANENT, 9000);
    assert_int_equal(redis_expiry_ttl_ms(expiry, 9000), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(unlink_counts_briefly_and_for_its_own_process, tear_down),
        cmocka_unit_test_teardown(read_counts_until_the_name_is_removed, tear_down),
        cmocka_unit_test_teardown(reads_do_not_displace_a_removal_or_a_rejection, tear_down),
        cmocka_unit_test(time_to_live_runs_down_and_starts_again_once_it_has_passed),
    };
    return cmocka_run_group_tests_name("redis_history", tests, NULL, NULL);
}
