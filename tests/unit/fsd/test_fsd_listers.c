#include "fsd/host/listers.h"

#include "fsd/host/proc_syscall.h"

#include <limits.h>
#include <setjmp.h>
#include <stdarg.h>
#include <unistd.h>

#include <cmocka.h>

enum { DIR = 7, OTHER_DIR = 8, EXITED_THREAD = INT_MAX };

static bool is_in_page_fault; /* the next check finds the thread asleep, and the thread then wakes */

char __real_proc_stat_read(int thread, uint64_t *ret_ticks);
char __wrap_proc_stat_read(int thread, uint64_t *ret_ticks);
enum proc_syscall_kind __wrap_proc_syscall_classify(int thread);

char __wrap_proc_stat_read(int thread, uint64_t *ret_ticks)
{
    char state = __real_proc_stat_read(thread, ret_ticks);
    state = is_in_page_fault ? 'S' : state;
    is_in_page_fault = false;
    return state;
}

enum proc_syscall_kind __wrap_proc_syscall_classify(int thread)
{
    (void)thread;
    return PROC_SYSCALL_RUNNING;
}

static void page_is_pending_until_its_thread_has_left(void **state)
{
    (void)state;
    struct listers listers = {0};
    assert_int_equal(listers_on_request(&listers, EXITED_THREAD, DIR, 1), 0);
    assert_int_equal(listers_find_pending(&listers, DIR, 1), PAGE_CURRENT);
    assert_int_equal(listers_find_pending(&listers, DIR, 2), PAGE_OLD);
    assert_int_equal(listers_find_pending(&listers, OTHER_DIR, 1), PAGE_NONE);
    listers_on_reply(&listers, EXITED_THREAD, true);
    assert_int_equal(listers_find_pending(&listers, DIR, 2), PAGE_NONE);
    listers_close(&listers);
}

static void runnable_thread_keeps_its_page_until_the_next_request(void **state)
{
    (void)state;
    struct listers listers = {0};
    assert_int_equal(listers_on_request(&listers, getpid(), DIR, 1), 0);
    listers_on_reply(&listers, getpid(), true);
    assert_int_equal(listers_on_request(&listers, EXITED_THREAD, DIR, 2), 0);
    assert_int_equal(listers_find_pending(&listers, DIR, 2), PAGE_OLD);
    assert_int_equal(listers_on_request(&listers, getpid(), DIR, 2), 0);
    assert_int_equal(listers_find_pending(&listers, DIR, 2), PAGE_CURRENT);
    listers_close(&listers);
}

static void thread_that_wakes_during_the_check_keeps_its_page(void **state)
{
    (void)state;
    struct listers listers = {0};
    assert_int_equal(listers_on_request(&listers, getpid(), DIR, 1), 0);
    listers_on_reply(&listers, getpid(), true);
    is_in_page_fault = true;
    assert_int_equal(listers_find_pending(&listers, DIR, 2), PAGE_OLD);
    listers_close(&listers);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(page_is_pending_until_its_thread_has_left),
        cmocka_unit_test(runnable_thread_keeps_its_page_until_the_next_request),
        cmocka_unit_test(thread_that_wakes_during_the_check_keeps_its_page),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
