/* Tests the commit queue, which releases each waiting reply once and in order, and the rules that trigger snapshots. */
#include "kvcore/base/error.h"
#include "kvcore/engine/store_config.h"
#include "kvcore/engine/writer/commit_queue.h"

#include <setjmp.h>
#include <stddef.h>

#include <cmocka.h>

enum { WAITS = 5 };

struct waiter {
    struct commit_wait wait;
    int releases, error;
};

static struct waiter waiters[WAITS];
static int order[WAITS], order_count;

static void on_release(struct commit_wait *wait, int error)
{
    struct waiter *waiter = (struct waiter *)wait;
    waiter->releases++;
    waiter->error = error;
    order[order_count++] = (int)(waiter - waiters);
}

static void park(struct commit_queue *queue, int i, uint64_t index, bool reads)
{
    waiters[i] = (struct waiter){.wait = {.on_release = on_release, .index = index, .reads = reads}};
    commit_queue_add(queue, &waiters[i].wait);
}

static int setup(void **state)
{
    (void)state;
    order_count = 0;
    return 0;
}

static void waiters_are_released_by_index_then_by_arrival(void **state)
{
    (void)state;
    struct commit_queue queue = {0};
    park(&queue, 0, 10, false);
    park(&queue, 1, 12, false);
    park(&queue, 2, 10, true);
    park(&queue, 3, 11, true);
    commit_queue_release(&queue, 9);
    assert_int_equal(order_count, 0);
    commit_queue_release(&queue, 11);
    assert_int_equal(order_count, 3);
    assert_int_equal(order[0], 0);
    assert_int_equal(order[1], 2);
    assert_int_equal(order[2], 3);
    assert_int_equal(queue.count, 1);
    commit_queue_release(&queue, 100);
    assert_int_equal(order[3], 1);
    assert_null(queue.first);
    assert_null(queue.last);
}

static void failure_fails_writes_and_releases_reads(void **state)
{
    (void)state;
    struct commit_queue queue = {0};
    park(&queue, 0, 1, false);
    park(&queue, 1, 2, true);
    commit_queue_fail(&queue, -EIO);
    assert_int_equal(waiters[0].error, -EIO);
    assert_int_equal(waiters[1].error, 0);
    assert_int_equal(waiters[1].releases, 1);
    assert_int_equal(queue.count, 0);
}

static struct commit_queue retry_queue;

static void wait_again(struct commit_wait *wait, int error)
{
    on_release(wait, error);
    commit_queue_add(&retry_queue, wait);
}

static void requeued_waiter_does_not_hide_a_failure_from_others(void **state)
{
    (void)state;
    retry_queue = (struct commit_queue){0};
    for (int i = 0; i < WAITS; i++)
        park(&retry_queue, i, (uint64_t)i, false);
    waiters[0].wait.on_release = waiters[1].wait.on_release = wait_again;
    commit_queue_fail(&retry_queue, -EIO);
    assert_int_equal(order_count, WAITS);
    assert_int_equal(retry_queue.count, 2);
    for (int i = 0; i < WAITS; i++)
        assert_int_equal(waiters[i].releases, 1);
}

static void removed_waiter_gets_no_callback(void **state)
{
    (void)state;
    struct commit_queue queue = {0};
    for (int i = 0; i < WAITS; i++)
        park(&queue, i, (uint64_t)i, false);
    commit_queue_remove(&waiters[0].wait);
    commit_queue_remove(&waiters[2].wait);
    commit_queue_remove(&waiters[4].wait);
    commit_queue_release(&queue, 100);
    assert_int_equal(order_count, 2);
    assert_int_equal(waiters[2].releases, 0);
    assert_int_equal(waiters[1].releases + waiters[3].releases, 2);
}

static struct snapshot_policy policy_of(const char *rules)
{
    struct snapshot_policy policy = {0};
    struct errmsg errmsg;
    assert_int_equal(snapshot_rules_parse(&policy, rules, &errmsg), 0);
    return policy;
}

static void save_rule_needs_both_its_interval_and_its_writes(void **state)
{
    (void)state;
    struct snapshot_policy policy = policy_of("900 1 60:100");
    struct snapshots_state at = {.index = 1, .last_ms = 1000};
    assert_int_equal(policy.rule_count, 2);
    assert_int_equal(snapshots_due(&policy, &at, 1000 + 899999), SNAPSHOT_NOT_DUE);
    assert_int_equal(snapshots_due(&policy, &at, 1000 + 900000), SNAPSHOT_RULE);
    at.index = 100;
    assert_int_equal(snapshots_due(&policy, &at, 1000 + 60000), SNAPSHOT_RULE);
    at.last_index = 1;
    assert_int_equal(snapshots_due(&policy, &at, 1000 + 60000), SNAPSHOT_NOT_DUE);
    at.last_index = 100;
    assert_int_equal(snapshots_due(&policy, &at, INT64_MAX / 2), SNAPSHOT_NOT_DUE);
}

static void log_growth_request_or_log_failure_triggers_a_snapshot(void **state)
{
    (void)state;
    struct snapshot_policy policy = policy_of("");
    struct snapshots_state at = {.index = 9, .last_index = 5, .last_bytes = 50 << 20, .log_bytes = 90 << 20};
    assert_int_equal(snapshots_due(&policy, &at, 1), SNAPSHOT_NOT_DUE);
    at.log_bytes = 101 << 20;
    at.data_bytes = 102 << 20;
    assert_int_equal(snapshots_due(&policy, &at, 1), SNAPSHOT_NOT_DUE);
    at.data_bytes = 100 << 20;
    assert_int_equal(snapshots_due(&policy, &at, 1), SNAPSHOT_GROWTH);
    at.requested = true;
    at.requested_index = 9;
    assert_int_equal(snapshots_due(&policy, &at, 1), SNAPSHOT_REQUESTED);
    at.log_failed = true;
    assert_int_equal(snapshots_due(&policy, &at, 1), SNAPSHOT_REPAIR);
    at.failed_ms = 10;
    assert_int_equal(snapshots_due(&policy, &at, 10 + SNAPSHOTS_RETRY_MS - 1), SNAPSHOT_NOT_DUE);
    assert_int_equal(snapshots_due(&policy, &at, 10 + SNAPSHOTS_RETRY_MS), SNAPSHOT_REPAIR);
}

static void invalid_settings_are_rejected_with_a_message(void **state)
{
    (void)state;
    static const char *const wrong[][2] = {{"save", "900"},         {"save", "0 1"},           {"save", "900 x"},
                                           {"save", "-1 5"},        {"durability", "soon"},    {"persistence", ""},
                                           {"keep-snapshots", "0"}, {"snapshot-at-exit", "1"}, {"other", "1"}};
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
        struct store_config config;
        struct errmsg errmsg = {0};
        store_config_init(&config);
        assert_int_equal(settings_set(&store_config_table, &config, wrong[i][0], wrong[i][1], &errmsg), -EINVAL);
        assert_non_null(strstr(errmsg.text, wrong[i][0]));
    }
}

static void snapshot_persistence_saves_at_exit_by_default(void **state)
{
    (void)state;
    struct store_config config;
    struct errmsg errmsg;
    store_config_init(&config);
    assert_int_equal(settings_set(&store_config_table, &config, "persistence", "snapshots", &errmsg), 0);
    store_config_finalize(&config);
    assert_true(config.snapshots.at_exit);
    assert_int_equal(settings_set(&store_config_table, &config, "snapshot-at-exit", "no", &errmsg), 0);
    store_config_finalize(&config);
    assert_false(config.snapshots.at_exit);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(waiters_are_released_by_index_then_by_arrival, setup),
        cmocka_unit_test_setup(failure_fails_writes_and_releases_reads, setup),
        cmocka_unit_test_setup(requeued_waiter_does_not_hide_a_failure_from_others, setup),
        cmocka_unit_test_setup(removed_waiter_gets_no_callback, setup),
        cmocka_unit_test(save_rule_needs_both_its_interval_and_its_writes),
        cmocka_unit_test(log_growth_request_or_log_failure_triggers_a_snapshot),
        cmocka_unit_test(invalid_settings_are_rejected_with_a_message),
        cmocka_unit_test(snapshot_persistence_saves_at_exit_by_default),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
