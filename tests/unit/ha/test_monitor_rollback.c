/* Tests how a monitor treats members that were rolled back, and the minimum of the in-sync set. */
#include "tests/unit/ha/monitor_fixture.h"

static void a_restart_of_a_member_that_had_timed_out_does_not_delay_the_failover(void **state)
{
    (void)state;
    advance(MONITOR_TIMEOUT_MS);
    monitor_on_register_error(&f.monitor, "no majority", f.now_ms);
    monitor_on_node_error(&f.monitor, "a:1", ERROR_CAUSE_NONE, "timed out");
    monitor_on_node_error(&f.monitor, "b:1", ERROR_CAUSE_NONE, "timed out");
    step();
    monitor_on_register_value(&f.monitor, &f.membership, f.now_ms);
    f.nodes[B].process++;
    receive_status(B, 0);
    monitor_on_vote(&f.monitor, OTHER_SENTINEL, EPOCH, f.now_ms);
    step();
    assert_int_equal(f.monitor.phase, MONITOR_READ_CONFIG);
}

static void only_a_reason_that_waits_for_a_daemon_is_attributed_to_it(void **state)
{
    (void)state;
    f.nodes[A].is_serving = false;
    f.nodes[A].awaits_catch_up = true;
    advance(10000);
    receive_status(A, 0);
    strcpy(f.peers.entries[1].last_error, "refused");
    assert_true(health_check_reports("danger", "a replica is catching up"));
    assert_false(f.is_attributed);
    monitor_on_register_error(&f.monitor, "no majority", f.now_ms);
    step();
    strcpy(f.peers.entries[2].last_error, "refused");
    assert_true(health_check_reports("danger", "no majority"));
    assert_true(f.is_attributed);
    f.peers.are_acceptors = false;
    assert_true(health_check_reports("danger", "no majority"));
    assert_false(f.is_attributed);
}

static void a_primary_at_the_minimum_is_not_to_be_replaced_by_a_promotion(void **state)
{
    (void)state;
    for (int catches_up = 0; catches_up <= 1; catches_up++) {
        set_up(NULL);
        f.membership.config.version++;
        f.membership.config.members[C].in_sync = false;
        monitor_on_register_value(&f.monitor, &f.membership, f.now_ms);
        monitor_on_node_error(&f.monitor, "b:1", ERROR_CAUSE_NONE, "connection refused");
        fail_primary();
        f.nodes[A].role = ROLE_PRIMARY;
        f.nodes[A].min_in_sync = 2;
        f.nodes[A].awaits_catch_up = catches_up;
        advance(1100);
        monitor_on_vote(&f.monitor, OTHER_SENTINEL, EPOCH, f.now_ms);
        receive_status(A, 0);
        assert_non_null(strstr(f.monitor.blocked_reason,
                               catches_up ? "wait, or lower min-in-sync" : "start b:1, or lower min-in-sync"));
    }
}

static void an_in_sync_member_that_lacks_committed_records_is_not_promoted(void **state)
{
    (void)state;
    fail_primary();
    f.nodes[A].committed = f.nodes[A].tail;
    f.nodes[B].tail.index--;
    receive_status(A, EPOCH + 1);
    receive_status(B, EPOCH + 1);
    advance(1000);
    assert_promotes(A, CAUSE_FAILOVER);
}

static void an_old_register_value_is_replaced_once_every_member_has_replied(void **state)
{
    struct membership old = f.membership;
    (void)state;
    old.config.version--;
    monitor_on_node_error(&f.monitor, "c:1", ERROR_CAUSE_NONE, "connection refused");
    for (int has_replied = 0; has_replied <= 1; has_replied++) {
        assert_null(f.actions.swap);
        monitor_on_register_hint(&f.monitor);
        advance(200);
        monitor_on_register_value(&f.monitor, &old, f.now_ms);
        receive_status(C, 0);
    }
    assert_non_null(f.actions.swap);
    assert_int_equal(f.actions.swap->config.version, VERSION);
    assert_int_equal(f.actions.expected, VERSION - 1);
}

static void a_diverged_member_is_critical_whichever_side_reports_it(void **state)
{
    (void)state;
    for (int reporter = A; reporter <= B; reporter++) {
        set_up(NULL);
        f.membership.config.version++;
        f.membership.config.members[B].in_sync = false;
        monitor_on_register_value(&f.monitor, &f.membership, f.now_ms);
        assert_false(health_check_reports("danger", ""));
        f.nodes[reporter].diverged_node = B + 1;
        receive_status(reporter, 0);
        assert_true(health_check_reports("danger", "b:1 has acknowledged writes that the primary lacks"));
    }
}

/* A sentinel that was down during the rollback keeps the lost membership if a failover has reused its version. */
static void a_diverged_member_is_critical_although_this_sentinel_lists_it_as_in_sync(void **state)
{
    (void)state;
    for (int reporter = A; reporter <= B; reporter++) {
        set_up(NULL);
        assert_true(f.monitor.membership.config.members[B].in_sync);
        f.nodes[reporter].diverged_node = B + 1;
        receive_status(reporter, 0);
        assert_true(health_check_reports("danger", "b:1 has acknowledged writes that the primary lacks"));
    }
}

static void a_diverged_members_commit_position_does_not_exclude_the_others(void **state)
{
    (void)state;
    f.membership.config.members[C].in_sync = false;
    f.monitor.membership = f.membership;
    f.nodes[C].committed = f.nodes[C].tail = (struct log_position){EPOCH, 200};
    f.nodes[C].diverged_node = C + 1;
    fail_primary();
    receive_status(C, EPOCH + 1);
    receive_status(B, EPOCH + 1);
    assert_promotes(B, CAUSE_FAILOVER);
}

static void a_membership_that_the_register_has_lost_is_critical(void **state)
{
    static const struct {
        uint64_t epoch, version, primary;
        bool is_lost;
    } cases[] = {{EPOCH, VERSION + 1, B + 1, true},
                 {EPOCH + 1, VERSION, B + 1, true},
                 {EPOCH, VERSION + 1, A + 1, false},
                 {EPOCH - 1, VERSION + 1, B + 1, false},
                 {EPOCH, VERSION, B + 1, false}};
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct shard_config *own = &f.nodes[B].membership.config;
        set_up(NULL);
        f.membership.config.version++;
        f.membership.config.members[B].in_sync = false;
        monitor_on_register_value(&f.monitor, &f.membership, f.now_ms);
        own->epoch = cases[i].epoch;
        own->version = cases[i].version;
        own->primary = cases[i].primary;
        receive_status(B, 0);
        assert_int_equal(health_check_reports("danger", "b:1 knows of a failover"), cases[i].is_lost);
    }
}

static void a_primary_that_fails_just_after_a_catch_up_is_replaced_in_time(void **state)
{
    (void)state;
    f.nodes[A].awaits_catch_up = true;
    receive_status(A, 0);
    fail_primary();
}

static void a_failover_keeps_the_old_primary_in_sync_if_min_in_sync_requires_it(void **state)
{
    (void)state;
    fail_primary();
    f.nodes[B].min_in_sync = f.nodes[C].min_in_sync = NODES;
    receive_status(B, EPOCH + 1);
    receive_status(C, EPOCH + 1);
    assert_promotes(B, CAUSE_FAILOVER);
    assert_true(f.actions.swap->config.members[A].in_sync);
}

/* B is ready, and the primary is considered down by a quorum for this long. Returns whether a failover has begun. */
static bool fails_over_within(int64_t ms, bool has_third_member)
{
    f.monitor.keeps_min_in_sync = true;
    f.nodes[B].min_in_sync = f.nodes[C].min_in_sync = 2;
    for (int64_t end_ms = f.now_ms + ms; f.now_ms < end_ms && f.monitor.phase != MONITOR_READ_CONFIG;) {
        advance(100);
        if (has_third_member)
            receive_status(C, 0);
        else
            monitor_on_node_error(&f.monitor, "c:1", ERROR_CAUSE_NONE, "connection refused");
        monitor_on_vote(&f.monitor, OTHER_SENTINEL, EPOCH, f.now_ms);
        receive_status(B, 0);
    }
    return f.monitor.phase == MONITOR_READ_CONFIG;
}

static void a_failover_waits_for_a_member_that_is_loading(void **state)
{
    (void)state;
    f.nodes[C].is_loading = f.nodes[C].is_loading_from_disk = true;
    assert_false(fails_over_within(60000, true));
    assert_non_null(strstr(f.monitor.blocked_reason, "wait until they have loaded"));
    f.nodes[C].is_loading = f.nodes[C].is_loading_from_disk = false;
    assert_true(fails_over_within(100, true));
}

static void a_failover_waits_only_briefly_for_a_member_that_is_down_or_corrupt(void **state)
{
    (void)state;
    for (int is_corrupt = 0; is_corrupt <= 1; is_corrupt++) {
        set_up(NULL);
        f.nodes[C].is_loading = is_corrupt;
        assert_false(fails_over_within(3000, is_corrupt));
        assert_true(fails_over_within(1000, is_corrupt));
    }
}

/* If these promises counted, every member would seem to have lost its log, and the failover would be unclean. */
static void a_promise_from_an_earlier_incarnation_does_not_count(void **state)
{
    (void)state;
    for (int i = 0; i < NODES; i++)
        f.membership.config.members[i].incarnation++;
    f.membership.config.version++;
    fail_primary();
    for (int i = 0; i < NODES; i++)
        receive_status(i, EPOCH + 1);
    advance(1000);
    assert_null(f.actions.swap);

    f.nodes[B].incarnation++;
    receive_status(B, EPOCH + 1);
    advance(200);
    assert_non_null(f.actions.swap);
    assert_int_equal(f.actions.swap->config.cause, CAUSE_FAILOVER);
}

static void the_old_primary_may_continue_with_priority_0(void **state)
{
    (void)state;
    fail_primary();
    for (int i = 0; i < NODES; i++) {
        f.nodes[i].priority = 0;
        receive_status(i, EPOCH + 1);
    }
    assert_promotes(A, CAUSE_FAILOVER);
}

static void a_catch_up_delays_a_failover_only_if_the_primary_could_then_serve(void **state)
{
    enum { NONE, OLD_EPOCH, NO_REGISTER, FAILING_DISK, CASES };
    for (int i = 0; i < CASES; i++) {
        set_up(state);
        f.nodes[A].is_serving = false;
        f.nodes[A].awaits_catch_up = true;
        f.nodes[A].membership.config.epoch -= i == OLD_EPOCH;
        f.nodes[A].register_unreachable = i == NO_REGISTER;
        f.nodes[A].disk_health = i == FAILING_DISK ? DISK_FAILING : DISK_HEALTHY;

        advance(settings.down_after_ms);
        monitor_on_vote(&f.monitor, OTHER_SENTINEL, EPOCH, f.now_ms);
        receive_status(A, 0);

        assert_int_equal(f.monitor.phase, i == NONE ? MONITOR_SDOWN : MONITOR_READ_CONFIG);
    }
}

static void a_clusters_primary_is_cut_off_if_only_it_cannot_reach_the_register(void **state)
{
    enum { NONE, NO_CLUSTER, REACHES_REGISTER, READS_FAIL, NO_SUCCESSOR, CASES };
    for (int i = 0; i < CASES; i++) {
        struct status_request request;
        set_up(state);
        f.monitor.map_entry.cluster = i != NO_CLUSTER;
        f.nodes[A].register_unreachable = i != REACHES_REGISTER;
        f.nodes[B].priority = f.nodes[C].priority = i != NO_SUCCESSOR;

        for (int round = 0; round < 100; round++) {
            advance(100);
            for (int node = C; node >= A; node--)
                receive_status(node, 0);
            if (f.monitor.call_pending && i == READS_FAIL)
                monitor_on_register_error(&f.monitor, "timed out", f.now_ms);
            else if (f.monitor.call_pending)
                monitor_on_register_value(&f.monitor, &f.membership, f.now_ms);
        }

        monitor_build_request(&f.monitor, A, &request);
        assert_int_equal(request.links.ratings[A].penalty, i == NONE ? LINK_PENALTY_CUT_OFF : 0);
    }
}

#define TEST(name) cmocka_unit_test_setup(name, set_up)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(only_a_reason_that_waits_for_a_daemon_is_attributed_to_it, set_up),
        TEST(a_restart_of_a_member_that_had_timed_out_does_not_delay_the_failover),
        TEST(a_primary_at_the_minimum_is_not_to_be_replaced_by_a_promotion),
        TEST(a_failover_waits_for_a_member_that_is_loading),
        TEST(a_failover_waits_only_briefly_for_a_member_that_is_down_or_corrupt),
        TEST(an_in_sync_member_that_lacks_committed_records_is_not_promoted),
        TEST(an_old_register_value_is_replaced_once_every_member_has_replied),
        TEST(a_diverged_member_is_critical_whichever_side_reports_it),
        TEST(a_diverged_member_is_critical_although_this_sentinel_lists_it_as_in_sync),
        TEST(a_diverged_members_commit_position_does_not_exclude_the_others),
        TEST(a_membership_that_the_register_has_lost_is_critical),
        TEST(a_primary_that_fails_just_after_a_catch_up_is_replaced_in_time),
        TEST(a_failover_keeps_the_old_primary_in_sync_if_min_in_sync_requires_it),
        TEST(a_promise_from_an_earlier_incarnation_does_not_count),
        TEST(the_old_primary_may_continue_with_priority_0),
        TEST(a_catch_up_delays_a_failover_only_if_the_primary_could_then_serve),
        TEST(a_clusters_primary_is_cut_off_if_only_it_cannot_reach_the_register),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
