/* Tests the queue of waiting lock requests against its rules, applied naively, and counts the work of long queues. */
#include "kvcore/base/error.h"
#include "kvcore/locks/locks.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

enum { SESSIONS = 3, OWNERS = 3, FILES = 2, BYTES = 8, WAITS = 12, HELD_MAX = 256, STEPS = 30000 };
enum { MANY = 4096, STEPS_EACH_MAX = 100 };

struct request {
    struct lock_wait wait; /* first */
    struct lock_spec claim;
    uint64_t node;
    uint64_t arrival; /* 0: it does not wait */
};

struct held {
    uint64_t node;
    struct lock_spec claim;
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
    for (size_t i = 0; i <= MANY; i++)
        locks_cancel_all(&f.locks, &f.lockers[i]);
    for (size_t i = 0; i <= MANY; i++)
        locks_drop_all(&f.locks, &f.lockers[i]);
    locks_close(&f.locks);
    return 0;
}

/* --- the rules --- */

static bool add_held(void *user, uint64_t node, const struct lock_spec *claim, bool waits)
{
    (void)user;
    assert_true(f.held_count < HELD_MAX);
    if (!waits)
        f.held[f.held_count++] = (struct held){node, *claim};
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

static bool conflict(uint64_t node, const struct lock_spec *a, uint64_t other_node, const struct lock_spec *b)
{
    return node == other_node && (a->kind == LOCK_FLOCK) == (b->kind == LOCK_FLOCK) && !is_same_owner(a, b) &&
           !(a->shared && b->shared) && a->start <= b->last && b->start <= a->last;
}

static bool is_blocked(uint64_t node, const struct lock_spec *claim)
{
    for (size_t i = 0; i < f.held_count; i++)
        if (conflict(node, claim, f.held[i].node, &f.held[i].claim))
            return true;
    return false;
}

static bool is_queued_behind(uint64_t node, const struct lock_spec *claim, uint64_t arrival)
{
    for (size_t i = 0; i < f.held_count; i++)
        if (f.held[i].claim.locker == claim->locker && (f.held[i].claim.pid == claim->pid || !f.held[i].claim.pid))
            return false;
    for (const struct request *other = f.requests; other < f.requests + WAITS; other++)
        if (other->arrival && other->arrival < arrival && conflict(node, claim, other->node, &other->claim))
            return true;
    return false;
}

static bool leads_to(uint64_t node, const struct lock_spec *claim, const struct lock_spec *goal, bool *visited)
{
    for (const struct held *held = f.held; held < f.held + f.held_count; held++) {
        if (!conflict(node, claim, held->node, &held->claim))
            continue;
        if (is_same_owner(&held->claim, goal))
            return true;
        for (size_t i = 0; i < WAITS; i++) {
            const struct request *next = &f.requests[i];
            if (visited[i] || !next->arrival || next->claim.kind != LOCK_POSIX ||
                !is_same_owner(&next->claim, &held->claim))
                continue;
            visited[i] = true;
            if (leads_to(next->node, &next->claim, goal, visited))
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

static int take(struct request *request, uint64_t node, struct lock_spec claim)
{
    *request = (struct request){.wait.on_granted = on_granted, .claim = claim, .node = node};
    int rc = locks_acquire(&f.locks, node, &claim, &request->wait);
    request->arrival = rc == 1 ? ++f.arrivals : 0;
    return rc;
}

static struct lock_spec random_claim(struct rng *chance)
{
    struct lock_spec claim = {.locker = &f.lockers[rng_below(chance, SESSIONS)],
                              .owner = rng_below(chance, OWNERS),
                              .last = UINT64_MAX,
                              .kind = (enum lock_kind)rng_below(chance, 3),
                              .shared = rng_below(chance, 2)};
    claim.pid = (uint32_t)claim.owner;
    if (claim.kind != LOCK_FLOCK) {
        claim.start = rng_below(chance, BYTES);
        claim.last = claim.start + rng_below(chance, BYTES / 2);
    }
    return claim;
}

static void take_as_the_rules_say(struct request *request, uint64_t node, struct lock_spec claim)
{
    bool visited[WAITS] = {0}, converts = claim.kind == LOCK_FLOCK && locks_has_own(&f.locks, node, &claim);
    int expected = is_blocked(node, &claim) || is_queued_behind(node, &claim, UINT64_MAX);
    if (claim.kind == LOCK_POSIX && leads_to(node, &claim, &claim, visited))
        expected = -EDEADLK;
    int rc = take(request, node, claim);
    if (!converts)
        assert_int_equal(rc, expected);
}

static void no_locks_conflict_and_no_request_waits_without_a_reason(void **state)
{
    (void)state;
    struct rng chance = rng_start(__func__);
    for (int step = 0; step < STEPS; step++) {
        struct lock_spec claim = random_claim(&chance);
        struct request *request = &f.requests[rng_below(&chance, WAITS)];
        uint64_t node = 1 + rng_below(&chance, FILES), action = rng_below(&chance, 40);
        if (action == 0) {
            for (size_t i = 0; i < WAITS; i++)
                if (f.requests[i].claim.locker == claim.locker)
                    f.requests[i].arrival = 0;
            locks_cancel_all(&f.locks, claim.locker);
            locks_drop_all(&f.locks, claim.locker);
        } else if (action < 16 && f.held_count) {
            const struct held *held = &f.held[rng_below(&chance, f.held_count)];
            assert_int_equal(locks_release(&f.locks, held->node, action < 5 ? &claim : &held->claim), 0);
        } else if (!request->arrival) {
            take_as_the_rules_say(request, node, claim);
        } else if (action < 20) {
            request->arrival = 0;
            locks_cancel(&f.locks, &request->wait);
        }
        list_held();
        for (size_t i = 0; i < f.held_count; i++)
            assert_false(is_blocked(f.held[i].node, &f.held[i].claim));
        for (request = f.requests; request < f.requests + WAITS; request++)
            assert_true(!request->arrival || is_blocked(request->node, &request->claim) ||
                        is_queued_behind(request->node, &request->claim, request->arrival));
    }
    assert_true(f.grants > STEPS / 50);
}

/* --- work --- */

static struct lock_spec record(size_t session, uint64_t owner, uint64_t start, uint64_t last, bool shared)
{
    return (struct lock_spec){&f.lockers[session], owner, start, last, LOCK_POSIX, shared, 0};
}

static void assert_linear_work(void) { assert_in_range(f.locks.steps, MANY, MANY * STEPS_EACH_MAX); }

static void the_end_of_many_holders_grants_each_waiting_request_in_a_few_steps(void **state)
{
    (void)state;
    for (size_t session = 0; session < 2; session++)
        for (uint64_t i = 0; i < MANY; i++)
            assert_int_equal(take(&f.requests[i], 1, record(session, i, 2 * i, 2 * i, false)), session);
    locks_drop_all(&f.locks, &f.lockers[0]);
    assert_int_equal(f.grants, MANY);
    assert_linear_work();
}

static void pass_one_lock_along(size_t sessions)
{
    for (uint64_t i = 0; i < MANY; i++)
        assert_int_equal(take(&f.requests[i], 1, record(i % sessions, i, 0, 9, sessions > 1 && i % 2)), i > 0);
    for (uint64_t i = 0; i < MANY; i++) {
        assert_int_equal(f.grants, i);
        assert_false(f.requests[i].arrival);
        assert_int_equal(locks_release(&f.locks, 1, &f.requests[i].claim), 0);
    }
    assert_linear_work();
}

static void owners_of_one_session_get_a_lock_in_order_and_in_a_few_steps_each(void **state)
{
    (void)state;
    pass_one_lock_along(1);
}

static void so_do_readers_and_writers_of_many_sessions(void **state)
{
    (void)state;
    pass_one_lock_along(MANY);
}

static void a_deadlock_search_visits_each_lock_once_although_it_blocks_every_request(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < MANY; i++) {
        assert_int_equal(take(&f.requests[0], 1, record(0, i, 0, 0, true)), 0);
        assert_int_equal(take(&f.requests[0], 2, record(1, i, 0, 0, true)), 0);
    }
    assert_int_equal(take(&f.requests[0], 3, record(2, 0, 0, 0, false)), 0);
    for (uint64_t i = 0; i < 64; i++)
        assert_int_equal(take(&f.requests[i], 2, record(0, i, 0, 0, false)), 1);
    f.locks.steps = 0;
    assert_int_equal(take(&f.requests[MANY], 1, record(2, 0, 0, 0, false)), 1);
    assert_in_range(f.locks.steps, MANY, 4 * MANY);
}

static void abandoned_locks_conflict_until_they_are_swept(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < 30; i++)
        assert_int_equal(take(&f.requests[0], 1, record(0, i % 3, 2 * i, 2 * i, false)), 0);
    struct lock_spec all = record(1, 0, 0, UINT64_MAX, false);
    assert_int_equal(take(&f.requests[0], 1, all), 1);
    locks_abandon(&f.locks, &f.lockers[0], 5);
    list_held();
    assert_true(f.locks.held == 25 && f.lockers[0].count == 0 && f.held_count == 0);
    assert_null(locks_test(&f.locks, 1, &all)->locker);
    locks_purge(&f.locks, 24);
    assert_true(f.locks.held == 1 && f.grants == 0);
    locks_purge(&f.locks, 24);
    assert_true(f.grants == 1 && !locks_has_abandoned(&f.locks));
}

int main(void)
{
#define ENTRY(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        ENTRY(no_locks_conflict_and_no_request_waits_without_a_reason),
        ENTRY(the_end_of_many_holders_grants_each_waiting_request_in_a_few_steps),
        ENTRY(owners_of_one_session_get_a_lock_in_order_and_in_a_few_steps_each),
        ENTRY(so_do_readers_and_writers_of_many_sessions),
        ENTRY(a_deadlock_search_visits_each_lock_once_although_it_blocks_every_request),
        ENTRY(abandoned_locks_conflict_until_they_are_swept),
    };
    return cmocka_run_group_tests_name("lock_queue", tests, NULL, NULL);
}
