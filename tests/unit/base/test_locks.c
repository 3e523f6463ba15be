/* Tests locks against a model that keeps a letter for each byte and owner, and against the kernel: the same random
 * calls, made by real processes on a file, must get the same answers. */
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/locks/locks.h"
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
    for (int i = 0; i < SESSIONS; i++)
        locks_drop_all(&locks, &lockers[i]);
    locks_close(&locks);
    return 0;
}

/* Half of the owners are of each session, with numbers that the other session has too. */
static struct lock_spec claim_of(unsigned owner, enum lock_kind kind, bool shared, uint64_t start, uint64_t last)
{
    return (struct lock_spec){.locker = &lockers[owner % SESSIONS],
                              .owner = owner / SESSIONS,
                              .start = start,
                              .last = last,
                              .kind = kind,
                              .shared = shared,
                              .pid = owner + 1};
}

static struct lock_spec whole(unsigned owner, bool shared)
{
    return claim_of(owner, LOCK_FLOCK, shared, 0, UINT64_MAX);
}

static struct lock_spec posix(unsigned owner, uint64_t byte) { return claim_of(owner, LOCK_POSIX, false, byte, byte); }

/* --- the model: what each owner has of each byte --- */

typedef char model[OWNERS][BYTES]; /* 0, 's', 'x' */

static bool model_free(model has, unsigned owner, bool shared, unsigned start, unsigned last)
{
    for (unsigned other = 0; other < OWNERS; other++)
        for (unsigned i = start; i <= last && other != owner; i++)
            if (has[other][i] == 'x' || (has[other][i] && !shared))
                return false;
    return true;
}

static void random_ranges_are_had_as_byte_by_byte(void **state)
{
    (void)state;
    struct rng chance = rng_start("test_locks");
    model has = {{0}};
    for (int step = 0; step < STEPS; step++) {
        unsigned owner = (unsigned)rng_below(&chance, OWNERS), start = (unsigned)rng_below(&chance, BYTES);
        unsigned last = start + (unsigned)rng_below(&chance, BYTES - start);
        bool shared = rng_below(&chance, 2), gives = rng_below(&chance, 3) == 0;
        struct lock_spec claim = claim_of(owner, step % 2 ? LOCK_POSIX : LOCK_OFD, shared, start, last);
        bool possible = gives || model_free(has, owner, shared, start, last);
        assert_int_equal(locks_test(&locks, 7, &claim) == NULL, model_free(has, owner, shared, start, last));
        assert_int_equal(gives ? locks_release(&locks, 7, &claim) : locks_acquire(&locks, 7, &claim, NULL),
                         possible ? 0 : -EAGAIN);
        if (possible)
            memset(&has[owner][start], gives ? 0 : shared ? 's' : 'x', last - start + 1);
        size_t runs = 0;
        for (unsigned i = 0; i < OWNERS; i++)
            for (unsigned j = 0; j < BYTES; j++)
                runs += has[i][j] && (j == 0 || has[i][j - 1] != has[i][j]);
        assert_int_equal(locks.held, runs);
    }
}

/* A database, say. Where each request looked at all locks of the file, this would take minutes. */
static void hundreds_of_thousands_of_ranges_of_one_file_are_no_burden(void **state)
{
    (void)state;
    for (unsigned i = 0; i < MANY; i++) {
        struct lock_spec claim = posix(i % OWNERS, 2 * OWNERS * (uint64_t)i), others = posix(OWNERS, claim.start);
        assert_int_equal(locks_acquire(&locks, 7, &claim, NULL), 0);
        assert_int_equal(locks_acquire(&locks, 7, &others, NULL), -EAGAIN);
    }
    assert_int_equal(locks.held, MANY);
    for (unsigned i = MANY; i-- > 0;) {
        struct lock_spec claim = posix(i % OWNERS, 2 * OWNERS * (uint64_t)i);
        assert_int_equal(locks_release(&locks, 7, &claim), 0);
    }
    assert_int_equal(locks.held, 0);
}

/* --- the kernel --- */

struct order {
    char what; /* l: fcntl, t: test, f: flock */
    short type;
    int start, length;
};

struct answer {
    int error;
    struct flock found;
};

/* A process that does what it is told on a descriptor of its own. */
static void obey(const char *path, int orders)
{
    int fd = open(path, O_RDWR);
    struct order order;
    while (fd >= 0 && read(orders, &order, sizeof order) == sizeof order) {
        struct answer answer = {0};
        answer.found =
            (struct flock){.l_type = order.type, .l_whence = SEEK_SET, .l_start = order.start, .l_len = order.length};
        int operation = order.type == F_UNLCK ? LOCK_UN : order.type == F_RDLCK ? LOCK_SH : LOCK_EX;
        int rc = order.what == 'f' ? flock(fd, operation | LOCK_NB)
                                   : fcntl(fd, order.what == 'l' ? F_SETLK : F_GETLK, &answer.found);
        answer.error = rc < 0 ? -errno : 0;
        if (write(orders, &answer, sizeof answer) != sizeof answer)
            break;
    }
    _exit(0);
}

static struct answer ours(unsigned owner, pid_t const *pids, const struct order *order)
{
    struct answer answer = {0};
    uint64_t start = (uint64_t)order->start, last = order->length ? start + (uint64_t)order->length - 1 : UINT64_MAX;
    struct lock_spec claim = claim_of(owner, LOCK_POSIX, order->type == F_RDLCK, start, last);
    if (order->what == 'f')
        claim = whole(owner, order->type == F_RDLCK);
    if (order->what == 't') {
        const struct lock_spec *lock = locks_test(&locks, 7, &claim);
        answer.found.l_type = F_UNLCK;
        if (lock)
            answer.found = (struct flock){.l_type = lock->shared ? F_RDLCK : F_WRLCK,
                                          .l_start = (off_t)lock->start,
                                          .l_len = lock->last == UINT64_MAX ? 0 : (off_t)(lock->last - lock->start + 1),
                                          .l_pid = pids[lock->pid - 1]};
    } else {
        answer.error =
            order->type == F_UNLCK ? locks_release(&locks, 7, &claim) : locks_acquire(&locks, 7, &claim, NULL);
    }
    return answer;
}

static void random_calls_have_the_answers_of_the_kernel(void **state)
{
    (void)state;
    struct rng chance = rng_start("test_locks");
    char path[] = "/tmp/kvfs-test-locks-XXXXXX";
    int files[OWNERS][2], file = mkstemp(path);
    pid_t pids[OWNERS];
    for (int i = 0; i < OWNERS; i++) {
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, files[i]), 0);
        if ((pids[i] = fork()) == 0) {
            for (int j = 0; j <= i; j++)
                close(files[j][0]);
            obey(path, files[i][1]);
        }
        close(files[i][1]);
    }
    for (int step = 0; step < KERNEL_STEPS; step++) {
        static const short types[] = {F_RDLCK, F_WRLCK, F_UNLCK};
        unsigned owner = (unsigned)rng_below(&chance, OWNERS);
        struct order order = {.what = "lllttf"[rng_below(&chance, 6)],
                              .type = types[rng_below(&chance, 3)],
                              .start = (int)rng_below(&chance, BYTES),
                              .length = (int)rng_below(&chance, BYTES / 2)};
        if (order.what == 't' && order.type == F_UNLCK)
            order.type = F_WRLCK;
        struct answer theirs, answer = ours(owner, pids, &order);
        assert_int_equal(write(files[owner][0], &order, sizeof order), sizeof order);
        assert_int_equal(read(files[owner][0], &theirs, sizeof theirs), sizeof theirs);
        assert_int_equal(answer.error, theirs.error == -EACCES ? -EAGAIN : theirs.error);
        if (order.what != 't')
            continue;
        assert_int_equal(answer.found.l_type, theirs.found.l_type);
        if (answer.found.l_type != F_UNLCK) {
            assert_int_equal(answer.found.l_start, theirs.found.l_start);
            assert_int_equal(answer.found.l_len, theirs.found.l_len);
            assert_int_equal(answer.found.l_pid, theirs.found.l_pid);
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
static unsigned granted[OWNERS], order_of_grants;

static void on_granted(struct lock_wait *wait, int error)
{
    assert_int_equal(error, 0);
    granted[wait - waits] = ++order_of_grants;
}

static int setup_queue(void **state)
{
    memset(granted, 0, sizeof granted);
    order_of_grants = 0;
    for (int i = 0; i < OWNERS; i++)
        waits[i] = (struct lock_wait){.on_granted = on_granted};
    return setup(state);
}

static int take(uint64_t node, struct lock_spec claim, unsigned owner)
{
    return locks_acquire(&locks, node, &claim, owner < OWNERS ? &waits[owner] : NULL);
}

static void give(uint64_t node, struct lock_spec claim) { assert_int_equal(locks_release(&locks, node, &claim), 0); }

static void a_writer_that_waits_holds_back_later_readers(void **state)
{
    (void)state;
    assert_int_equal(take(7, whole(0, true), 0), 0);
    assert_int_equal(take(7, whole(1, false), 1), 1);
    assert_int_equal(take(7, whole(2, true), 2), 1);
    give(7, whole(0, true));
    assert_true(granted[1] == 1 && !granted[2]);
    give(7, whole(1, false));
    assert_int_equal(granted[2], 2);
}

static void who_has_a_lock_does_not_queue_behind_those_that_wait(void **state)
{
    (void)state;
    assert_int_equal(take(7, whole(0, true), 0), 0);
    assert_int_equal(take(8, whole(2, true), 2), 0);
    assert_int_equal(take(7, whole(1, false), 1), 1);
    assert_int_equal(take(7, whole(2, true), 2), 0);
    give(7, whole(0, true));
    assert_int_equal(granted[1], 0);
    give(7, whole(2, true));
    assert_int_equal(granted[1], 1);
}

/* A description that a process has inherited, say. */
static void an_owner_of_two_processes_lets_no_third_pass_those_that_wait(void **state)
{
    (void)state;
    struct lock_spec parent = claim_of(0, LOCK_OFD, true, 0, 0), child = claim_of(0, LOCK_OFD, true, 5, 5);
    struct lock_spec third = whole(2, true), inherits = whole(2, true);
    child.pid = inherits.pid = 100;
    assert_int_equal(take(8, parent, 0), 0);
    assert_int_equal(take(8, child, 0), 0);
    assert_int_equal(take(7, whole(3, true), 3), 0);
    assert_int_equal(take(7, whole(1, false), 1), 1);
    assert_int_equal(take(7, third, 2), 1);
    locks_cancel(&locks, &waits[2]);
    assert_int_equal(take(7, inherits, 2), 0);
    give(7, inherits);
    assert_int_equal(take(8, claim_of(0, LOCK_OFD, true, 0, 5), 0), 0); /* one lock now, the child's part in it */
    assert_int_equal(take(7, inherits, 2), 0);
    give(7, inherits);
    give(7, whole(3, true));
    assert_true(granted[1]);
}

static void one_that_stops_waiting_lets_those_behind_it_through(void **state)
{
    (void)state;
    assert_int_equal(take(7, whole(0, true), 0), 0);
    assert_int_equal(take(7, whole(1, false), 1), 1);
    assert_int_equal(take(7, whole(2, true), 2), 1);
    locks_cancel(&locks, &waits[1]);
    assert_true(granted[2] == 1 && !granted[1]);
}

static void two_readers_that_want_to_write_do_not_wait_for_each_other(void **state)
{
    (void)state;
    assert_int_equal(take(7, whole(0, true), 0), 0);
    assert_int_equal(take(7, whole(1, true), 1), 0);
    assert_int_equal(take(7, whole(0, false), 0), 1);
    assert_int_equal(take(7, whole(1, false), 1), 0);
    assert_false(granted[0]);
    give(7, whole(1, false));
    assert_true(granted[0]);
}

static void a_circle_of_waits_is_found_over_files_and_sessions(void **state)
{
    (void)state;
    for (unsigned i = 0; i < 3; i++)
        assert_int_equal(take(i, posix(i, i), i), 0);
    assert_int_equal(take(1, posix(0, 1), 0), 1);
    assert_int_equal(take(2, posix(1, 2), 1), 1);
    assert_int_equal(take(0, posix(2, 0), 2), -EDEADLK);
    assert_int_equal(take(0, posix(2, 1), 2), 0);
    give(2, posix(2, 2));
    assert_true(granted[1]);
    give(1, posix(1, 1));
    assert_true(granted[0]);
}

static void a_session_that_ends_leaves_its_locks_to_others(void **state)
{
    (void)state;
    assert_int_equal(take(7, whole(0, false), 0), 0);
    assert_int_equal(take(8, posix(2, 3), 2), 0);
    assert_int_equal(take(7, whole(1, false), 1), 1);
    locks_drop_all(&locks, &lockers[0]);
    assert_true(granted[1]);
    assert_true(lockers[0].count == 0 && locks.held == 1);
}

static void past_locks_max_there_are_none_and_giving_up_still_works(void **state)
{
    (void)state;
    locks.held += LOCKS_MAX - 1; /* as if others had them */
    assert_int_equal(take(7, claim_of(0, LOCK_POSIX, false, 0, 10), OWNERS), 0);
    assert_int_equal(take(7, posix(1, 20), OWNERS), -ENOLCK);
    struct lock_spec middle = posix(0, 5), all = claim_of(0, LOCK_POSIX, false, 0, 10);
    assert_int_equal(locks_release(&locks, 7, &middle), -ENOLCK);
    assert_int_equal(locks_release(&locks, 7, &all), 0);
    locks.held -= LOCKS_MAX - 1;
    assert_int_equal(locks.held, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(random_ranges_are_had_as_byte_by_byte, setup, teardown),
        cmocka_unit_test_setup_teardown(hundreds_of_thousands_of_ranges_of_one_file_are_no_burden, setup, teardown),
        cmocka_unit_test_setup_teardown(random_calls_have_the_answers_of_the_kernel, setup, teardown),
        cmocka_unit_test_setup_teardown(a_writer_that_waits_holds_back_later_readers, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(who_has_a_lock_does_not_queue_behind_those_that_wait, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(an_owner_of_two_processes_lets_no_third_pass_those_that_wait, setup_queue,
                                        teardown),
        cmocka_unit_test_setup_teardown(one_that_stops_waiting_lets_those_behind_it_through, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(two_readers_that_want_to_write_do_not_wait_for_each_other, setup_queue,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_circle_of_waits_is_found_over_files_and_sessions, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(a_session_that_ends_leaves_its_locks_to_others, setup_queue, teardown),
        cmocka_unit_test_setup_teardown(past_locks_max_there_are_none_and_giving_up_still_works, setup_queue, teardown),
    };
    return cmocka_run_group_tests_name("locks", tests, NULL, NULL);
}
