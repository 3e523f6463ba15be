/* Tests how members without a primary agree on one. */
#include "replica/sync/election.h"

#include <setjmp.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

enum { A = 1, B, C, FIRST = 1, SECOND = 2 /* incarnations */ };

/* A shard whose primary is A, and of which the first `in_sync` members are in sync. */
static struct membership shard_of(uint32_t count, uint32_t in_sync)
{
    static const char *const addresses[] = {"a:1", "b:1", "c:1"};
    struct membership roster = {.shard = 7, .config = {.version = 5, .epoch = 3, .primary = A}};
    for (uint32_t i = 0; i < count; i++) {
        assert_true(membership_set_address(&roster, i + 1, FIRST, addresses[i]));
        roster.config.members[i].in_sync = i < in_sync;
    }
    return roster;
}

static struct member_status who(uint64_t node, uint64_t incarnation, uint64_t index, struct membership roster)
{
    return (struct member_status){.node = node,
                                  .incarnation = incarnation,
                                  .role = ROLE_NONE,
                                  .promised = 3,
                                  .tail = {3, index},
                                  .membership = roster};
}

static void a_primary_that_is_back_waits_for_those_in_sync(void **state)
{
    (void)state;
    struct election_result convened;
    struct member_status members[] = {who(A, FIRST, 9, shard_of(3, 2)), who(B, FIRST, 9, shard_of(3, 2))};
    election_after_restart(members, 1, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(convened.errmsg.text, "b:1 may have"));
    assert_null(strstr(convened.errmsg.text, "c:1"));
    election_after_restart(members, 2, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_UNCHANGED); /* the configuration names A */
    assert_int_equal(convened.membership.config.primary, A);
    members[0].membership = shard_of(3, 1);
    election_after_restart(members, 1, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_UNCHANGED); /* nobody else has what it has */
}

static void who_was_promoted_meanwhile_is_followed(void **state)
{
    (void)state;
    struct election_result convened;
    struct member_status members[] = {who(A, FIRST, 99, shard_of(2, 2)), who(B, FIRST, 9, shard_of(2, 2))};
    struct shard_config *config = &members[1].membership.config;
    *config = (struct shard_config){2, 4, B, 2, {{A, FIRST, false}, {B, FIRST, true}}, CAUSE_FAILOVER,
                                    A}; /* with a lower version */
    election_after_restart(members, 2, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_UNCHANGED);
    assert_int_equal(convened.membership.config.primary, B);
}

static void a_primary_that_may_have_lost_its_end_names_one_that_has_not(void **state)
{
    (void)state;
    struct election_result convened;
    struct member_status members[] = {who(A, SECOND, 9, shard_of(3, 3)), who(B, FIRST, 8, shard_of(3, 3)),
                                      who(C, SECOND, 9, shard_of(3, 3))};
    election_after_restart(members, 3, 41, &convened);
    assert_int_equal(convened.outcome, ELECTION_ELECTED);
    assert_false(convened.may_lose_writes);
    const struct shard_config *config = &convened.membership.config;
    assert_int_equal(config->primary, B);
    assert_int_equal(config->epoch, 3 + 1 + 41);
    assert_true(shard_config_is_newer(config, &members[0].membership.config));
    assert_true(config->version > 5);
    assert_false(config->members[0].in_sync || config->members[2].in_sync);
    assert_true(config->members[1].in_sync);
}

static void where_all_may_have_lost_their_ends_the_furthest_leads(void **state)
{
    (void)state;
    struct election_result convened;
    struct member_status members[] = {who(A, SECOND, 7, shard_of(3, 2)), who(B, SECOND, 8, shard_of(3, 2)),
                                      who(C, SECOND, 9, shard_of(3, 2))};
    election_after_restart(members, 3, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_ELECTED);
    assert_true(convened.may_lose_writes);
    assert_int_equal(convened.membership.config.primary, C); /* although it was not in sync */
    assert_int_equal(convened.membership.config.members[2].incarnation, SECOND);
    members[0] = who(A, SECOND, 7, shard_of(1, 1));
    election_after_restart(members, 1, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_ELECTED);
    assert_int_equal(convened.membership.config.primary, A);
}

static void a_start_elects_no_primary_while_a_silent_member_may_have_been_promoted(void **state)
{
    (void)state;
    struct election_result convened;
    struct member_status members[] = {who(A, SECOND, 7, shard_of(3, 1)), who(B, SECOND, 7, shard_of(3, 1))};
    members[0].min_in_sync = 2;
    election_after_restart(members, 1, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_BLOCKED);
    election_after_restart(members, 2, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_ELECTED);
    members[1].promised += 1 << 20;
    election_after_restart(members, 2, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_BLOCKED);
}

static void a_promotion_is_refused_where_it_might_lose_something(void **state)
{
    (void)state;
    struct election_result convened;
    struct member_status members[] = {who(B, FIRST, 9, shard_of(3, 3)), who(C, FIRST, 9, shard_of(3, 3)),
                                      who(A, FIRST, 9, shard_of(3, 3))};
    election_promote(members, 2, 1, false, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(convened.errmsg.text, "1 of 3 members are missing"));
    election_promote(members, 2, 2, false, 0, &convened); /* each change is with two of the three */
    assert_int_equal(convened.outcome, ELECTION_ELECTED);
    assert_false(convened.may_lose_writes);
    assert_int_equal(convened.membership.config.primary, B);
    assert_true(convened.membership.config.members[2].in_sync);
    assert_false(convened.membership.config.members[0].in_sync);
    election_promote(members, 1, 2, true, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_ELECTED);
    assert_true(convened.may_lose_writes);
    members[2].is_serving = true;
    election_promote(members, 3, 2, true, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(convened.errmsg.text, "a:1 is the primary, and is serving"));
}

static void a_promotion_is_refused_where_another_has_more(void **state)
{
    (void)state;
    struct election_result convened;
    struct member_status members[] = {who(B, FIRST, 8, shard_of(3, 3)), who(C, FIRST, 9, shard_of(3, 3))};
    election_promote(members, 2, 2, true, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(convened.errmsg.text, "c:1 has more"));
    members[0].incarnation = SECOND; /* it may lack something, and so may C */
    members[0].tail.index = 9;
    election_promote(members, 2, 2, false, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_BLOCKED);
}

static void a_promotion_is_refused_where_another_was_just_promoted(void **state)
{
    (void)state;
    struct election_result convened;
    struct member_status members[] = {who(B, FIRST, 8, shard_of(3, 3)), who(C, FIRST, 9, shard_of(3, 3))};
    members[1].membership.config.epoch++;
    members[1].membership.config.version++;
    members[1].membership.config.primary = C;
    members[1].role = ROLE_PRIMARY; /* it serves only when a replica follows it */
    election_promote(members, 2, 2, false, 0, &convened);
    assert_int_equal(convened.outcome, ELECTION_BLOCKED);
    assert_non_null(strstr(convened.errmsg.text, "c:1 is the primary already"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_primary_that_is_back_waits_for_those_in_sync),
        cmocka_unit_test(who_was_promoted_meanwhile_is_followed),
        cmocka_unit_test(a_primary_that_may_have_lost_its_end_names_one_that_has_not),
        cmocka_unit_test(where_all_may_have_lost_their_ends_the_furthest_leads),
        cmocka_unit_test(a_start_elects_no_primary_while_a_silent_member_may_have_been_promoted),
        cmocka_unit_test(a_promotion_is_refused_where_it_might_lose_something),
        cmocka_unit_test(a_promotion_is_refused_where_another_has_more),
        cmocka_unit_test(a_promotion_is_refused_where_another_was_just_promoted),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
