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
    members[1].promised += 1 << 20;
    election_after_restart(members, 2, 0, &result);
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
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
