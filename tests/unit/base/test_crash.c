/* Each test crashes a child process, and reads its log. tests/server/crash_report.bats covers the real programs. */
#include "kvcore/base/check.h"
#include "kvcore/base/log.h"
#include "kvcore/base/version.h"
#include "kvcore/os/crash.h"

#include <fcntl.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <uv.h>

#include <cmocka.h>

#define FAULTY __attribute__((noinline, no_sanitize("address", "undefined", "thread")))

enum { HANG_S = 30 };

static char report[16 * 1024];

static void expect_crash(int number, void (*crash)(void))
{
    int log = memfd_create("log", 0), status;
    pid_t child = fork();
    assert_true(log >= 0 && child >= 0);
    if (child == 0) {
        setrlimit(RLIMIT_CORE, &(struct rlimit){0});
        setrlimit(RLIMIT_STACK, &(struct rlimit){1 << 21, 1 << 21});
        dup2(log, STDERR_FILENO);
        for (int i = 1; i <= SIGSYS; i++) /* cmocka and the sanitizers have handlers */
            signal(i, SIG_DFL);
        crash_init("child");
        log_set_level(LOG_LEVEL_NONE);
        crash();
        _exit(0);
    }
    assert_int_equal(waitpid(child, &status, 0), child);
    memset(report, 0, sizeof report);
    assert_true(pread(log, report, sizeof report - 1, 0) >= 0);
    close(log);
    assert_true(WIFSIGNALED(status));
    assert_int_equal(WTERMSIG(status), number);
}

static void expect_text(const char *text)
{
    if (!strstr(report, text))
        fail_msg("no '%s' in:\n%s", text, report);
}

static void fail_check(void) { CHECK(getpid() == 0); }

static void failed_check_logs_condition_version_and_stack(void **state)
{
    (void)state;
    expect_crash(SIGABRT, fail_check);
    expect_text("child error: crash: " __FILE__);
    expect_text("assertion failed: getpid() == 0");
    expect_text(version_full);
    expect_text(" test_crash+0x");
}

static FAULTY int recurse(const volatile char *caller)
{
    volatile char frame[256] = {*caller};
    return frame[0] ? 0 : recurse(frame) + frame[1];
}

static void overflow(void) { _exit(recurse("")); }

static void work_overflow(uv_work_t *work)
{
    (void)work;
    overflow();
}

static void overflow_in_pool(void)
{
    uv_work_t work;
    uv_queue_work(uv_default_loop(), &work, work_overflow, NULL);
    uv_run(uv_default_loop(), UV_RUN_DEFAULT);
}

static void stack_overflow_is_reported_in_any_thread(void **state)
{
    (void)state;
    expect_crash(SIGSEGV, overflow);
    expect_text("#47 test_crash+0x");
    assert_null(strstr(report, "#48"));
    expect_crash(SIGSEGV, overflow_in_pool);
    expect_text("#47 test_crash+0x");
}

static void (*volatile callback)(void);

static FAULTY void call_back(void)
{
    callback();
    _exit(0);
}

static void call_through_null_pointer_shows_callers(void **state)
{
    (void)state;
    callback = NULL;
    expect_crash(SIGSEGV, call_back);
    expect_text("at a null pointer");
    expect_text("#1 test_crash+0x");
}

static void pointer_overwritten_by_data_is_not_logged(void **state)
{
    (void)state;
    callback = (void (*)(void))0x34343434;
    expect_crash(SIGSEGV, call_back);
    expect_text("#1 test_crash+0x");
    assert_null(strstr(report, "3434343"));
}

static FAULTY void overwrite_return_address(void)
{
    ((volatile uintptr_t *)__builtin_frame_address(0))[1] = 0x34343434;
    abort();
}

static void damaged_stack_gives_partial_report_and_original_signal(void **state)
{
    (void)state;
    expect_crash(SIGABRT, overwrite_return_address);
    expect_text(" test_crash+0x");
    assert_null(strstr(report, "3434343"));
}

static void *raise_at_barrier(void *barrier)
{
    pthread_barrier_wait(barrier);
    raise(SIGBUS);
    return NULL;
}

static void crash_in_four_threads(void)
{
    pthread_barrier_t barrier;
    pthread_t thread;
    pthread_barrier_init(&barrier, NULL, 4);
    for (int i = 0; i < 4; i++)
        pthread_create(&thread, NULL, raise_at_barrier, &barrier);
    pthread_join(thread, NULL);
}

static void simultaneous_crashes_give_one_report(void **state)
{
    (void)state;
    expect_crash(SIGBUS, crash_in_four_threads);
    expect_text(" test_crash+0x");
    assert_null(strstr(strstr(report, "SIGBUS") + 1, "SIGBUS"));
}

static void fail_check_with_full_log(void)
{
    int ends[2];
    if (pipe2(ends, O_NONBLOCK) < 0)
        return;
    while (write(ends[1], report, sizeof report) > 0)
        continue;
    fcntl(ends[1], F_SETFL, 0);
    dup2(ends[1], STDERR_FILENO);
    fail_check();
}

static void process_ends_although_log_is_not_read(void **state)
{
    (void)state;
    expect_crash(SIGABRT, fail_check_with_full_log);
}

static bool log_hangs;

/* Replaces glibc's function, with which the log examines standard error, to simulate a file system that hangs. */
int fstat(int fd, struct stat *ret_file)
{
    if (log_hangs) {
        sleep(HANG_S);
        _exit(0);
    }
    return fstatat(fd, "", ret_file, AT_EMPTY_PATH);
}

static void fail_check_with_hung_log(void)
{
    log_hangs = true;
    fail_check();
}

static void process_ends_although_report_blocks(void **state)
{
    (void)state;
    expect_crash(SIGABRT, fail_check_with_hung_log);
    assert_string_equal(report, "");
}

static void report_has_local_time(void **state)
{
    (void)state;
    struct tm logged = {0};
    setenv("TZ", "TEST-13:45", true);
    tzset();
    time_t before_s = time(NULL);
    expect_crash(SIGABRT, abort);
    assert_non_null(strptime(report, "%F %T", &logged));
    assert_in_range(mktime(&logged), before_s, time(NULL) + 1); /* time(2) lags by up to a tick */
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(failed_check_logs_condition_version_and_stack),
        cmocka_unit_test(stack_overflow_is_reported_in_any_thread),
        cmocka_unit_test(call_through_null_pointer_shows_callers),
        cmocka_unit_test(pointer_overwritten_by_data_is_not_logged),
        cmocka_unit_test(damaged_stack_gives_partial_report_and_original_signal),
        cmocka_unit_test(simultaneous_crashes_give_one_report),
        cmocka_unit_test(process_ends_although_log_is_not_read),
        cmocka_unit_test(process_ends_although_report_blocks),
        cmocka_unit_test(report_has_local_time),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
