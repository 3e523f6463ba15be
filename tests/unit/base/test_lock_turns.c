/* Tests the turns of sessions at mapped files, by examples and against the rule under random requests. */
#include "kvcore/base/error.h"
#include "kvcore/locks/locks.h"
#include "kvcore/locks/locks_invariants.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

enum { A, B, C, SESSIONS, OWNERS = 3, FILES = 2, WAITING = 1, STEPS = 30000 };

/* A process, which has at most one request in progress. */
struct process {
    struct lock_wait wait; /* must be first */
    int result;
    uint64_t inode;
};

static struct {
    struct locks locks;
    struct locker lockers[SESSIONS];
    struct process processes[SESSIONS][OWNERS];
    bool is_mapped, is_revoked[SESSIONS], shares_index[SESSIONS];
    enum lock_index index;
    uint64_t inode;
} f;

static bool is_mapped(const struct locks *locks, uint64_t inode)
{
    (void)locks;
    (void)inode;
    return f.is_mapped;
}

static enum lock_index find_index(const struct locks *locks, uint64_t inode)
{
    (void)locks;
    (void)inode;
    return f.index;
}

static int setup(void **state)
{
    (void)state;
    memset(&f, 0, sizeof f);
    locks_init(&f.locks);
    f.locks.is_mapped = is_mapped;
    f.locks.find_index = find_index;
    f.is_mapped = true;
    f.inode = 1;
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    locks_check_invariants(&f.locks);
    for (size_t i = 0; i < SESSIONS; i++)
        locks_cancel_all(&f.locks, &f.lockers[i]);
    for (size_t i = 0; i < SESSIONS; i++)
        locks_drop_all(&f.locks, &f.lockers[i]);
    locks_close(&f.locks);
    return 0;
}

static void on_granted(struct lock_wait *wait, int error) { ((struct process *)wait)->result = error; }

static int request(size_t session, size_t owner, uint64_t byte, bool shared, enum lock_turn turn, bool waits)
{
    struct process *process = &f.processes[session][owner];
    const struct lock_spec spec = {
        &f.lockers[session], owner, byte, byte, LOCK_POSIX, shared, (uint32_t)owner + 1, turn, f.shares_index[session]};
    *process = (struct process){.wait.on_granted = on_granted, .inode = f.inode};
    process->result = locks_acquire(&f.locks, f.inode, &spec, waits ? &process->wait : NULL);
    locks_check_invariants(&f.locks);
    return process->result;
}

static int try_read(size_t session, size_t owner, uint64_t byte)
{
    return request(session, owner, byte, true, LOCK_TURN_CHECK, false);
}

static int try_write(size_t session, size_t owner, uint64_t byte)
{
    return request(session, owner, byte, false, LOCK_TURN_CHECK, false);
}

static int await_read(size_t session, size_t owner, uint64_t byte)
{
    return request(session, owner, byte, true, LOCK_TURN_WAIT, true);
}

static void unlock(size_t session, size_t owner)
{
    const struct lock_spec spec = {&f.lockers[session], owner, .last = UINT64_MAX, .kind = LOCK_POSIX};
    assert_int_equal(locks_release(&f.locks, f.inode, &spec), 0);
    locks_check_invariants(&f.locks);
}

static void other_sessions_are_excluded_only_from_a_mapped_file(void **state)
{
    (void)state;
    assert_int_equal(try_read(A, 0, 0), 0);
    assert_int_equal(try_read(A, 1, 0), 0);
    assert_int_equal(try_read(B, 0, 0), -EBUSY);
    assert_int_equal(try_write(B, 0, 1), -EBUSY);
    assert_int_equal(try_write(B, 0, 0), -EBUSY);
    assert_int_equal(try_write(A, 0, 2), 0);
    assert_int_equal(try_read(B, 0, 2), -EAGAIN);
    assert_int_equal(request(C, 0, 0, true, LOCK_TURN_NONE, false), 0);
    f.is_mapped = false;
    assert_int_equal(try_read(B, 0, 0), 0);
}

static void sessions_get_the_turn_in_order_of_arrival(void **state)
{
    (void)state;
    assert_int_equal(try_read(A, 0, 0), 0);
    assert_int_equal(await_read(B, 0, 0), WAITING);
    assert_int_equal(await_read(C, 0, 0), WAITING);
    assert_int_equal(await_read(B, 1, 0), WAITING);
    assert_int_equal(request(B, 2, 0, false, LOCK_TURN_WAIT, true), WAITING);
    unlock(A, 0);
    assert_int_equal(f.processes[B][0].result, 0);
    assert_int_equal(f.processes[B][1].result, 0);
    assert_int_equal(f.processes[B][2].result, -EAGAIN);
    unlock(B, 0);
    assert_int_equal(f.processes[C][0].result, WAITING);
    unlock(B, 1);
    assert_int_equal(f.processes[C][0].result, 0);
}

static void a_new_process_of_the_holder_queues_until_it_joins(void **state)
{
    (void)state;
    assert_int_equal(try_read(A, 0, 0), 0);
    assert_int_equal(await_read(B, 0, 0), WAITING);
    assert_int_equal(try_write(A, 0, 1), 0);
    assert_int_equal(try_read(A, 1, 0), -EBUSY);
    assert_int_equal(await_read(A, 1, 0), WAITING);
    assert_int_equal(request(A, 2, 0, true, LOCK_TURN_JOIN, false), 0);
    assert_int_equal(request(C, 0, 0, true, LOCK_TURN_JOIN, false), -EBUSY);
    assert_int_equal(f.processes[A][1].result, WAITING);
    locks_cancel(&f.locks, &f.processes[B][0].wait);
    assert_int_equal(f.processes[A][1].result, 0);
}

static void a_blocked_request_does_not_pass_the_mark(void **state)
{
    (void)state;
    f.is_mapped = false;
    assert_int_equal(try_write(A, 0, 0), 0);
    assert_int_equal(request(B, 0, 0, true, LOCK_TURN_CHECK, true), WAITING);
    f.is_mapped = true;
    assert_int_equal(try_read(A, 0, 0), 0);
    assert_int_equal(f.processes[B][0].result, -EBUSY);
}

static void a_waiting_reader_does_not_prevent_an_upgrade(void **state)
{
    (void)state;
    assert_int_equal(try_read(A, 0, 0), 0);
    assert_int_equal(await_read(B, 0, 0), WAITING);
    assert_int_equal(try_write(A, 0, 0), 0);
}

/* Gives each session a lock from before the file is mapped, in the order B, A, C. */
static void lock_before_mapping(void)
{
    f.is_mapped = false;
    assert_int_equal(try_read(B, 0, 0), 0);
    assert_int_equal(try_read(A, 0, 0), 0);
    assert_int_equal(try_read(C, 0, 0), 0);
}

static void of_earlier_holders_a_writer_gets_the_turn_and_its_session_keeps_it(void **state)
{
    (void)state;
    lock_before_mapping();
    assert_int_equal(try_write(A, 0, 1), 0);
    f.is_mapped = true;
    assert_int_equal(await_read(B, 0, 2), WAITING);
    assert_int_equal(request(A, 1, 0, true, LOCK_TURN_JOIN, false), 0);
    unlock(A, 0);
    assert_int_equal(f.processes[B][0].result, WAITING);
    unlock(A, 1);
    assert_int_equal(f.processes[B][0].result, 0);
}

static void a_waiting_session_does_not_get_the_turn_by_reclaiming_first(void **state)
{
    (void)state;
    lock_before_mapping();
    f.is_mapped = true;
    assert_int_equal(request(B, 0, 2, true, LOCK_TURN_JOIN, false), -EBUSY);
    assert_int_equal(await_read(B, 0, 2), WAITING);
    assert_int_equal(try_read(A, 0, 2), 0);
}

static void on_revoked(struct locks *locks, struct locker *locker)
{
    (void)locks;
    f.is_revoked[locker - f.lockers] = true;
}

static void an_aborted_turn_ends_what_relies_on_the_memory(void **state)
{
    (void)state;
    f.is_mapped = false;
    assert_int_equal(try_write(A, 0, 1), 0);
    assert_int_equal(try_read(B, 0, 0), 0);
    f.is_mapped = true;
    assert_int_equal(request(B, 0, 2, false, LOCK_TURN_WAIT, true), WAITING);
    assert_int_equal(await_read(C, 0, 0), WAITING);
    assert_int_equal(request(C, 1, 1, true, LOCK_TURN_CHECK, true), WAITING);
    assert_int_equal(request(C, 2, 0, false, LOCK_TURN_WAIT, true), WAITING);
    locks_abort_turns(&f.locks, &f.lockers[B], 0, on_revoked);
    assert_int_equal(f.locks.waiting, 4);
    locks_abort_turns(&f.locks, &f.lockers[A], 0, on_revoked);
    locks_drop_all(&f.locks, &f.lockers[A]);
    assert_true(!f.is_revoked[A] && f.is_revoked[B] && !f.is_revoked[C]);
    assert_int_equal(f.processes[B][0].result, -EOWNERDEAD);
    assert_int_equal(f.processes[C][0].result, -EOWNERDEAD);
    assert_int_equal(f.processes[C][1].result, -EOWNERDEAD);
    assert_int_equal(f.processes[C][2].result, 0);
}

static void two_files_in_opposite_order_are_a_deadlock(void **state)
{
    (void)state;
    assert_int_equal(try_read(A, 0, 0), 0);
    f.inode = 2;
    assert_int_equal(try_read(B, 0, 0), 0);
    assert_int_equal(await_read(A, 0, 0), WAITING);
    f.inode = 1;
    assert_int_equal(await_read(B, 1, 0), WAITING);
    assert_int_equal(await_read(B, 0, 0), -EDEADLK);
}

/* At most one session has locks on a file, and no request waits for a file without locks. */
static void check_rule(void)
{
    size_t holders[FILES + 1] = {0};
    locks_check_invariants(&f.locks);
    for (uint64_t inode = 1; inode <= FILES; inode++) {
        for (size_t session = 0; session < SESSIONS; session++)
            holders[inode] += locks_is_held_by(&f.locks, inode, &f.lockers[session]);
        assert_in_range(holders[inode], 0, 1);
    }
    for (size_t session = 0; session < SESSIONS; session++)
        for (size_t owner = 0; owner < OWNERS; owner++)
            if (f.processes[session][owner].result == WAITING)
                assert_int_equal(holders[f.processes[session][owner].inode], 1);
}

static void random_requests_keep_the_rule(void **state)
{
    struct rng rng = {1};
    (void)state;
    for (int step = 0; step < STEPS; step++) {
        size_t session = rng_below(&rng, SESSIONS), owner = rng_below(&rng, OWNERS);
        struct process *process = &f.processes[session][owner];
        uint64_t action = rng_below(&rng, 8), byte = rng_below(&rng, 3);
        bool shared = rng_below(&rng, 2), waits = rng_below(&rng, 2);
        f.inode = 1 + rng_below(&rng, FILES);
        if (process->result == WAITING && action == 0) {
            process->result = -EINTR;
            locks_cancel(&f.locks, &process->wait);
        } else if (action > LOCK_TURN_JOIN) {
            unlock(session, owner);
        } else if (process->result != WAITING && action != LOCK_TURN_NONE) {
            request(session, owner, byte, shared, (enum lock_turn)action, waits);
        }
        check_rule();
    }
}

/* --- shared indexes: A and B follow their rules, and C is an older client --- */

enum { WRITE_BYTE = 120, IN_USE_BYTE = 128 };

static void use_index(enum lock_index index)
{
    f.index = index;
    f.shares_index[A] = f.shares_index[B] = true;
}

static void sessions_stop_taking_turns_once_an_index_is_shared(void **state)
{
    (void)state;
    use_index(LOCK_INDEX_NONE);
    assert_int_equal(try_read(A, 0, IN_USE_BYTE), 0);
    assert_int_equal(try_write(A, 1, WRITE_BYTE), 0);
    assert_int_equal(await_read(B, 0, IN_USE_BYTE), WAITING);
    f.index = LOCK_INDEX_SHARED;
    unlock(A, 1);
    assert_int_equal(f.processes[B][0].result, 0);
    assert_int_equal(try_write(B, 0, WRITE_BYTE), 0);
    assert_int_equal(try_write(A, 0, WRITE_BYTE), -EAGAIN);

    locks_abort_turns(&f.locks, &f.lockers[B], 0, on_revoked);
    assert_false(f.is_revoked[A]);
    f.index = LOCK_INDEX_RESERVED;
    assert_int_equal(try_read(A, 0, WRITE_BYTE + 4), -EBUSY);
}

static void an_older_client_must_reset_a_shared_index(void **state)
{
    (void)state;
    use_index(LOCK_INDEX_SHARED);
    assert_int_equal(try_read(A, 0, IN_USE_BYTE), 0);
    assert_int_equal(await_read(C, 0, IN_USE_BYTE), WAITING);
    unlock(A, 0);
    assert_int_equal(f.processes[C][0].result, -EAGAIN);
    assert_int_equal(try_read(C, 0, IN_USE_BYTE), -EAGAIN);
    assert_int_equal(try_write(C, 0, WRITE_BYTE), -EAGAIN);
    assert_int_equal(try_write(C, 0, IN_USE_BYTE), 0);
    f.index = LOCK_INDEX_NONE;
    assert_int_equal(try_read(C, 0, IN_USE_BYTE), 0);
    assert_int_equal(try_read(A, 0, IN_USE_BYTE), -EBUSY);
}

static void an_older_client_must_reset_an_index_that_was_shared_during_its_wait(void **)
{
    use_index(LOCK_INDEX_NONE);
    assert_int_equal(try_write(A, 0, WRITE_BYTE), 0);
    assert_int_equal(request(C, 0, WRITE_BYTE, false, LOCK_TURN_CHECK, true), WAITING);
    f.index = LOCK_INDEX_SHARED;
    unlock(A, 0);
    assert_int_equal(f.processes[C][0].result, -EAGAIN);
}

static void only_new_processes_wait_behind_an_older_client(void **state)
{
    (void)state;
    use_index(LOCK_INDEX_SHARED);
    assert_int_equal(try_read(A, 0, IN_USE_BYTE), 0);
    assert_int_equal(request(C, 0, IN_USE_BYTE, false, LOCK_TURN_WAIT, true), WAITING);
    assert_int_equal(try_write(A, 0, WRITE_BYTE), 0);
    assert_int_equal(await_read(B, 0, IN_USE_BYTE), WAITING);
    assert_int_equal(request(B, 1, IN_USE_BYTE, true, LOCK_TURN_JOIN, false), 0);
    unlock(B, 1);
    assert_int_equal(f.processes[B][0].result, WAITING);
    unlock(A, 0);
    assert_int_equal(f.processes[C][0].result, 0);
    assert_int_equal(f.processes[B][0].result, -EAGAIN);
}

static void a_first_lock_on_an_empty_database_waits_until_it_joins(void **state)
{
    enum { PENDING_BYTE = 0x40000000 };
    (void)state;
    use_index(LOCK_INDEX_EMPTY_FILE);
    f.is_mapped = false;
    assert_int_equal(try_read(A, 0, PENDING_BYTE), 0);
    assert_int_equal(try_read(A, 1, PENDING_BYTE), 0);
    assert_int_equal(try_read(B, 0, 0), 0);
    unlock(B, 0);
    assert_int_equal(try_read(B, 0, PENDING_BYTE), -EBUSY);
    assert_int_equal(request(B, 1, PENDING_BYTE, true, LOCK_TURN_JOIN, false), 0);
    unlock(B, 1);

    f.inode = 2;
    assert_int_equal(try_read(B, 0, PENDING_BYTE), 0);
    assert_int_equal(await_read(A, 0, PENDING_BYTE), WAITING);
    f.inode = 1;
    assert_int_equal(await_read(B, 0, PENDING_BYTE), WAITING);
    f.index = LOCK_INDEX_NONE;
    unlock(A, 1);
    assert_int_equal(f.processes[B][0].result, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(other_sessions_are_excluded_only_from_a_mapped_file, setup, teardown),
        cmocka_unit_test_setup_teardown(sessions_get_the_turn_in_order_of_arrival, setup, teardown),
        cmocka_unit_test_setup_teardown(a_new_process_of_the_holder_queues_until_it_joins, setup, teardown),
        cmocka_unit_test_setup_teardown(a_blocked_request_does_not_pass_the_mark, setup, teardown),
        cmocka_unit_test_setup_teardown(a_waiting_reader_does_not_prevent_an_upgrade, setup, teardown),
        cmocka_unit_test_setup_teardown(of_earlier_holders_a_writer_gets_the_turn_and_its_session_keeps_it, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_waiting_session_does_not_get_the_turn_by_reclaiming_first, setup, teardown),
        cmocka_unit_test_setup_teardown(an_aborted_turn_ends_what_relies_on_the_memory, setup, teardown),
        cmocka_unit_test_setup_teardown(two_files_in_opposite_order_are_a_deadlock, setup, teardown),
        cmocka_unit_test_setup_teardown(random_requests_keep_the_rule, setup, teardown),
        cmocka_unit_test_setup_teardown(sessions_stop_taking_turns_once_an_index_is_shared, setup, teardown),
        cmocka_unit_test_setup_teardown(a_first_lock_on_an_empty_database_waits_until_it_joins, setup, teardown),
        cmocka_unit_test_setup_teardown(an_older_client_must_reset_a_shared_index, setup, teardown),
        cmocka_unit_test_setup_teardown(an_older_client_must_reset_an_index_that_was_shared_during_its_wait, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(only_new_processes_wait_behind_an_older_client, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
