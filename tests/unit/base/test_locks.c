/* Tests locks against a per-byte model and against the kernel: real processes make the same random calls on a file, and
 * the results must match.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/locks/locks.h"
#include "kvcore/locks/locks_invariants.h"
#include "tests/support/rng.h"

#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

enum { SESSIONS = 2, OWNERS = 4, BYTES = 24, STEPS = 60000, KERNEL_STEPS = 4000, MANY = 300000 };

static struct locks locks;
static struct locker lockers[SESSIONS];

static int setup(void **state)
{
    (void)state;
    memset(lockers, 0, sizeof lockers);
    locks_init(&locks);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    locks_check_invariants(&locks);
    for (int i = 0; i < SESSIONS; i++)
        locks_drop_all(&locks, &lockers[i]);
    locks_close(&locks);
    return 0;
}

/* Owners alternate between two sessions, so that both sessions use the same owner numbers. */
static struct lock_spec spec_of(unsigned owner, enum lock_kind kind, bool shared, uint64_t start, uint64_t last)
{
    return (struct lock_spec){.locker = &lockers[owner % SESSIONS],
                              .owner = owner / SESSIONS,
                              .start = start,
                              .last = last,
                              .kind = kind,
                              .shared = shared,
                              .pid = owner + 1};
}

static struct lock_spec whole(unsigned owner, bool shared) { return spec_of(owner, LOCK_FLOCK, shared, 0, UINT64_MAX); }

static struct lock_spec posix(unsigned owner, uint64_t byte) { return spec_of(owner, LOCK_POSIX, false, byte, byte); }

/* --- model: each owner's lock on each byte --- */

typedef char model[OWNERS][BYTES]; /* 0 (unlocked), 's' (shared) or 'x' (exclusive) */

static bool model_free(model has, unsigned owner, bool shared, unsigned start, unsigned last)
{
    for (unsigned other = 0; other < OWNERS; other++)
        for (unsigned i = start; i <= last && other != owner; i++)
            if (has[other][i] == 'x' || (has[other][i] && !shared))
                return false;
    return true;
}

static void random_ranges_match_a_per_byte_model(void **state)
{
    (void)state;
    struct rng rng = rng_start("test_locks");
    model has = {{0}};
    for (int step = 0; step < STEPS; step++) {
        unsigned owner = (unsigned)rng_below(&rng, OWNERS), start = (unsigned)rng_below(&rng, BYTES);
        unsigned last = start + (unsigned)rng_below(&rng, BYTES - start);
        bool shared = rng_below(&rng, 2), releases = rng_below(&rng, 3) == 0;
        struct lock_spec spec = spec_of(owner, step % 2 ? LOCK_POSIX : LOCK_OFD, shared, start, last);
        bool possible = releases || model_free(has, owner, shared, start, last);
        assert_int_equal(locks_test(&locks, 7, &spec) == NULL, model_free(has, owner, shared, start, last));
        assert_int_equal(releases ? locks_release(&locks, 7, &spec) : locks_acquire(&locks, 7, &spec, NULL),
                         possible ? 0 : -EAGAIN);
        if (possible)
            memset(&has[owner][start], releases ? 0 : shared ? 's' : 'x', last - start + 1);
        size_t runs = 0;
        for (unsigned i = 0; i < OWNERS; i++)
            for (unsigned j = 0; j < BYTES; j++)
                runs += has[i][j] && (j == 0 || has[i][j - 1] != has[i][j]);
        assert_int_equal(locks.held, runs);
        locks_check_invariants(&locks);
    }
}

/* Databases lock like this. If each request scanned all locks of the file, this test would take minutes. */
static void many_ranges_on_one_file_stay_fast(void **state)
{
    (void)state;
    for (unsigned i = 0; i < MANY; i++) {
        struct lock_spec spec = posix(i % OWNERS, 2 * OWNERS * (uint64_t)i), others = posix(OWNERS, spec.start);
        assert_int_equal(locks_acquire(&locks, 7, &spec, NULL), 0);
        assert_int_equal(locks_acquire(&locks, 7, &others, NULL), -EAGAIN);
    }
    assert_int_equal(locks.held, MANY);
    for (unsigned i = MANY; i-- > 0;) {
        struct lock_spec spec = posix(i % OWNERS, 2 * OWNERS * (uint64_t)i);
        assert_int_equal(locks_release(&locks, 7, &spec), 0);
    }
    assert_int_equal(locks.held, 0);
}

/* --- comparison with the kernel --- */

struct command {
    char call; /* 'l': F_SETLK, 't': F_GETLK, 'f': flock */
    short type;
    int start, length;
};

struct result {
    int error;
    struct flock found;
};

/* Runs in a child process, and executes commands on its own file descriptor. */
static void run_child(const char *path, int socket_fd)
{
    int fd = open(path, O_RDWR);
    struct command command;
    while (fd >= 0 && read(socket_fd, &command, sizeof command) == sizeof command) {
        struct result result = {0};
        result.found = (struct flock){
            .l_type = command.type, .l_whence = SEEK_SET, .l_start = command.start, .l_len = command.length};
        int operation = command.type == F_UNLCK ? LOCK_UN : command.type == F_RDLCK ? LOCK_SH : LOCK_EX;
        int rc = command.call == 'f' ? flock(fd, operation | LOCK_NB)
                                     : fcntl(fd, command.call == 'l' ? F_SETLK : F_GETLK, &result.found);
        result.error = rc < 0 ? -errno : 0;
        if (write(socket_fd, &result, sizeof result) != sizeof result)
            break;
    }
    _exit(0);
}

static struct result run_on_kvfs(unsigned owner, pid_t const *pids, const struct command *command)
{
    struct result result = {0};
    uint64_t start = (uint64_t)command->start,
             last = command->length ? start + (uint64_t)command->length - 1 : UINT64_MAX;
    struct lock_spec spec = spec_of(owner, LOCK_POSIX, command->type == F_RDLCK, start, last);
    if (command->call == 'f')
        spec = whole(owner, command->type == F_RDLCK);
    if (command->call == 't') {
        const struct lock_spec *lock = locks_test(&locks, 7, &spec);
        result.found.l_type = F_UNLCK;
        if (lock)
            result.found = (struct flock){.l_type = lock->shared ? F_RDLCK : F_WRLCK,
                                          .l_start = (off_t)lock->start,
                                          .l_len = lock->last == UINT64_MAX ? 0 : (off_t)(lock->last - lock->start + 1),
                                          .l_pid = pids[lock->pid - 1]};
    } else {
        result.error =
            command->type == F_UNLCK ? locks_release(&locks, 7, &spec) : locks_acquire(&locks, 7, &spec, NULL);
    }
    locks_check_invariants(&locks);
    return result;
}

static void random_calls_match_the_kernel(void **state)
{
    (void)state;
    struct rng rng = rng_start("test_locks");
    char path[] = "/tmp/kvfs-test-locks-XXXXXX";
    int files[OWNERS][2], file = mkstemp(path);
    pid_t pids[OWNERS];
    for (int i = 0; i < OWNERS; i++) {
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, files[i]), 0);
        if ((pids[i] = fork()) == 0) {
            for (int j = 0; j <= i; j++)
                close(files[j][0]);
            run_child(path, files[i][1]);
        }
        close(files[i][1]);
    }
    for (int step = 0; step < KERNEL_STEPS; step++) {
        static const short types[] = {F_RDLCK, F_WRLCK, F_UNLCK};
        unsigned owner = (unsigned)rng_below(&rng, OWNERS);
        struct command command = {.call = "lllttf"[rng_below(&rng, 6)],
                                  .type = types[rng_below(&rng, 3)],
                                  .start = (int)rng_below(&rng, BYTES),
                                  .length = (int)rng_below(&rng, BYTES / 2)};
        if (command.call == 't' && command.type == F_UNLCK)
            command.type = F_WRLCK;
        struct result expected, result = run_on_kvfs(owner, pids, &command);
        assert_int_equal(write(files[owner][0], &command, sizeof command), sizeof command);
        assert_int_equal(read(files[owner][0], &expected, sizeof expected), sizeof expected);
        assert_int_equal(result.error, expected.error == -EACCES ? -EAGAIN : expected.error);
        if (command.call != 't')
            continue;
        assert_int_equal(result.found.l_type, expected.found.l_type);
        if (result.found.l_type != F_UNLCK) {
            assert_int_equal(result.found.l_start, expected.found.l_start);
            assert_int_equal(result.found.l_len, expected.found.l_len);
            assert_int_equal(result.found.l_pid, expected.found.l_pid);
        }
    }
    for (int i = 0; i < OWNERS; i++) {
        close(files[i][0]);
        waitpid(pids[i], NULL, 0);
    }
    close(file);
    unlink(path);
}

/* --- the queue --- */

static struct lock_wait waits[OWNERS];
static unsigned granted[OWNERS], grant_count;

static void on_granted(struct lock_wait *wait, int error)
{
    assert_int_equal(error, 0);
    granted[wait - waits] = ++grant_count;
}

static int setup_queue(void **state)
{
    memset(granted, 0, sizeof granted);
    grant_count = 0;
    for (int i = 0; i < OWNERS; i++)
        waits[i] = (struct lock_wait){.on_granted = on_granted};
    return setup(state);
}

/* Checking a large table after every step would take quadratic time, so only teardown checks that. */
static void check_if_small(void)
{
    if (locks.held <= OWNERS * BYTES)
        locks_check_invariants(&locks);
}

static int acquire(uint64_t inode, struct lock_spec spec, unsigned owner)
{
    int rc = locks_acquire(&locks, inode, &spec, owner < OWNERS ? &waits[owner] : NULL);
    check_if_small();
    return rc;
}

static void release(uint64_t inode, struct lock_spec spec)
{
    assert_int_equal(locks_release(&locks, inode, &spec), 0);
    check_if_small();
}

/* The store tests each grant against its table of expired locks. Both tables count their owners from 1. */
static void a_lock_in_another_table_hides_no_conflict(void **state)
{
    struct locks expired;
    const struct lock_spec earlier = spec_of(0, LOCK_POSIX, false, 0, 0),
                           granted_lock = spec_of(1, LOCK_POSIX, false, 0, 0);
    (void)state;
    locks_init(&expired);
    assert_int_equal(locks_acquire(&expired, 7, &earlier, NULL), 0);
    assert_int_equal(locks_acquire(&locks, 7, &granted_lock, NULL), 0);
    assert_non_null(locks_test(&expired, 7, &granted_lock));
    locks_drop_all(&expired, &lockers[0]);
    locks_close(&expired);
}

static void waiting_writer_blocks_later_readers(void **state)
{
    (void)state;
    assert_int_equal(acquire(7, whole(0, true), 0), 0);
    assert_int_equal(acquire(7, whole(1, false), 1), 1);
    assert_int_equal(acquire(7, whole(2, true), 2), 1);
    release(7, whole(0, true));
    assert_true(granted[1] == 1 && !granted[2]);
    release(7, whole(1, false));
    assert_int_equal(granted[2], 2);
}

static void lock_holder_bypasses_the_queue(void **state)
{
    (void)state;
    assert_int_equal(acquire(7, whole(0, true), 0), 0);
    assert_int_equal(acquire(8, whole(2, true), 2), 0);
    assert_int_equal(acquire(7, whole(1, false), 1), 1);
    assert_int_equal(acquire(7, whole(2, true), 2), 0);
    release(7, whole(0, true));
    assert_int_equal(granted[1], 0);
    release(7, whole(2, true));
    assert_int_equal(granted[1], 1);
}

/* For example, an open file description that a child process has inherited. */
static void owner_shared_by_two_processes_lets_no_third_bypass_the_queue(void **state)
{
    (void)state;
    struct lock_spec parent = spec_of(0, LOCK_OFD, true, 0, 0), child = spec_of(0, LOCK_OFD, true, 5, 5);
    struct lock_spec third = whole(2, true), inherits = whole(2, true);
    child.pid = inherits.pid = 100;
    assert_int_equal(acquire(8, parent, 0), 0);
    assert_int_equal(acquire(8, child, 0), 0);
    assert_int_equal(acquire(7, whole(3, true), 3), 0);
    assert_int_equal(acquire(7, whole(1, false), 1), 1);
    assert_int_equal(acquire(7, third, 2), 1);
    locks_cancel(&locks, &waits[2]);
    assert_int_equal(acquire(7, inherits, 2), 0);
    release(7, inherits);
    /* merges into one lock that includes the child's range */
    assert_int_equal(acquire(8, spec_of(0, LOCK_OFD, true, 0, 5), 0), 0);
    assert_int_equal(acquire(7, inherits, 2), 0);
    release(7, inherits);
    release(7, whole(3, true));
    assert_true(granted[1]);
}

static void cancelled_waiter_unblocks_later_waiters(void **state)
{
    (void)state;
    assert_int_equal(acquire(7, whole(0, true), 0), 0);
    assert_int_equal(acquire(7, whole(1, false), 1), 1);
    assert_int_equal(acquire(7, whole(2, true), 2), 1);
    locks_cancel(&locks, &waits[1]);
    assert_true(granted[2] == 1 && !granted[1]);
}

static void two_upgrading_readers_do_not_deadlock(void **state)
{
    (void)state;
    assert_int_equal(acquire(7, whole(0, true), 0), 0);
    assert_int_equal(acquire(7, whole(1, true), 1), 0);
    assert_int_equal(acquire(7, whole(0, false), 0), 1);
    assert_int_equal(acquire(7, whole(1, false), 1), 0);
    assert_false(granted[0]);
    release(7, whole(1, false));
    assert_true(granted[0]);
}

static void deadlock_is_detected_across_files_and_sessions(void **state)
{
    (void)state;
    for (unsigned i = 0; i < 3; i++)
        assert_int_equal(acquire(i, posix(i, i), i), 0);
    assert_int_equal(acquire(1, posix(0, 1), 0), 1);
    assert_int_equal(acquire(2, posix(1, 2), 1), 1);
    assert_int_equal(acquire(0, posix(2, 0), 2), -EDEADLK);
    assert_int_equal(acquire(0, posix(2, 1), 2), 0);
    release(2, posix(2, 2));
    assert_true(granted[1]);
    release(1, posix(1, 1));
    assert_true(granted[0]);
}

static void ending_a_session_grants_its_locks_to_waiters(void **state)
{
    (void)state;
    assert_int_equal(acquire(7, whole(0, false), 0), 0);
    assert_int_equal(acquire(8, posix(2, 3), 2), 0);
    assert_int_equal(acquire(7, whole(1, false), 1), 1);
    locks_drop_all(&locks, &lockers[0]);
    assert_true(granted[1]);
    assert_true(lockers[0].count == 0 && locks.held == 1);
}

static void lock_limit_rejects_new_locks_but_allows_release(void **state)
{
    (void)state;
    locks.held += LOCKS_MAX - 1; /* as if other sessions held them */
    assert_int_equal(acquire(7, spec_of(0, LOCK_POSIX, false, 0, 10), OWNERS), 0);
    assert_int_equal(acquire(7, posix(1, 20), OWNERS), -ENOLCK);
    struct lock_spec middle = posix(0, 5), all = spec_of(0, LOCK_POSIX, false, 0, 10);
    assert_int_equal(locks_release(&locks, 7, &middle), -ENOLCK);
    assert_int_equal(locks_release(&locks, 7, &all), 0);
    locks.held -= LOCKS_MAX - 1;
    assert_int_equal(locks.held, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(random_ranges_match_a_per_byte_model, setup, teardown),
        cmocka_unit_test_setup_teardown(many_ranges_on_one_file_stay_fast, setup, teardown),
        cmocka_unit_test_setup_teardown(random_calls_match_the_kernel, setup, teardown),
        cmocka_unit_test_setup_teardown(a_lock_in_another_table_hides_no_conflict, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(waiting_writer_blocks_later_readers, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(lock_holder_bypasses_the_queue, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(owner_shared_by_two_processes_lets_no_third_bypass_the_queue, setup_queue,
                                        teardown),
        cmocka_unit_test_setup_teardown(cancelled_waiter_unblocks_later_waiters, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(two_upgrading_readers_do_not_deadlock, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(deadlock_is_detected_across_files_and_sessions, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(ending_a_session_grants_its_locks_to_waiters, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(lock_limit_rejects_new_locks_but_allows_release, setup_queue, teardown),
    };
    return cmocka_run_group_tests_name("locks", tests, NULL, NULL);
}
