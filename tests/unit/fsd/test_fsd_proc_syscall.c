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

/* Forks a child that blocks in read(2) on the pipe, or in pause(2) if `pipe_end` is negative. */
static int fork_blocked(int pipe_end)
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

/* Polls, because the child may not have entered the system call yet. */
static bool wait_for_may_lock(int pid, bool expected)
{
    for (int tries = 0; tries < 5000; tries++) {
        if (proc_syscall_may_lock(pid) == expected)
            return true;
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }
    return false;
}

static void thread_in_read_holds_no_lock_but_other_calls_may(void **state)
{
    (void)state;
    int ends[2];
    assert_int_equal(pipe(ends), 0);
    int reader = fork_blocked(ends[0]), sleeper = fork_blocked(-1);
    assert_true(wait_for_may_lock(reader, false));
    assert_true(wait_for_may_lock(sleeper, true));
    kill(reader, SIGKILL);
    kill(sleeper, SIGKILL);
    waitpid(reader, NULL, 0);
    waitpid(sleeper, NULL, 0);
    assert_true(proc_syscall_may_lock(reader)); /* the system call cannot be determined */
    close(ends[0]);
    close(ends[1]);
}

/* Forks a child that opens a FIFO, which blocks until the other end is opened. */
static int fork_opener(const char *path, int flags)
{
    int pid = fork();
    if (pid != 0)
        return pid;
    open(path, flags, 0600);
    _exit(0);
}

static void thread_in_open_may_hold_a_lock_only_with_o_creat(void **state)
{
    (void)state;
    char path[] = "/tmp/kvtest-fifo.XXXXXX";
    assert_non_null(mkdtemp(path));
    assert_int_equal(chdir(path), 0);
    assert_int_equal(mkfifo("fifo", 0600), 0);
    int reader = fork_opener("fifo", O_RDONLY), creator = fork_opener("fifo", O_RDONLY | O_CREAT);
    assert_true(wait_for_may_lock(reader, false));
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
        cmocka_unit_test(thread_in_read_holds_no_lock_but_other_calls_may),
        cmocka_unit_test(thread_in_open_may_hold_a_lock_only_with_o_creat),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
