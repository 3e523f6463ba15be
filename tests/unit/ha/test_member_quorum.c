/* Tests the votes and quorums of one member of a shard without sentinels. */
#include "tests/support/member_fixture.h"

static bool requests_vote(uint64_t epoch, uint64_t candidate)
{
    const struct status_request request = {.epoch = epoch, .candidate = candidate, .membership = f.stored};
    struct member_status status;
    member_handle_status_request(&f.member, &request, f.now_ms, &status);
    advance(100);
    member_handle_status_request(&f.member, &request, f.now_ms, &status);
    return status.granted;
}

static void a_member_votes_for_one_candidate_in_a_range_of_epochs(void **state)
{
    (void)state;
    uint64_t epoch = EPOCH + ELECTION_PROMOTION_EPOCHS;
    start(B, false);
    assert_true(requests_vote(epoch, C));
    assert_false(requests_vote(epoch, B));
    assert_false(requests_vote(epoch + ELECTION_STEP_EPOCHS, B));
    assert_true(requests_vote(epoch + ELECTION_PROMOTION_EPOCHS, B));
}

static void a_shard_enrolls_only_after_its_quorum_has_saved_the_change(void **state)
{
    (void)state;
    const struct status_request request = {.invitation = {31, 1, "cache", {1, {"s:1"}}}};
    struct member_status status;
    start(A, false);
    for (int has_saved = 0; has_saved <= 1; has_saved++) {
        f.replicas[B].ack.saved_version = has_saved ? f.member.shard.config.version : 0;
        for (int i = 0; i < 3; i++) {
            member_handle_status_request(&f.member, &request, f.now_ms, &status);
            advance(100);
        }
        assert_int_equal(member_is_monitored(&f.member), has_saved);
    }
}

static void a_refused_candidate_can_still_follow_the_primary(void **state)
{
    (void)state;
    struct ack ack;
    start(B, false);
    f.statuses[C].granted = false;
    f.statuses[C].role = ROLE_REPLICA;
    member_promote(&f.member, false, false, f.now_ms);
    assert_result(-EBUSY, "c:1 still receives heartbeats");
    assert_true(member_accept_append(&f.member, &(struct append){.epoch = EPOCH}, f.now_ms, &ack));
}

static void a_vote_just_below_the_candidates_epoch_is_reported_as_another_election(void **state)
{
    (void)state;
    start(B, false);
    f.statuses[C].granted = false;
    member_promote(&f.member, false, false, f.now_ms);
    for (int i = 0; i < 200; i++, tick())
        if (f.member.poll.kind == POLL_PROMISES)
            f.statuses[C].promised = f.member.poll.epoch - 1;
    assert_result(-EBUSY, "c:1 has voted in another election");
}

/* C has voted in a promotion that failed. A asks for votes to pass that epoch, and B refuses. */
static void start_stalled_election(bool is_b_old)
{
    start(A, false);
    f.replicas[B].ack.saved_version = is_b_old ? UINT64_MAX : 0;
    f.statuses[B].promised = EPOCH;
    f.statuses[C].promised = f.replicas[C].ack.promised = ELECTION_PROMOTION_EPOCHS;
    f.statuses[B].granted = f.statuses[C].granted = false;
    ADVANCE_UNTIL(f.member.shard.promised > EPOCH);
    advance(200);
}

static void a_primary_lets_its_lease_expire_for_the_vote_of_an_earlier_release(void **state)
{
    (void)state;
    start_stalled_election(false);
    assert_int_not_equal(shard_heartbeat_ms(&f.member.shard, f.now_ms), 0);
    start_stalled_election(true);
    assert_int_equal(shard_heartbeat_ms(&f.member.shard, f.now_ms), 0);
    f.statuses[B].granted = true;
    ADVANCE_UNTIL(f.member.shard.epoch > EPOCH);
    assert_int_not_equal(shard_heartbeat_ms(&f.member.shard, f.now_ms), 0);
}

static void a_primary_that_is_collecting_votes_does_not_switch_over(void **state)
{
    (void)state;
    start_stalled_election(false);
    assert_true(switch_over(B));
    assert_result(-EBUSY, "collecting votes");
    assert_true(member_is_primary(&f.member));
}

static void disconnect(uint64_t node)
{
    f.replicas[node].address = NULL;
    f.statuses[node].node = 0;
    member_advance_log(&f.member, f.member.shard.tail.index, f.member.shard.tail.index, f.now_ms);
    ADVANCE_UNTIL(!shard_config_find(&f.member.shard.config, node)->in_sync);
}

static void a_release_takes_effect_once_every_in_sync_member_has_saved_it(void **state)
{
    (void)state;
    for (int has_saved = 0; has_saved <= 1; has_saved++) {
        start(A, true);
        member_set_min_in_sync(&f.member, 1);
        member_promote(&f.member, false, true, f.now_ms);
        assert_result(0, "no sentinels");
        f.replicas[B].ack.saved_version = UINT64_MAX;
        f.replicas[C].ack.saved_version = has_saved ? UINT64_MAX : 0;
        advance(500);
        disconnect(C);
        assert_int_equal(member_is_serving(&f.member, f.now_ms), has_saved);
    }
}

static void a_lower_min_in_sync_applies_once_a_quorum_has_saved_it(void **state)
{
    (void)state;
    start(A, false);
    f.replicas[B].ack.saved_version = UINT64_MAX;
    member_set_min_in_sync(&f.member, 3);
    advance(500);
    disconnect(C);
    f.replicas[B].ack.saved_version = 0;
    member_set_min_in_sync(&f.member, 2);
    advance(500);
    assert_int_equal(member_releasable_index(&f.member, 0), 0);
    f.replicas[B].ack.saved_version = UINT64_MAX;
    ADVANCE_UNTIL(member_releasable_index(&f.member, 0));
}

static void a_departure_counts_towards_the_quorum_unless_the_member_has_voted(void **state)
{
    (void)state;
    for (int has_voted = 0; has_voted <= 1; has_voted++) {
        struct member_status status;
        start(B, false);
        assert_true(!has_voted || requests_vote(EPOCH + ELECTION_PROMOTION_EPOCHS, C));
        uint64_t epoch = member_leave_notice(&f.member).epoch;
        start(A, false);
        disconnect(C);
        disconnect(B);
        const struct status_request notice = {.epoch = epoch, .leaving_node = B, .membership = f.stored};
        member_handle_status_request(&f.member, &notice, f.now_ms, &status);
        advance(500);
        assert_int_equal(member_has_quorum(&f.member), !has_voted);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_member_votes_for_one_candidate_in_a_range_of_epochs),
        cmocka_unit_test(a_shard_enrolls_only_after_its_quorum_has_saved_the_change),
        cmocka_unit_test(a_refused_candidate_can_still_follow_the_primary),
        cmocka_unit_test(a_vote_just_below_the_candidates_epoch_is_reported_as_another_election),
        cmocka_unit_test(a_primary_lets_its_lease_expire_for_the_vote_of_an_earlier_release),
        cmocka_unit_test(a_primary_that_is_collecting_votes_does_not_switch_over),
        cmocka_unit_test(a_release_takes_effect_once_every_in_sync_member_has_saved_it),
        cmocka_unit_test(a_lower_min_in_sync_applies_once_a_quorum_has_saved_it),
        cmocka_unit_test(a_departure_counts_towards_the_quorum_unless_the_member_has_voted),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
