/* Tests how the members of a shard elect a primary without sentinels. */
#include "replica/sync/election.h"

#include <setjmp.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

enum { A = 1, B, C, FIRST = 1, SECOND = 2 /* incarnations */ };

/* Returns a membership whose primary is A, and whose first `in_sync` members are in sync. */
static struct membership shard_of(uint32_t count, uint32_t in_sync)
{
    static const char *const addresses[] = {"a:1", "b:1", "c:1"};
    struct membership membership = {.shard = 7, .config = {.version = 5, .epoch = 3, .primary = A}};
    for (uint32_t i = 0; i < count; i++) {
        assert_true(membership_set_address(&membership, i + 1, FIRST, addresses[i]));
        membership.config.members[i].in_sync = i < in_sync;
    }
    return membership;
}

static struct member_status status_of(uint64_t node, uint64_t incarnation, uint64_t index, struct membership membership)
{
    return (struct member_status){.node = node,
                                  .incarnation = incarnation,
                                  .role = ROLE_NONE,
                                  .promised = 3,
                                  .tail = {3, index},
                                  .membership = membership};
}

static void restarted_primary_waits_for_in_sync_members(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(A, FIRST, 9, shard_of(3, 2)), status_of(B, FIRST, 9, shard_of(3, 2))};
    election_after_restart(members, 1, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(result.errmsg.text, "b:1 may have"));
    assert_null(strstr(result.errmsg.text, "c:1"));
    election_after_restart(members, 2, 0, &result);
    assert_int_equal(result.outcome, ELECTION_UNCHANGED); /* A remains the primary */
    assert_int_equal(result.membership.config.primary, A);
    members[0].membership = shard_of(3, 1);
    election_after_restart(members, 1, 0, &result);
    assert_int_equal(result.outcome, ELECTION_UNCHANGED); /* A is the only in-sync member */
}

static void member_promoted_during_the_restart_stays_primary(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(A, FIRST, 99, shard_of(2, 2)), status_of(B, FIRST, 9, shard_of(2, 2))};
    struct shard_config *config = &members[1].membership.config;
    *config = (struct shard_config){2, 4, B, 2, {{A, FIRST, false}, {B, FIRST, true}}, CAUSE_FAILOVER,
                                    A}; /* a higher epoch, but a lower version */
    election_after_restart(members, 2, 0, &result);
    assert_int_equal(result.outcome, ELECTION_UNCHANGED);
    assert_int_equal(result.membership.config.primary, B);
}

static void primary_that_may_have_lost_its_log_tail_elects_an_intact_member(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(A, SECOND, 9, shard_of(3, 3)), status_of(B, FIRST, 8, shard_of(3, 3)),
                                      status_of(C, SECOND, 9, shard_of(3, 3))};
    election_after_restart(members, 3, 41, &result);
    assert_int_equal(result.outcome, ELECTION_ELECTED);
    assert_false(result.may_lose_writes);
    const struct shard_config *config = &result.membership.config;
    assert_int_equal(config->primary, B);
    assert_int_equal(config->epoch, 3 + 1 + 41);
    assert_true(shard_config_is_newer(config, &members[0].membership.config));
    assert_true(config->version > 5);
    assert_false(config->members[0].in_sync || config->members[2].in_sync);
    assert_true(config->members[1].in_sync);
}

static void longest_log_wins_if_all_members_may_have_lost_their_tails(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(A, SECOND, 7, shard_of(3, 2)), status_of(B, SECOND, 8, shard_of(3, 2)),
                                      status_of(C, SECOND, 9, shard_of(3, 2))};
    election_after_restart(members, 3, 0, &result);
    assert_int_equal(result.outcome, ELECTION_ELECTED);
    assert_true(result.may_lose_writes);
    assert_int_equal(result.membership.config.primary, C); /* although it was not in sync */
    assert_int_equal(result.membership.config.members[2].incarnation, SECOND);
    members[0] = status_of(A, SECOND, 7, shard_of(1, 1));
    election_after_restart(members, 1, 0, &result);
    assert_int_equal(result.outcome, ELECTION_ELECTED);
    assert_int_equal(result.membership.config.primary, A);
}

static void no_election_while_an_unreachable_member_may_have_been_promoted(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(A, SECOND, 7, shard_of(3, 1)), status_of(B, SECOND, 7, shard_of(3, 1))};
    members[0].min_in_sync = 2;
    election_after_restart(members, 1, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
    election_after_restart(members, 2, 0, &result);
    assert_int_equal(result.outcome, ELECTION_ELECTED);
    members[0].incarnation = FIRST;
    election_after_restart(members, 1, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
}

static void promotion_is_rejected_if_it_may_lose_writes(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(B, FIRST, 9, shard_of(3, 3)), status_of(C, FIRST, 9, shard_of(3, 3)),
                                      status_of(A, FIRST, 9, shard_of(3, 3))};
    election_promote(members, 2, 1, false, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(result.errmsg.text, "1 of 3 members are missing"));
    election_promote(members, 2, 2, false, 0, &result); /* each write is on two of the three members */
    assert_int_equal(result.outcome, ELECTION_ELECTED);
    assert_false(result.may_lose_writes);
    assert_int_equal(result.membership.config.primary, B);
    assert_true(result.membership.config.members[2].in_sync);
    assert_false(result.membership.config.members[0].in_sync);
    election_promote(members, 1, 2, true, 0, &result);
    assert_int_equal(result.outcome, ELECTION_ELECTED);
    assert_true(result.may_lose_writes);
    members[2].is_serving = true;
    election_promote(members, 3, 2, true, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(result.errmsg.text, "a:1 is the primary, and is serving"));
}

static void promotion_is_rejected_if_another_member_has_a_longer_log(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(B, FIRST, 8, shard_of(3, 3)), status_of(C, FIRST, 9, shard_of(3, 3))};
    election_promote(members, 2, 2, true, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(result.errmsg.text, "c:1 has more"));
    members[0].incarnation = SECOND; /* B may have lost writes, and C may lack them too */
    members[0].tail.index = 9;
    election_promote(members, 2, 2, false, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
}

static void promotion_is_rejected_if_another_member_was_just_promoted(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(B, FIRST, 8, shard_of(3, 3)), status_of(C, FIRST, 9, shard_of(3, 3))};
    members[1].membership.config.epoch++;
    members[1].membership.config.version++;
    members[1].membership.config.primary = C;
    members[1].role = ROLE_PRIMARY; /* not serving until a replica connects */
    election_promote(members, 2, 2, false, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(result.errmsg.text, "c:1 is the primary already"));
}

/* The replies to B, which comes first. Every member is in sync, and all logs are equal. */
static void poll_from_b(bool is_monitored, struct member_status ret_members[3])
{
    struct membership membership = shard_of(3, 3);
    membership.group.registers_id = is_monitored;
    ret_members[0] = status_of(B, FIRST, 9, membership);
    ret_members[1] = status_of(C, FIRST, 9, membership);
    ret_members[2] = status_of(A, FIRST, 9, membership);
}

static void assert_blocked(const struct election_result *result, const char *words)
{
    assert_int_equal(result->outcome, ELECTION_BLOCKED);
    if (!strstr(result->errmsg.text, words))
        fail_msg("expected \"%s\" in \"%s\"", words, result->errmsg.text);
}

static void assert_elected(const struct election_result *result, uint64_t node, enum epoch_cause cause,
                           uint32_t in_sync)
{
    assert_int_equal(result->outcome, ELECTION_ELECTED);
    assert_int_equal(result->membership.config.primary, node);
    assert_int_equal(result->membership.config.old_primary, A);
    assert_int_equal(result->membership.config.cause, cause);
    assert_int_equal(result->may_lose_writes, cause == CAUSE_UNCLEAN_FAILOVER);
    assert_int_equal(shard_config_count_in_sync(&result->membership.config), in_sync);
}

static void an_in_sync_member_that_was_rolled_back_does_not_block_a_forced_promotion(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[3];
    poll_from_b(true, members);
    members[0].membership.config.members[B - 1].in_sync = false;
    members[0].committed = members[0].tail;
    members[1].tail.index--;
    election_promote(members, 2, 2, false, 0, &result);
    assert_blocked(&result, "--force accepts that");
    election_promote(members, 2, 2, true, 0, &result);
    assert_elected(&result, B, CAUSE_UNCLEAN_FAILOVER, 1);
}

static void a_bad_disk_is_not_promoted_in_place_of_a_healthy_one(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[3];
    for (enum disk_health health = DISK_FULL; health <= DISK_HUNG; health++) {
        poll_from_b(health == DISK_FAILING, members);
        members[0].disk_health = health;
        election_promote(members, 2, 2, true, 0, &result);
        assert_blocked(&result, disk_health_name(health));
        assert_blocked(&result, "promote c:1");
        members[1].disk_health = DISK_FULL;
        election_promote(members, 3, 2, false, 0, &result);
        assert_blocked(&result, "promote a:1");
    }
}

static void a_bad_disk_is_promoted_if_no_healthy_member_has_its_writes(void **state)
{
    (void)state;
    enum { IS_FULL, IS_BEHIND, HAS_REBOOTED, IS_OUT_OF_SYNC, DEFECTS };
    struct election_result result;
    struct member_status members[3];
    for (int defect = 0; defect < DEFECTS; defect++) {
        poll_from_b(false, members);
        members[0].disk_health = DISK_FAILING;
        members[1].disk_health = defect == IS_FULL ? DISK_FULL : DISK_HEALTHY;
        members[1].tail.index -= defect == IS_BEHIND;
        members[1].incarnation += defect == HAS_REBOOTED;
        members[0].membership.config.members[C - 1].in_sync = defect != IS_OUT_OF_SYNC;
        election_promote(members, 2, 3, false, 0, &result);
        assert_elected(&result, B, CAUSE_FAILOVER, defect == IS_FULL ? 2 : 1);
    }
}

static void disk_and_priority_only_break_ties_between_replicas(void **state)
{
    (void)state;
    static const struct {
        uint32_t b_priority, c_priority;
        enum disk_health b_disk;
        uint64_t c_index, winner;
    } cases[] = {{1, 1, DISK_HEALTHY, 9, B},
                 {1, 1, DISK_FULL, 9, C},
                 {1, 0, DISK_FULL, 9, B},
                 {0, 1, DISK_HEALTHY, 9, C},
                 {0, 1, DISK_FULL, 8, B}};
    struct election_result result;
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct member_status members[] = {status_of(A, SECOND, 9, shard_of(3, 3)),
                                          status_of(B, FIRST, 9, shard_of(3, 3)),
                                          status_of(C, FIRST, cases[i].c_index, shard_of(3, 3))};
        members[1].priority = cases[i].b_priority;
        members[1].disk_health = cases[i].b_disk;
        members[2].priority = cases[i].c_priority;
        election_after_restart(members, 3, 0, &result);
        assert_int_equal(result.membership.config.primary, cases[i].winner);
    }
}

static void an_empty_log_is_not_elected_while_another_member_may_have_data(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status self = status_of(A, SECOND, 0, shard_of(2, 1));
    election_after_restart(&self, 1, 0, &result);
    assert_blocked(&result, "data is outdated");
    self.membership = shard_of(1, 1);
    election_after_restart(&self, 1, 0, &result);
    assert_elected(&result, A, CAUSE_UNCLEAN_FAILOVER, 1);
}

static void a_promotion_exceeds_every_promise_and_any_concurrent_restart(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[3];
    poll_from_b(false, members);
    members[2].promised = 1000;
    election_promote(members, 3, 0, false, 0, &result);
    assert_int_equal(result.membership.config.epoch, 4 * ELECTION_PROMOTION_EPOCHS);
}

static void a_promotion_must_intersect_the_old_and_the_new_quorum(void **state)
{
    (void)state;
    static const struct {
        struct quorum quorum, next;
        enum election_outcome outcome;
    } cases[] = {{{7, 2}, {0}, ELECTION_ELECTED},
                 {{7, 1}, {0}, ELECTION_BLOCKED},
                 {{7, 2}, {3, 1}, ELECTION_BLOCKED},
                 {{3, 1}, {7, 2}, ELECTION_BLOCKED}};
    struct election_result result;
    struct member_status members[3];
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        poll_from_b(false, members);
        members[1].membership.config.version++;
        members[1].membership.quorum = cases[i].quorum;
        members[1].membership.next_quorum = cases[i].next;
        election_promote(members, 2, 2, false, 0, &result);
        assert_int_equal(result.outcome, cases[i].outcome);
    }
}

static void the_saved_quorum_counts_even_if_the_candidates_copy_lacks_it(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[3];
    poll_from_b(false, members);
    members[1].membership.quorum = (struct quorum){7, 1};
    election_promote(members, 2, 2, false, 0, &result);
    assert_blocked(&result, "enough to have a primary");
}

static void two_members_never_request_the_same_epoch(void **state)
{
    (void)state;
    const struct shard_config config = shard_of(3, 3).config;
    for (uint64_t highest = 0; highest < 4 * ELECTION_PROMOTION_EPOCHS; highest += ELECTION_STEP_EPOCHS) {
        for (uint64_t node = A; node <= C; node++) {
            uint64_t epoch = election_candidate_epoch(&config, node, highest);
            assert_true(epoch >= highest + ELECTION_PROMOTION_EPOCHS);
            assert_int_equal(epoch % (3 * ELECTION_PROMOTION_EPOCHS), (node - A) * ELECTION_PROMOTION_EPOCHS);
        }
    }
}

static void a_promotion_needs_a_majority(void **state)
{
    (void)state;
    struct election_result result;
    for (uint32_t count = 2; count <= 3; count++) {
        const struct member_status self = status_of(B, FIRST, 9, shard_of(count, count));
        election_promote(&self, 1, count, false, 0, &result);
        assert_blocked(&result, "enough to have a primary if the shard got a new replica");
    }
}

static void a_removed_node_is_not_promoted(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[3];
    poll_from_b(false, members);
    membership_remove(&members[1].membership, B);
    members[1].membership.config.version++;
    election_promote(members, 2, 1, true, 0, &result);
    assert_blocked(&result, "has been removed");
}

static void with_sentinels_only_an_in_sync_member_is_promoted_without_loss(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[3];
    poll_from_b(true, members);
    election_promote(members, 1, 1, false, 0, &result);
    assert_elected(&result, B, CAUSE_FAILOVER, 3);
    members[0].membership.config.members[B - 1].in_sync = false;
    election_promote(members, 2, 1, true, 0, &result);
    assert_blocked(&result, "c:1 is in sync, and this node is not");
    members[1].incarnation = SECOND;
    election_promote(members, 2, 1, false, 0, &result);
    assert_blocked(&result, "some may be lost");
    election_promote(members, 2, 1, true, 0, &result);
    assert_elected(&result, B, CAUSE_UNCLEAN_FAILOVER, 1);
}

static void rebooted_members_need_force_even_if_their_logs_are_synced(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(B, SECOND, 9, shard_of(3, 3)), status_of(C, SECOND, 9, shard_of(3, 3))};
    members[0].synced_version = members[1].synced_version = members[0].membership.config.version;
    election_promote(members, 2, 2, false, 0, &result);
    assert_blocked(&result, "--force");
}

static void leaving_the_sentinels_needs_every_in_sync_member_or_force(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[3];
    poll_from_b(true, members);
    election_unmonitor(members, 3, false, 0, &result);
    assert_elected(&result, B, CAUSE_FAILOVER, 3);
    assert_int_equal(result.membership.group.registers_id, 0);
    election_unmonitor(members, 2, false, 0, &result);
    assert_blocked(&result, "not replying: a:1");
    election_unmonitor(members, 2, true, 0, &result);
    assert_elected(&result, B, CAUSE_UNCLEAN_FAILOVER, 2);
    members[0].incarnation = SECOND;
    election_unmonitor(members, 3, true, 0, &result);
    assert_blocked(&result, "is in sync, and this node is not");
    members[2].is_serving = true;
    election_unmonitor(members, 3, true, 0, &result);
    assert_blocked(&result, "a:1 is the primary, and is serving; run `kv sentinel release` there");
}

static void a_replaced_primary_cannot_take_the_shard_back_by_leaving_the_sentinels(void **state)
{
    (void)state;
    struct election_result result;
    struct membership monitored = shard_of(2, 1);
    monitored.group.registers_id = 1;
    struct member_status members[] = {status_of(A, FIRST, 9, monitored), status_of(B, FIRST, 9, monitored)};
    members[0].is_serving = true;
    election_unmonitor(members, 2, false, 0, &result);
    assert_elected(&result, A, CAUSE_RESTART, 1);
    election_unmonitor(&members[1], 1, true, 0, &result); /* at B, during a partition */
    members[1].membership = result.membership;
    members[1].tail = (struct log_position){result.membership.config.epoch, 20};
    members[1].is_serving = true;
    election_unmonitor(members, 2, false, 0, &result);
    assert_blocked(&result, "its primary is b:");
}

static void the_membership_of_another_shard_is_never_the_newest(void **state)
{
    (void)state;
    struct member_status members[] = {status_of(A, FIRST, 9, shard_of(2, 2)), status_of(B, FIRST, 9, shard_of(2, 2))};
    members[1].membership.config.version++;
    assert_ptr_equal(election_newest_membership(members, 2), &members[1].membership);
    members[1].membership.shard++;
    assert_ptr_equal(election_newest_membership(members, 2), &members[0].membership);
}

static void a_node_that_is_not_a_member_has_no_vote(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(B, FIRST, 9, shard_of(3, 3)),
                                      status_of(C + 1, FIRST, 9, shard_of(3, 3))};
    election_promote(members, 2, 2, false, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
    members[1].node = C;
    election_promote(members, 2, 2, false, 0, &result);
    assert_int_equal(result.outcome, ELECTION_ELECTED);
}

static void a_serving_node_that_has_saved_another_primary_cannot_leave_the_sentinels(void **state)
{
    (void)state;
    struct election_result result;
    struct member_status members[] = {status_of(B, FIRST, 9, shard_of(2, 2)), status_of(A, FIRST, 9, shard_of(2, 2))};
    members[0].is_serving = true;
    election_unmonitor(members, 2, true, 0, &result);
    assert_int_equal(result.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(result.errmsg.text, "its primary is a:1"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(restarted_primary_waits_for_in_sync_members),
        cmocka_unit_test(member_promoted_during_the_restart_stays_primary),
        cmocka_unit_test(primary_that_may_have_lost_its_log_tail_elects_an_intact_member),
        cmocka_unit_test(longest_log_wins_if_all_members_may_have_lost_their_tails),
        cmocka_unit_test(no_election_while_an_unreachable_member_may_have_been_promoted),
        cmocka_unit_test(promotion_is_rejected_if_it_may_lose_writes),
        cmocka_unit_test(promotion_is_rejected_if_another_member_has_a_longer_log),
        cmocka_unit_test(promotion_is_rejected_if_another_member_was_just_promoted),
        cmocka_unit_test(an_in_sync_member_that_was_rolled_back_does_not_block_a_forced_promotion),
        cmocka_unit_test(a_bad_disk_is_not_promoted_in_place_of_a_healthy_one),
        cmocka_unit_test(a_bad_disk_is_promoted_if_no_healthy_member_has_its_writes),
        cmocka_unit_test(disk_and_priority_only_break_ties_between_replicas),
        cmocka_unit_test(an_empty_log_is_not_elected_while_another_member_may_have_data),
        cmocka_unit_test(a_promotion_exceeds_every_promise_and_any_concurrent_restart),
        cmocka_unit_test(a_promotion_must_intersect_the_old_and_the_new_quorum),
        cmocka_unit_test(the_saved_quorum_counts_even_if_the_candidates_copy_lacks_it),
        cmocka_unit_test(two_members_never_request_the_same_epoch),
        cmocka_unit_test(a_promotion_needs_a_majority),
        cmocka_unit_test(rebooted_members_need_force_even_if_their_logs_are_synced),
        cmocka_unit_test(a_removed_node_is_not_promoted),
        cmocka_unit_test(with_sentinels_only_an_in_sync_member_is_promoted_without_loss),
        cmocka_unit_test(leaving_the_sentinels_needs_every_in_sync_member_or_force),
        cmocka_unit_test(a_replaced_primary_cannot_take_the_shard_back_by_leaving_the_sentinels),
        cmocka_unit_test(the_membership_of_another_shard_is_never_the_newest),
        cmocka_unit_test(a_node_that_is_not_a_member_has_no_vote),
        cmocka_unit_test(a_serving_node_that_has_saved_another_primary_cannot_leave_the_sentinels),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
