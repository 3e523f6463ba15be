/* When a member's log counts as synced in an election (replica/member/member_synced.c). */
#include "tests/support/member_fixture.h"

static void a_log_counts_as_synced_only_with_the_writes_from_before_the_level_rose(void **state)
{
    (void)state;
    start(A, true);
    member_advance_log(&f.member, INDEX + 1, INDEX, f.now_ms);
    f.member.options.syncs_writes = true;
    member_tick(&f.member, false, f.now_ms);
    assert_int_equal(f.member.file.synced_version, 0);
    member_advance_log(&f.member, INDEX + 1, INDEX + 1, f.now_ms);
    member_tick(&f.member, false, f.now_ms);
    assert_int_equal(f.member.file.synced_version, f.member.shard.config.version);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_log_counts_as_synced_only_with_the_writes_from_before_the_level_rose),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
