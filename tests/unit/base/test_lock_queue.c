/* Tests the queue of waiting lock requests against a naive implementation of its rules, and bounds the work done for
 * long queues.
 */
#include "kvcore/base/error.h"
#include "kvcore/locks/locks.h"
#include "kvcore/locks/locks_invariants.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

enum { SESSIONS = 3, OWNERS = 3, FILES = 2, BYTES = 8, WAITS = 12, HELD_MAX = 256, STEPS = 30000 };
enum { MANY = 4096, STEPS_EACH_MAX = 100 };

struct request {
    struct lock_wait wait; /* must be first */
    struct lock_spec spec;
    uint64_t inode;
    uint64_t arrival; /* arrival order, or 0 if not waiting */
};

struct held {
    uint64_t inode;
    struct lock_spec spec;
};

static struct {
    struct locks locks;
    struct locker lockers[MANY + 1];
    struct request requests[2 * MANY];
    struct held held[HELD_MAX];
    size_t held_count;
    uint64_t arrivals, grants;
} f;

static int setup(void **state)
{
    (void)state;
    memset(&f, 0, sizeof f);
    locks_init(&f.locks);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    locks_check_invariants(&f.locks);
    for (size_t i = 0; i <= MANY; i++)
        locks_cancel_all(&f.locks, &f.lockers[i]);
    for (size_t i = 0; i <= MANY; i++)
        locks_drop_all(&f.locks, &f.lockers[i]);
    locks_close(&f.locks);
    return 0;
}

/* --- the rules --- */

static bool add_held(void *user, uint64_t inode, const struct lock_spec *spec, bool waits)
{
    (void)user;
    assert_true(f.held_count < HELD_MAX);
    if (!waits)
        f.held[f.held_count++] = (struct held){inode, *spec};
    return true;
}

static void list_held(void)
{
    f.held_count = 0;
    locks_each(&f.locks, 0, add_held, NULL);
}

static bool is_same_owner(const struct lock_spec *a, const struct lock_spec *b)
{
    return a->locker == b->locker && a->owner == b->owner;
}

static bool conflict(uint64_t inode, const struct lock_spec *a, uint64_t other_inode, const struct lock_spec *b)
{
    return inode == other_inode && (a->kind == LOCK_FLOCK) == (b->kind == LOCK_FLOCK) && !is_same_owner(a, b) &&
           !(a->shared && b->shared) && a->start <= b->last && b->start <= a->last;
}

static bool is_blocked(uint64_t inode, const struct lock_spec *spec)
{
    for (size_t i = 0; i < f.held_count; i++)
        if (conflict(inode, spec, f.held[i].inode, &f.held[i].spec))
            return true;
    return false;
}

static bool is_queued_behind(uint64_t inode, const struct lock_spec *spec, uint64_t arrival)
{
    for (size_t i = 0; i < f.held_count; i++)
        if (f.held[i].spec.locker == spec->locker && (f.held[i].spec.pid == spec->pid || !f.held[i].spec.pid))
            return false;
    for (const struct request *other = f.requests; other < f.requests + WAITS; other++)
        if (other->arrival && other->arrival < arrival && conflict(inode, spec, other->inode, &other->spec))
            return true;
    return false;
}

static bool leads_to(uint64_t inode, const struct lock_spec *spec, const struct lock_spec *goal, bool *visited)
{
    for (const struct held *held = f.held; held < f.held + f.held_count; held++) {
        if (!conflict(inode, spec, held->inode, &held->spec))
            continue;
        if (is_same_owner(&held->spec, goal))
            return true;
        for (size_t i = 0; i < WAITS; i++) {
            const struct request *next = &f.requests[i];
            if (visited[i] || !next->arrival || next->spec.kind != LOCK_POSIX ||
                !is_same_owner(&next->spec, &held->spec))
                continue;
            visited[i] = true;
            if (leads_to(next->inode, &next->spec, goal, visited))
                return true;
        }
    }
    return false;
}

static void on_granted(struct lock_wait *wait, int error)
{
    struct request *request = (struct request *)wait;
    assert_int_equal(error, 0);
    assert_true(request->arrival);
    request->arrival = 0;
    f.grants++;
}

static int acquire(struct request *request, uint64_t inode, struct lock_spec spec)
{
    *request = (struct request){.wait.on_granted = on_granted, .spec = spec, .inode = inode};
    int rc = locks_acquire(&f.locks, inode, &spec, &request->wait);
    request->arrival = rc == 1 ? ++f.arrivals : 0;
    return rc;
}

static struct lock_spec random_spec(struct rng *rng)
{
    struct lock_spec spec = {.locker = &f.lockers[rng_below(rng, SESSIONS)],
                             .owner = rng_below(rng, OWNERS),
                             .last = UINT64_MAX,
                             .kind = (enum lock_kind)rng_below(rng, 3),
                             .shared = rng_below(rng, 2)};
    spec.pid = (uint32_t)spec.owner;
    if (spec.kind != LOCK_FLOCK) {
        spec.start = rng_below(rng, BYTES);
        spec.last = spec.start + rng_below(rng, BYTES / 2);
    }
    return spec;
}

static void acquire_and_check(struct request *request, uint64_t inode, struct lock_spec spec)
{
    bool visited[WAITS] = {0}, converts = spec.kind == LOCK_FLOCK && locks_has_own(&f.locks, inode, &spec);
    int expected = is_blocked(inode, &spec) || is_queued_behind(inode, &spec, UINT64_MAX);
    if (spec.kind == LOCK_POSIX && leads_to(inode, &spec, &spec, visited))
        expected = -EDEADLK;
    int rc = acquire(request, inode, spec);
    if (!converts)
        assert_int_equal(rc, expected);
}

static void no_locks_conflict_and_no_request_waits_without_a_reason(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    for (int step = 0; step < STEPS; step++) {
        struct lock_spec spec = random_spec(&rng);
        struct request *request = &f.requests[rng_below(&rng, WAITS)];
        uint64_t inode = 1 + rng_below(&rng, FILES), action = rng_below(&rng, 40);
        if (action == 0) {
            for (size_t i = 0; i < WAITS; i++)
                if (f.requests[i].spec.locker == spec.locker)
                    f.requests[i].arrival = 0;
            locks_cancel_all(&f.locks, spec.locker);
            locks_drop_all(&f.locks, spec.locker);
        } else if (action < 16 && f.held_count) {
            const struct held *held = &f.held[rng_below(&rng, f.held_count)];
            assert_int_equal(locks_release(&f.locks, held->inode, action < 5 ? &spec : &held->spec), 0);
        } else if (!request->arrival) {
            acquire_and_check(request, inode, spec);
        } else if (action < 20) {
            request->arrival = 0;
            locks_cancel(&f.locks, &request->wait);
        }
        locks_check_invariants(&f.locks);
        list_held();
        for (size_t i = 0; i < f.held_count; i++)
            assert_false(is_blocked(f.held[i].inode, &f.held[i].spec));
        for (request = f.requests; request < f.requests + WAITS; request++)
            assert_true(!request->arrival || is_blocked(request->inode, &request->spec) ||
                        is_queued_behind(request->inode, &request->spec, request->arrival));
    }
    assert_true(f.grants > STEPS / 50);
}

/* --- complexity --- */

static struct lock_spec record(size_t session, uint64_t owner, uint64_t start, uint64_t last, bool shared)
{
    return (struct lock_spec){&f.lockers[session], owner, start, last, LOCK_POSIX, shared, .pid = 0};
}

static void assert_linear_work(void) { assert_in_range(f.locks.steps, MANY, MANY * STEPS_EACH_MAX); }

static void dropping_many_locks_grants_each_waiter_in_a_few_steps(void **state)
{
    (void)state;
    for (size_t session = 0; session < 2; session++)
        for (uint64_t i = 0; i < MANY; i++)
            assert_int_equal(acquire(&f.requests[i], 1, record(session, i, 2 * i, 2 * i, false)), session);
    locks_drop_all(&f.locks, &f.lockers[0]);
    assert_int_equal(f.grants, MANY);
    assert_linear_work();
}

static void pass_one_lock_along(size_t sessions)
{
    for (uint64_t i = 0; i < MANY; i++)
        assert_int_equal(acquire(&f.requests[i], 1, record(i % sessions, i, 0, 9, sessions > 1 && i % 2)), i > 0);
    for (uint64_t i = 0; i < MANY; i++) {
        assert_int_equal(f.grants, i);
        assert_false(f.requests[i].arrival);
        assert_int_equal(locks_release(&f.locks, 1, &f.requests[i].spec), 0);
    }
    assert_linear_work();
}

static void owners_of_one_session_get_a_lock_in_order_and_in_a_few_steps_each(void **state)
{
    (void)state;
    pass_one_lock_along(1);
}

static void many_sessions_get_a_lock_in_order_and_in_a_few_steps_each(void **state)
{
    (void)state;
    pass_one_lock_along(MANY);
}

static void a_deadlock_search_visits_each_lock_once_although_it_blocks_every_request(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < MANY; i++) {
        assert_int_equal(acquire(&f.requests[0], 1, record(0, i, 0, 0, true)), 0);
        assert_int_equal(acquire(&f.requests[0], 2, record(1, i, 0, 0, true)), 0);
    }
    assert_int_equal(acquire(&f.requests[0], 3, record(2, 0, 0, 0, false)), 0);
    for (uint64_t i = 0; i < 64; i++)
        assert_int_equal(acquire(&f.requests[i], 2, record(0, i, 0, 0, false)), 1);
    f.locks.steps = 0;
    assert_int_equal(acquire(&f.requests[MANY], 1, record(2, 0, 0, 0, false)), 1);
    assert_in_range(f.locks.steps, MANY, 4 * MANY);
}

static void abandoned_locks_conflict_until_they_are_purged(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < 30; i++)
        assert_int_equal(acquire(&f.requests[0], 1, record(0, i % 3, 2 * i, 2 * i, false)), 0);
    struct lock_spec all = record(1, 0, 0, UINT64_MAX, false);
    assert_int_equal(acquire(&f.requests[0], 1, all), 1);
    locks_abandon(&f.locks, &f.lockers[0], 5);
    locks_check_invariants(&f.locks);
    list_held();
    assert_true(f.locks.held == 25 && f.lockers[0].count == 0 && f.held_count == 0);
    assert_null(locks_test(&f.locks, 1, &all)->locker);
    locks_purge(&f.locks, 24);
    assert_true(f.locks.held == 1 && f.grants == 0);
    locks_check_invariants(&f.locks);
    locks_purge(&f.locks, 24);
    assert_true(f.grants == 1 && !locks_has_abandoned(&f.locks));
}

int main(void)
{
#define ENTRY(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        ENTRY(no_locks_conflict_and_no_request_waits_without_a_reason),
        ENTRY(dropping_many_locks_grants_each_waiter_in_a_few_steps),
        ENTRY(owners_of_one_session_get_a_lock_in_order_and_in_a_few_steps_each),
        ENTRY(many_sessions_get_a_lock_in_order_and_in_a_few_steps_each),
        ENTRY(a_deadlock_search_visits_each_lock_once_although_it_blocks_every_request),
        ENTRY(abandoned_locks_conflict_until_they_are_purged),
    };
    return cmocka_run_group_tests_name("lock_queue", tests, NULL, NULL);
}
