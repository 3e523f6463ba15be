/* Tests the guards of shard.h that tests/sim/shard does not reach. */
#include "tests/support/shard_fixture.h"

static void a_switchover_needs_the_listed_incarnation_of_an_in_sync_member(void **state)
{
    const struct shard_peer rebooted = {.node = OTHER, .incarnation = 2, .matched = FIRST_INDEX};
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    begin_epoch(&shard);
    assert_false(shard_switch_over(&shard, THIRD, START_MS, &actions));

    shard_handle_ack(&shard, 1, ACK(THIRD, FIRST_INDEX, START_MS), START_MS, &actions);
    assert_false(shard_switch_over(&shard, THIRD, START_MS, &actions));

    shard_handle_ack(&shard, 1, &rebooted, START_MS, &actions);
    assert_false(shard_switch_over(&shard, OTHER, START_MS, &actions));
    assert_int_equal(shard.role, ROLE_PRIMARY);
}

static void only_a_failing_disk_switches_over_without_its_uncommitted_records(void **state)
{
    (void)state;
    for (enum disk_health health = DISK_HEALTHY; health <= DISK_HUNG; health++)
        for (int has_committed = 0; has_committed <= 1; has_committed++) {
            struct shard shard;
            struct shard_actions actions = {0};
            begin_epoch(&shard);
            shard.disk_health = health;
            shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX, START_MS, &actions);
            shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX - !has_committed, START_MS), START_MS, &actions);
            assert_int_equal(shard_switch_over(&shard, OTHER, START_MS, &actions),
                             health == DISK_FAILING && has_committed);
        }
}

static void a_late_acknowledgement_from_before_a_reboot_commits_nothing(void **state)
{
    const struct shard_peer rebooted = {.node = OTHER, .incarnation = 2};
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + SHARD_TIMEOUT_MS;
    (void)state;
    begin_epoch(&shard);
    shard_handle_ack(&shard, 1, &rebooted, START_MS, &actions);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, late_ms), late_ms, &actions);
    assert_int_equal(shard.committed, 0);
    assert_false(shard_can_read(&shard, late_ms));
}

static void a_full_peer_table_replaces_only_a_timed_out_node_that_commits_do_not_need(void **state)
{
    enum { NEWCOMER = 99 };
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + SHARD_TIMEOUT_MS;
    (void)state;
    begin_epoch(&shard);
    for (uint64_t node = OTHER; node < OTHER + SHARD_MEMBERS_MAX; node++)
        shard_handle_ack(&shard, 1, ACK(node, FIRST_INDEX, START_MS), START_MS, &actions);
    shard_tick(&shard, START_MS, &actions);
    assert_non_null(shard_config_find(&shard.proposed, THIRD));

    shard_handle_ack(&shard, 1, ACK(NEWCOMER, FIRST_INDEX, late_ms - 1), late_ms - 1, &actions);
    for (uint32_t i = 0; i < SHARD_MEMBERS_MAX; i++)
        assert_int_equal(shard.peers[i].node, OTHER + i);

    shard_handle_ack(&shard, 1, ACK(NEWCOMER, FIRST_INDEX, late_ms), late_ms, &actions);
    assert_int_equal(shard.peers[0].node, OTHER);
    assert_int_equal(shard.peers[1].node, THIRD);
    assert_int_equal(shard.peers[2].node, NEWCOMER);
}

static void a_full_configuration_admits_no_further_node(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    begin_epoch(&shard);
    for (uint64_t node = THIRD; node <= SHARD_MEMBERS_MAX; node++)
        shard.config.members[shard.config.count++] = (struct shard_member){node, 1, false};
    shard_handle_ack(&shard, 1, ACK(SHARD_MEMBERS_MAX + 1, FIRST_INDEX, START_MS), START_MS, &actions);
    shard_tick(&shard, START_MS, &actions);
    assert_false(actions.propose);
}

static void a_member_with_a_hung_disk_stays_in_sync_if_the_primarys_is_hung_too(void **state)
{
    const struct shard_peer hung = {.node = OTHER, .incarnation = 1, .is_saving = true, .disk_health = DISK_HUNG};
    (void)state;
    for (int is_hung = 0; is_hung <= 1; is_hung++) {
        struct shard shard;
        struct shard_actions actions = {0};
        int64_t late_ms = START_MS + SHARD_TIMEOUT_MS;
        begin_epoch(&shard);
        shard.disk_health = is_hung ? DISK_HUNG : DISK_HEALTHY;
        shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX, START_MS, &actions);
        shard_handle_ack(&shard, 1, &hung, late_ms, &actions);
        shard_tick(&shard, late_ms, &actions);
        assert_int_equal(actions.propose, !is_hung);
    }
}

static void a_primary_that_resigns_requests_no_lease(void **state)
{
    (void)state;
    for (int awaits_member = 0; awaits_member <= 1; awaits_member++) {
        struct shard shard;
        struct shard_actions actions = {0};
        int64_t now_ms = START_MS + (awaits_member ? SHARD_TIMEOUT_MS : 0);
        begin_epoch(&shard);
        shard.keeps_min_in_sync = true;
        shard.min_in_sync = 2;
        shard_handle_ack(&shard, 1, ACK(THIRD, FIRST_INDEX, now_ms), now_ms, &actions);
        assert_int_equal(shard_awaited_member(&shard, now_ms), awaits_member ? OTHER : 0);
        assert_int_equal(shard_heartbeat_ms(&shard, now_ms), now_ms);

        shard.resigns = true;
        assert_int_equal(shard_heartbeat_ms(&shard, now_ms), 0);
    }
}

static void nothing_waits_for_the_sync_of_a_failing_disk(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + SHARD_TIMEOUT_MS;
    (void)state;
    begin_epoch(&shard);
    shard_tick(&shard, late_ms, &actions);
    assert_true(shard_awaits_disks(&shard, late_ms));

    shard.disk_health = DISK_FAILING;
    assert_false(shard_awaits_disks(&shard, late_ms));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_switchover_needs_the_listed_incarnation_of_an_in_sync_member),
        cmocka_unit_test(only_a_failing_disk_switches_over_without_its_uncommitted_records),
        cmocka_unit_test(a_late_acknowledgement_from_before_a_reboot_commits_nothing),
        cmocka_unit_test(a_full_peer_table_replaces_only_a_timed_out_node_that_commits_do_not_need),
        cmocka_unit_test(a_full_configuration_admits_no_further_node),
        cmocka_unit_test(a_member_with_a_hung_disk_stays_in_sync_if_the_primarys_is_hung_too),
        cmocka_unit_test(a_primary_that_resigns_requests_no_lease),
        cmocka_unit_test(nothing_waits_for_the_sync_of_a_failing_disk),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
