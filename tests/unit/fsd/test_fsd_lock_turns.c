/* Tests how long a mount's lock requests wait for their turn. */
#include "fsd/locks/lock_turns.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { START_MS = 5000, END_MS = START_MS + LOCK_TURNS_WAIT_MS };

static const struct kv_request lock = {.inode.id = 7, .pid = 100, .owner = 1};

static int64_t plan_new_wait(const struct lock_turns *turns, const struct kv_request *request, int64_t now_ms)
{
    return lock_turns_plan_wait(turns, request, false, now_ms, &(struct turn_wait){0});
}

static void the_retries_of_a_process_share_one_limit(void **state)
{
    struct lock_turns turns = {0};
    struct kv_request other_process = lock, other_file = lock;
    int64_t now_ms = START_MS;
    (void)state;
    for (; now_ms < 2 * END_MS; now_ms += LOCK_TURNS_RETRY_MS / 2) {
        struct turn_wait wait = {0};
        assert_int_equal(lock_turns_plan_wait(&turns, &lock, false, now_ms, &wait), END_MS);
        lock_turns_record_failure(&turns, &lock, &wait, now_ms);
    }
    other_process.pid++;
    other_file.inode.id++;
    assert_int_equal(plan_new_wait(&turns, &other_process, now_ms), now_ms + LOCK_TURNS_WAIT_MS);
    assert_int_equal(plan_new_wait(&turns, &other_file, now_ms), now_ms + LOCK_TURNS_JOIN_MS);
}

static void a_pause_or_a_grant_starts_a_new_wait(void **state)
{
    struct lock_turns turns = {0};
    const struct turn_wait wait = {.end_ms = END_MS};
    (void)state;
    lock_turns_record_failure(&turns, &lock, &wait, END_MS);
    assert_true(lock_turns_has_waited(&turns, &lock, END_MS));
    assert_false(lock_turns_has_waited(&turns, &lock, END_MS + LOCK_TURNS_RETRY_MS));
    int64_t later_ms = END_MS + LOCK_TURNS_WAIT_MS;
    assert_int_equal(plan_new_wait(&turns, &lock, later_ms - 1), END_MS);
    assert_int_equal(plan_new_wait(&turns, &lock, later_ms), later_ms + LOCK_TURNS_WAIT_MS);
    lock_turns_record_grant(&turns, &lock, END_MS);
    assert_false(lock_turns_has_waited(&turns, &lock, END_MS));
    assert_int_equal(plan_new_wait(&turns, &lock, END_MS), END_MS + LOCK_TURNS_WAIT_MS);
}

static void a_failure_before_the_limit_counts_only_briefly(void **state)
{
    struct lock_turns turns = {0};
    (void)state;
    lock_turns_record_failure(&turns, &lock, &(struct turn_wait){.end_ms = END_MS}, START_MS);
    int64_t later_ms = START_MS + LOCK_TURNS_RETRY_MS;
    assert_int_equal(plan_new_wait(&turns, &lock, later_ms - 1), END_MS);
    assert_int_equal(plan_new_wait(&turns, &lock, later_ms), later_ms + LOCK_TURNS_WAIT_MS);
}

static void a_signal_ends_only_the_retries_for_its_file(void **state)
{
    struct lock_turns turns = {0};
    struct kv_request other_file = lock;
    (void)state;
    other_file.inode.id++;
    lock_turns_record_failure(&turns, &lock, &(struct turn_wait){START_MS, .is_interrupted = true}, START_MS);
    assert_int_equal(plan_new_wait(&turns, &lock, START_MS), START_MS);
    assert_int_equal(plan_new_wait(&turns, &other_file, START_MS), END_MS);
    assert_int_equal(plan_new_wait(&turns, &lock, START_MS + LOCK_TURNS_RETRY_MS), END_MS + LOCK_TURNS_RETRY_MS);
}

static void a_further_file_gets_the_earliest_limit_of_its_process(void **state)
{
    struct lock_turns turns = {0};
    struct kv_request request = lock;
    (void)state;
    for (int i = 0; i < 3; i++, request.inode.id++)
        lock_turns_record_failure(&turns, &request, &(struct turn_wait){.end_ms = END_MS - i % 2}, START_MS);
    assert_int_equal(plan_new_wait(&turns, &request, START_MS), END_MS - 1);
}

static void hidden_processes_differ_by_their_lock_owner(void **state)
{
    struct lock_turns turns = {0};
    const struct kv_request first = {.inode.id = 7, .owner = 1}, second = {.inode.id = 7, .owner = 2};
    (void)state;
    lock_turns_record_failure(&turns, &first, &(struct turn_wait){.end_ms = END_MS}, START_MS);
    lock_turns_record_grant(&turns, &second, START_MS);
    assert_true(lock_turns_has_waited(&turns, &first, START_MS));
    assert_false(lock_turns_has_waited(&turns, &second, START_MS));
}

static void a_process_of_the_holding_host_waits_briefly(void **state)
{
    const struct lock_turns turns = {0};
    struct turn_wait wait = {0};
    (void)state;
    assert_int_equal(lock_turns_plan_wait(&turns, &lock, true, START_MS, &wait), START_MS + LOCK_TURNS_JOIN_MS);
    assert_int_equal(lock_turns_plan_wait(&turns, &lock, false, START_MS + LOCK_TURNS_JOIN_MS, &wait), END_MS);
}

static void long_waits_are_logged_once_and_at_a_limited_rate(void **state)
{
    struct lock_turns turns = {0};
    struct turn_wait first = {.end_ms = END_MS}, second = first;
    int64_t due_ms = START_MS + LOCK_TURNS_QUIET_MS, next_ms = due_ms + LOCK_TURNS_LOG_MS;
    (void)state;
    assert_false(lock_turns_should_log(&turns, &first, due_ms - 1));
    assert_true(lock_turns_should_log(&turns, &first, due_ms));
    assert_false(lock_turns_should_log(&turns, &second, next_ms - 1));
    assert_false(lock_turns_should_log(&turns, &first, next_ms));
    assert_true(lock_turns_should_log(&turns, &second, next_ms));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_retries_of_a_process_share_one_limit),
        cmocka_unit_test(a_pause_or_a_grant_starts_a_new_wait),
        cmocka_unit_test(a_failure_before_the_limit_counts_only_briefly),
        cmocka_unit_test(a_signal_ends_only_the_retries_for_its_file),
        cmocka_unit_test(a_further_file_gets_the_earliest_limit_of_its_process),
        cmocka_unit_test(hidden_processes_differ_by_their_lock_owner),
        cmocka_unit_test(a_process_of_the_holding_host_waits_briefly),
        cmocka_unit_test(long_waits_are_logged_once_and_at_a_limited_rate),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
