/* Tests the keeper's decisions, without processes or a clock. */
#include "fsd/keeper/keeper_policy.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct keeper_policy policy;
static struct keeper_peer *chosen;
static int64_t now_ms;

#define EXPECT(action) assert_int_equal(keeper_policy_next(&policy, now_ms, &chosen), action)

static int begin(void **state)
{
    (void)state;
    now_ms = 1000;
    policy = (struct keeper_policy){.has_mount = true};
    for (int i = 0; i < KEEPER_PEERS_MAX; i++)
        policy.peers[i].state = PEER_FREE;
    return 0;
}

static struct keeper_peer *add_peer(enum keeper_peer_state state)
{
    struct keeper_peer *peer = keeper_policy_find(&policy, PEER_FREE);
    *peer = (struct keeper_peer){.state = state};
    return peer;
}

/* Advances the time to the next deadline, and checks that the keeper does nothing earlier. */
static void expect_wait(int64_t delay_ms)
{
    assert_int_equal(keeper_policy_deadline_ms(&policy, now_ms), now_ms + delay_ms);
    now_ms += delay_ms - 1;
    EXPECT(KEEPER_DO_WAIT);
    now_ms++;
}

static void crash_and_expect_delay(int64_t delay_ms)
{
    keeper_policy_on_fault(&policy, now_ms);
    if (delay_ms)
        expect_wait(delay_ms);
    EXPECT(KEEPER_DO_SPAWN);
    assert_null(chosen);
}

static void backoff_grows_with_each_crash_up_to_two_seconds(void **state)
{
    (void)state;
    for (int64_t delay_ms = 0; delay_ms <= 2000; delay_ms += 100)
        crash_and_expect_delay(delay_ms);
    crash_and_expect_delay(2000);
}

static void backoff_ends_after_ten_seconds_without_a_crash(void **state)
{
    (void)state;
    crash_and_expect_delay(0);
    now_ms = policy.last_fault_ms + 10000;
    crash_and_expect_delay(100);
    now_ms = policy.last_fault_ms + 10001;
    crash_and_expect_delay(0);
    crash_and_expect_delay(100);
}

static void failed_starts_are_retried_indefinitely_at_least_every_two_seconds(void **state)
{
    (void)state;
    for (int64_t count = 0; count < 1000; count++) {
        keeper_policy_on_failed_start(&policy, now_ms);
        if (count)
            expect_wait(count < 20 ? count * 100 : 2000);
        EXPECT(KEEPER_DO_SPAWN);
    }
}

static void restart_without_a_daemon_runs_only_after_a_failed_start(void **state)
{
    (void)state;
    const struct keeper_peer *command = add_peer(PEER_QUEUED);
    EXPECT(KEEPER_DO_SPAWN);
    assert_null(chosen);
    keeper_policy_on_failed_start(&policy, now_ms);
    EXPECT(KEEPER_DO_SPAWN);
    assert_ptr_equal(chosen, command);
    add_peer(PEER_REQUESTING);
    EXPECT(KEEPER_DO_SPAWN);
    assert_null(chosen);
}

static void restart_spawns_one_child_once_the_daemon_serves(void **state)
{
    (void)state;
    struct keeper_peer *daemon = add_peer(PEER_STARTING), *command = add_peer(PEER_QUEUED);
    EXPECT(KEEPER_DO_WAIT);
    daemon->state = PEER_SERVING;
    EXPECT(KEEPER_DO_SPAWN);
    assert_ptr_equal(chosen, command);
    add_peer(PEER_CONNECTED)->is_child = true;
    EXPECT(KEEPER_DO_WAIT);
}

static void full_peer_table_prevents_a_spawn(void **state)
{
    (void)state;
    for (int i = 0; i < KEEPER_PEERS_MAX; i++) {
        EXPECT(KEEPER_DO_SPAWN);
        add_peer(PEER_EXITING);
    }
    EXPECT(KEEPER_DO_WAIT);
}

static void successors_take_over_one_at_a_time(void **state)
{
    (void)state;
    struct keeper_peer *daemon = add_peer(PEER_SERVING), *first = add_peer(PEER_WAITING);
    const struct keeper_peer *second = add_peer(PEER_WAITING);
    EXPECT(KEEPER_DO_OFFER);
    assert_ptr_equal(chosen, first);
    first->state = PEER_CHECKING;
    EXPECT(KEEPER_DO_WAIT);
    first->state = PEER_ACCEPTED;
    EXPECT(KEEPER_DO_WAIT);
    daemon->state = PEER_EXITING;
    EXPECT(KEEPER_DO_START);
    assert_ptr_equal(chosen, first);
    first->state = PEER_STARTING;
    EXPECT(KEEPER_DO_WAIT);
    first->state = PEER_SERVING;
    EXPECT(KEEPER_DO_OFFER);
    assert_ptr_equal(chosen, second);
}

static void peer_is_dropped_at_its_deadline(void **state)
{
    (void)state;
    add_peer(PEER_SERVING);
    struct keeper_peer *successor = add_peer(PEER_CHECKING);
    successor->deadline_ms = now_ms + 30;
    add_peer(PEER_CONNECTED)->deadline_ms = now_ms + 50;
    expect_wait(30);
    EXPECT(KEEPER_DO_DROP);
    assert_ptr_equal(chosen, successor);
}

static void requests_fail_if_a_successor_needs_a_blocked_daemon_to_exit(void **state)
{
    (void)state;
    struct keeper_peer *daemon = add_peer(PEER_EXITING), *successor = add_peer(PEER_CHECKING);
    daemon->deadline_ms = now_ms;
    successor->is_child = successor->needs_exit = true;
    EXPECT(KEEPER_DO_WAIT);
    successor->state = PEER_ACCEPTED;
    EXPECT(KEEPER_DO_FAIL_REQUESTS);
    *daemon = (struct keeper_peer){.state = PEER_FREE};
    EXPECT(KEEPER_DO_START);
}

static void outside_keeper_fails_requests_until_a_successor_arrives(void **state)
{
    (void)state;
    policy.is_outside = true;
    add_peer(PEER_EXITING)->deadline_ms = now_ms + 200;
    expect_wait(200);
    EXPECT(KEEPER_DO_FAIL_REQUESTS);
    add_peer(PEER_CHECKING);
    EXPECT(KEEPER_DO_WAIT);
}

static void outside_keeper_unblocks_callers_after_timeo(void **state)
{
    (void)state;
    policy.is_outside = true;
    policy.unblock_ms = now_ms + 5000;
    expect_wait(5000);
    EXPECT(KEEPER_DO_UNBLOCK);
    assert_int_equal(keeper_policy_deadline_ms(&policy, now_ms), INT64_MAX);
    add_peer(PEER_CHECKING);
    EXPECT(KEEPER_DO_WAIT);
}

static void ending_keeper_drops_successors_and_exits_after_its_daemon(void **state)
{
    (void)state;
    struct keeper_peer *daemon = add_peer(PEER_SERVING), *successor = add_peer(PEER_ACCEPTED);
    policy.is_ending = true;
    EXPECT(KEEPER_DO_DROP);
    assert_ptr_equal(chosen, successor);
    successor->state = PEER_FREE;
    EXPECT(KEEPER_DO_WAIT);
    *daemon = (struct keeper_peer){.state = PEER_EXITING, .deadline_ms = now_ms + 200};
    expect_wait(200);
    EXPECT(KEEPER_DO_FAIL_REQUESTS);
    *daemon = (struct keeper_peer){.state = PEER_FREE};
    EXPECT(KEEPER_DO_EXIT);
}

#define TEST(name) cmocka_unit_test_setup(name, begin)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(backoff_grows_with_each_crash_up_to_two_seconds),
        TEST(backoff_ends_after_ten_seconds_without_a_crash),
        TEST(failed_starts_are_retried_indefinitely_at_least_every_two_seconds),
        TEST(restart_without_a_daemon_runs_only_after_a_failed_start),
        TEST(restart_spawns_one_child_once_the_daemon_serves),
        TEST(full_peer_table_prevents_a_spawn),
        TEST(successors_take_over_one_at_a_time),
        TEST(peer_is_dropped_at_its_deadline),
        TEST(requests_fail_if_a_successor_needs_a_blocked_daemon_to_exit),
        TEST(outside_keeper_fails_requests_until_a_successor_arrives),
        TEST(outside_keeper_unblocks_callers_after_timeo),
        TEST(ending_keeper_drops_successors_and_exits_after_its_daemon),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
