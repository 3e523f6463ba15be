#include "fsd/host/proc_syscall.h"

#include <fcntl.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include <cmocka.h>

/* A child that waits in read(2) for a pipe, or in pause(2). */
static int child(int pipe_end)
{
    int pid = fork();
    char byte;
    if (pid != 0)
        return pid;
    if (pipe_end >= 0)
        (void)!read(pipe_end, &byte, 1);
    else
        pause();
    _exit(0);
}

/* The child may still be on its way into the call. */
static bool becomes(int pid, bool expected)
{
    for (int tries = 0; tries < 5000; tries++) {
        if (proc_syscall_may_lock(pid) == expected)
            return true;
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }
    return false;
}

static void who_reads_has_no_lock_and_who_does_something_else_may_have_one(void **state)
{
    (void)state;
    int ends[2];
    assert_int_equal(pipe(ends), 0);
    int reader = child(ends[0]), sleeper = child(-1);
    assert_true(becomes(reader, false));
    assert_true(becomes(sleeper, true));
    kill(reader, SIGKILL);
    kill(sleeper, SIGKILL);
    waitpid(reader, NULL, 0);
    waitpid(sleeper, NULL, 0);
    assert_true(proc_syscall_may_lock(reader)); /* nobody knows */
    close(ends[0]);
    close(ends[1]);
}

/* Opening a FIFO waits for its other end. */
static int opener(const char *path, int flags)
{
    int pid = fork();
    if (pid != 0)
        return pid;
    open(path, flags, 0600);
    _exit(0);
}

static void who_opens_a_file_has_a_lock_only_if_that_may_create_it(void **state)
{
    (void)state;
    char path[] = "/tmp/kvtest-fifo.XXXXXX";
    assert_non_null(mkdtemp(path));
    assert_int_equal(chdir(path), 0);
    assert_int_equal(mkfifo("fifo", 0600), 0);
    int reader = opener("fifo", O_RDONLY), creator = opener("fifo", O_RDONLY | O_CREAT);
    assert_true(becomes(reader, false));
    for (int tries = 0; tries < 100; tries++) {
        assert_true(proc_syscall_may_lock(creator));
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }
    kill(reader, SIGKILL);
    kill(creator, SIGKILL);
    waitpid(reader, NULL, 0);
    waitpid(creator, NULL, 0);
    unlink("fifo");
    rmdir(path);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(who_reads_has_no_lock_and_who_does_something_else_may_have_one),
        cmocka_unit_test(who_opens_a_file_has_a_lock_only_if_that_may_create_it),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
