/* Tests the tables with which a mount detects races between its kernel and other clients. */
#include "fsd/cache/pending_names.h"
#include "fsd/cache/recent_resizes.h"
#include "fsd/lifecycle.h"

#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

enum { ID = 5, THREAD = 7, OTHER_THREAD = 8 };

static void call_on_a_pending_name_is_rejected_only_once(void **state)
{
    (void)state;
    struct pending_names pending = {0};
    struct pending_retries retries = {0};
    const struct kv_ref name = kv_ref_name(ID, bytes_of("a"));
    assert_false(pending_names_reject(&pending, &retries, &name, THREAD, 1));
    pending_names_add(&pending, name.id, name.name);
    assert_true(pending_names_reject(&pending, &retries, &name, THREAD, 1));
    assert_true(pending_names_reject(&pending, &retries, &name, OTHER_THREAD, 1));
    assert_false(pending_names_reject(&pending, &retries, &name, THREAD, 2));
    assert_true(pending_names_reject(&pending, &retries, &name, THREAD, 3));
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

/* A killed process that has not been reaped stands for a worker that has not exited. */
static void inherited_worker_may_zero_until_it_has_exited(void **state)
{
    (void)state;
    static struct fs fs;
    static struct fs_modules modules;
    fs_reset(&fs, &modules);
    fs.barrier->fs = &fs;
    pid_t worker = fork();
    if (worker == 0)
        _exit(pause());
    assert_true(worker > 0);
    assert_int_equal(kill(worker, SIGKILL), 0);
    recent_resizes_add_worker(&fs.tables->resizes, (uint32_t)worker, ID, 10);
    recent_resizes_add_worker(&fs.tables->resizes, (uint32_t)getpid(), ID + 1, 10);
    attr_barrier_inherit_workers(fs.barrier);
    assert_true(attr_barrier_may_zero(fs.barrier, ID));
    assert_false(attr_barrier_may_zero(fs.barrier, ID + 1));
    assert_int_equal(waitpid(worker, NULL, 0), worker);
    assert_false(attr_barrier_may_zero(fs.barrier, ID));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(call_on_a_pending_name_is_rejected_only_once),
        cmocka_unit_test(inherited_worker_may_zero_until_it_has_exited),
        cmocka_unit_test(newest_own_directories_are_kept_once),
        cmocka_unit_test(only_a_concurrent_write_of_null_bytes_counts_as_zeroed),
    };
    return cmocka_run_group_tests_name("fsd_races", tests, NULL, NULL);
}
