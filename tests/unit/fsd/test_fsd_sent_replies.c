#include "fsd/host/sent_replies.h"

#include "fsd/fuse/abi.h"
#include "fsd/host/proc.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <unistd.h>

#include <cmocka.h>

enum { THREAD = 100, DIR_ID = 7, ALL = SENT_TIMED_NAME | SENT_SHORT_READ | SENT_PAGE | SENT_LISTING_END };

/* What /proc shows of every thread. */
static struct thread {
    int state;
    enum proc_syscall_kind call;
    uint64_t ticks_per_read;
    uint64_t run_ns;
} thread;

static uv_loop_t loop;
static struct sent_replies replies;
static unsigned applied, status_reads;
static uint64_t ticks;
static bool is_in_exec;
static uv_sem_t exec_end;

int __wrap_inode_probe_thread_state(pid_t id);
char __wrap_proc_stat_read(int id, uint64_t *ret_ticks);
bool __wrap_proc_read_run_time(int id, uint64_t *ret_ns);
enum proc_syscall_kind __wrap_proc_syscall_classify(int id);

int __wrap_inode_probe_thread_state(pid_t id)
{
    status_reads++;
    return id ? thread.state : -ESRCH;
}

/* The loop's thread would wait for ever in a file that takes the lock of execve(2). */
static void take_exec_lock(int id)
{
    assert_true(id && gettid() != getpid());
    if (is_in_exec)
        uv_sem_wait(&exec_end);
    is_in_exec = false;
}

char __wrap_proc_stat_read(int id, uint64_t *ret_ticks)
{
    take_exec_lock(id);
    *ret_ticks = ticks += thread.ticks_per_read;
    return (char)thread.state;
}

bool __wrap_proc_read_run_time(int id, uint64_t *ret_ns)
{
    *ret_ns = thread.run_ns;
    return id;
}

enum proc_syscall_kind __wrap_proc_syscall_classify(int id)
{
    take_exec_lock(id);
    return thread.call;
}

static void on_applied(void *user, const struct sent_reply *reply)
{
    (void)user;
    applied |= reply->kind;
}

static int setup(void **state)
{
    (void)state;
    applied = 0;
    thread = (struct thread){'S', .call = PROC_SYSCALL_OTHER};
    assert_int_equal(uv_sem_init(&exec_end, 0), 0);
    sent_replies_init(&replies, &loop, on_applied, NULL);
    return uv_loop_init(&loop);
}

static int teardown(void **state)
{
    (void)state;
    sent_replies_close(&replies);
    uv_run(&loop, UV_RUN_DEFAULT);
    uv_sem_destroy(&exec_end);
    return uv_loop_close(&loop);
}

static void add_kinds(unsigned kinds)
{
    for (unsigned kind = 1; kind <= kinds; kind *= 2)
        if (kinds & kind)
            assert_int_equal(sent_replies_add(&replies, (struct sent_reply){kind, THREAD, .id = DIR_ID}), 0);
}

static size_t count_pending(uint64_t id)
{
    size_t count = 0;
    for (size_t cursor = 0; sent_replies_next(&replies, ALL, id, &cursor);)
        count++;
    return count;
}

static void check_threads(void)
{
    sent_replies_poll(&replies, ALL, DIR_ID);
    uv_run(&loop, UV_RUN_DEFAULT);
}

static void state_of_the_thread_decides_which_replies_are_applied(void **state)
{
    static const struct {
        struct thread thread;
        unsigned applied;
    } cases[] = {
        {{.state = 'X'}, ALL},
        {{.state = 'Z'}, ALL},
        {{.state = 'T'}, ALL},
        {{.state = 't'}, ALL},
        {{.state = -ENOENT}, SENT_TIMED_NAME | SENT_SHORT_READ}, /* hidden since the reply */
        {{'S', .call = PROC_SYSCALL_OTHER}, ALL},
        {{'S', .call = PROC_SYSCALL_RUNNING}, 0},                 /* preempted while it woke up */
        {{'S', .call = PROC_SYSCALL_GETDENTS}, ALL & ~SENT_PAGE}, /* perhaps in a page fault */
        {{'S', .call = PROC_SYSCALL_UNKNOWN}, ALL & ~SENT_PAGE},
        {{'D', .call = PROC_SYSCALL_OTHER}, ALL & ~SENT_PAGE},
        {{'D', .call = PROC_SYSCALL_RUNNING}, 0},
        {{'R', .ticks_per_read = 0}, 0},
        {{'R', .ticks_per_read = 1}, ALL & ~SENT_PAGE},
    };
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        thread = cases[i].thread;
        applied = 0;
        add_kinds(ALL);
        for (int polls = 0; polls < 3; polls++)
            check_threads();
        if (applied != cases[i].applied)
            fail_msg("case %zu: the kinds %#x are applied instead of %#x", i, applied, cases[i].applied);
        assert_int_equal(count_pending(DIR_ID), 4 - __builtin_popcount(applied));
    }
}

static void next_request_applies_the_replies_unless_it_may_overlap_them(void **state)
{
    (void)state;
    add_kinds(ALL);
    sent_replies_on_request(&replies, THREAD, FUSE_READ);
    sent_replies_on_request(&replies, THREAD, FUSE_WRITE);
    sent_replies_on_request(&replies, THREAD + 1, FUSE_LOOKUP);
    assert_int_equal(applied, 0);
    sent_replies_on_request(&replies, THREAD, FUSE_FLUSH);
    assert_int_equal(applied, ALL);
    assert_int_equal(count_pending(DIR_ID), 0);
}

static void thread_that_waits_for_its_reply_has_not_applied_it(void **state)
{
    (void)state;
    assert_int_equal(sent_replies_add(&replies, (struct sent_reply){SENT_PAGE, THREAD, DIR_ID, .is_unsent = true}), 0);
    check_threads();
    assert_int_equal(count_pending(DIR_ID), 1);
    assert_int_equal(count_pending(DIR_ID + 1), 0);
}

static void result_of_a_check_does_not_apply_to_a_later_reply(void **state)
{
    (void)state;
    is_in_exec = true;
    add_kinds(SENT_TIMED_NAME);
    sent_replies_poll(&replies, ALL, DIR_ID);
    add_kinds(SENT_TIMED_NAME);
    uv_sem_post(&exec_end);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(count_pending(DIR_ID), 1);
}

static void poll_during_a_blocked_check_is_served_after_it(void **state)
{
    (void)state;
    is_in_exec = true;
    add_kinds(SENT_TIMED_NAME);
    sent_replies_poll(&replies, ALL, DIR_ID);
    add_kinds(SENT_PAGE);
    sent_replies_poll(&replies, SENT_PAGE, DIR_ID);
    assert_int_equal(applied, 0);
    uv_sem_post(&exec_end);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(applied, SENT_TIMED_NAME | SENT_PAGE);
}

static void check_may_outlast_the_table(void **state)
{
    (void)state;
    add_kinds(ALL);
    sent_replies_poll(&replies, ALL, DIR_ID);
    sent_replies_close(&replies);
    replies = (struct sent_replies){0};
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(applied, 0);
}

static void replies_of_exited_threads_do_not_accumulate(void **state)
{
    (void)state;
    thread.state = 'X';
    for (pid_t id = 1; id <= 10000; id++)
        assert_int_equal(sent_replies_add(&replies, (struct sent_reply){SENT_PAGE, id, .id = DIR_ID}), 0);
    assert_in_range(count_pending(DIR_ID), 1, 100);
}

static void repeated_polls_in_one_iteration_read_each_status_once(void **state)
{
    (void)state;
    add_kinds(SENT_TIMED_NAME);
    status_reads = 0;
    for (int polls = 0; polls < 100; polls++)
        sent_replies_poll(&replies, ALL, DIR_ID);
    assert_int_equal(status_reads, 1);
}

static void short_timeout_starts_when_its_thread_is_hidden_or_replaced(void **state)
{
    (void)state;
    static const struct {
        int state;
        unsigned applied;
    } cases[] = {{-EMFILE, 0}, {-ENOENT, SENT_TIMED_NAME}, {-EPERM, SENT_TIMED_NAME}, {'I', SENT_TIMED_NAME}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        applied = 0;
        thread.state = cases[i].state;
        assert_int_equal(sent_replies_add(&replies, (struct sent_reply){SENT_TIMED_NAME, THREAD, .id = DIR_ID}), 0);
        sent_replies_poll(&replies, SENT_TIMED_NAME, DIR_ID);
        assert_int_equal(applied, cases[i].applied);
    }
}

static void optional_reply_of_a_hidden_thread_is_dropped(void **state)
{
    (void)state;
    thread.state = -ENOENT;
    assert_int_equal(sent_replies_add(&replies, (struct sent_reply){SENT_PAGE, THREAD, DIR_ID, .is_optional = true}),
                     0);
    check_threads();
    assert_int_equal(count_pending(DIR_ID), 0);
    assert_int_equal(applied, 0);
}

static void reader_keeps_its_size_until_it_has_run_for_a_millisecond(void **state)
{
    static const struct thread steps[] = {
        {'R', .run_ns = 5000000},
        {'D', PROC_SYSCALL_OTHER, .run_ns = 5010000}, /* waits for its page */
        {'R', .run_ns = 5900000},
        {'R', .run_ns = 6000000},
    };
    (void)state;
    add_kinds(SENT_FILE_SIZE);
    for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
        assert_int_equal(applied, 0);
        thread = steps[i];
        sent_replies_poll(&replies, SENT_FILE_SIZE, DIR_ID);
        uv_run(&loop, UV_RUN_DEFAULT);
    }
    assert_int_equal(applied, SENT_FILE_SIZE);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(state_of_the_thread_decides_which_replies_are_applied),
        TEST(reader_keeps_its_size_until_it_has_run_for_a_millisecond),
        TEST(next_request_applies_the_replies_unless_it_may_overlap_them),
        TEST(thread_that_waits_for_its_reply_has_not_applied_it),
        TEST(result_of_a_check_does_not_apply_to_a_later_reply),
        TEST(poll_during_a_blocked_check_is_served_after_it),
        TEST(repeated_polls_in_one_iteration_read_each_status_once),
        TEST(short_timeout_starts_when_its_thread_is_hidden_or_replaced),
        TEST(optional_reply_of_a_hidden_thread_is_dropped),
        TEST(check_may_outlast_the_table),
        TEST(replies_of_exited_threads_do_not_accumulate),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
