/* Tests the rules for a node that starts without data. */
#include "replica/member/empty_node.h"

#include "tests/support/member_fixture.h"

static void only_a_possible_member_waits_unless_the_setting_decides(void **state)
{
    enum { SEEDS = 1, LOG = 2, FIXED = 4 };
    (void)state;
    for (unsigned bits = 0; bits <= (SEEDS | LOG | FIXED); bits++) {
        struct empty_node_settings settings = {TRISTATE_UNSET, bits & SEEDS, bits & LOG, bits & FIXED};
        assert_int_equal(empty_node_initial_state(&settings),
                         bits == (LOG | FIXED) ? EMPTY_AWAITS_POLL : EMPTY_NOT_WAITING);
        settings.shard_member = TRISTATE_YES;
        assert_int_equal(empty_node_initial_state(&settings), EMPTY_AWAITS_OPERATOR);
        settings.shard_member = TRISTATE_NO;
        assert_int_equal(empty_node_initial_state(&settings), EMPTY_NOT_WAITING);
    }
}

static void only_another_shard_or_a_cluster_expects_a_member(void **state)
{
    struct status_request poll = {.invitation.registers_id = 1};
    (void)state;
    assert_false(empty_node_is_expected(&poll, 0));
    poll.expects_slot_owner = true;
    assert_true(empty_node_is_expected(&poll, 0));
    poll.membership.shard = 7;
    assert_true(empty_node_is_expected(&poll, 0) && empty_node_is_expected(&poll, 8));
    assert_false(empty_node_is_expected(&poll, 7));
    poll.leaving_node = 1;
    assert_false(empty_node_is_expected(&poll, 0));
}

static void a_replica_probes_missing_members_only_without_a_primary(void **state)
{
    (void)state;
    start(A, false);
    assert_true(empty_node_should_probe(&f.member, f.now_ms));

    start(B, false);
    assert_true(empty_node_should_probe(&f.member, f.now_ms));
    f.has_primary = true;
    assert_false(empty_node_should_probe(&f.member, f.now_ms));

    f.has_primary = false;
    f.member.file.is_sub = true;
    assert_false(empty_node_should_probe(&f.member, f.now_ms));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_a_possible_member_waits_unless_the_setting_decides),
        cmocka_unit_test(only_another_shard_or_a_cluster_expects_a_member),
        cmocka_unit_test(a_replica_probes_missing_members_only_without_a_primary),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
