/* Tests the messages between members: what was encoded comes back, and nothing else is accepted. */
#include "kvcore/base/error.h"
#include "kvcore/topology/member_status.h"
#include "replica/sync/sync_codec.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

static struct membership some_roster(void)
{
    struct membership roster = {.shard = 77, .config = {.version = 5, .epoch = 3, .primary = 1}};
    assert_true(membership_set_address(&roster, 1, 10, "a:7400"));
    assert_true(membership_set_address(&roster, UINT64_MAX, 11, "[::1]:7401"));
    roster.config.members[0].in_sync = true;
    roster.config.cause = CAUSE_FAILOVER;
    roster.config.old_primary = UINT64_MAX;
    roster.group = (struct sentinel_group){31, 4, "cache", {2, {"s:27400", "t:27400"}}};
    return roster;
}

/* Every beginning of the message is refused, but for `older` that are whole messages of an older kvfs. So is a message
 * of another version. */
#define ASSERT_ONLY_WHOLE(decode, buf, into, older)                                                                    \
    do {                                                                                                               \
        int taken = 0;                                                                                                 \
        for (size_t len = 0; len < (buf).len; len++)                                                                   \
            taken += decode(bytes_make((buf).data, len), &(into)) != -EPROTO;                                          \
        assert_int_equal(taken, older);                                                                                \
        (buf).data[0]++;                                                                                               \
        assert_int_equal(decode(buf_bytes(&(buf)), &(into)), -EPROTO);                                                 \
        buf_close(&(buf));                                                                                             \
    } while (0)

static void who_joins_says_what_it_has(void **state)
{
    (void)state;
    struct sync_request from = {77, 2, 3, 9, {8, 1u << 30}, true, "host:1", 5, true, {8, 77}}, to;
    struct buf buf = {0};
    assert_int_equal(sync_request_encode(&buf, &from), 0);
    assert_int_equal(sync_request_decode(buf_bytes(&buf), &to), 0);
    assert_memory_equal(&to, &from, sizeof to);
    assert_int_equal(to.committed.index, 77);
    ASSERT_ONLY_WHOLE(sync_request_decode, buf, to, 3);
}

static void a_welcome_has_the_roster(void **state)
{
    (void)state;
    struct sync_reply from = {SYNC_TRUNCATE, {4, 5}, 6, 7, some_roster(), 3, true, {1, {{{1, 2}, 3}}}}, to;
    struct buf buf = {0};
    assert_int_equal(sync_reply_encode(&buf, &from), 0);
    assert_int_equal(sync_reply_decode(buf_bytes(&buf), &to), 0);
    assert_int_equal(to.mode, SYNC_TRUNCATE);
    assert_int_equal(to.common.index, 5);
    assert_string_equal(membership_address(&to.membership, UINT64_MAX), "[::1]:7401");
    assert_memory_equal(&to.membership.config, &from.membership.config, sizeof to.membership.config);
    assert_true(to.has_forced_epoch && to.forced_epoch == 3);
    assert_true(to.lineage.count == 1 && to.lineage.takeovers[0].last.index == 2);
    ASSERT_ONLY_WHOLE(sync_reply_decode, buf, to, 2);
}

static void records_and_acknowledgements_come_back(void **state)
{
    (void)state;
    struct append fed = {3, 4, 8, 5, 6, 9, 7, bytes_of("records"), bytes_of("copy"), bytes_of(""), {0}, 0}, fed_to;
    struct ack ack = {1, 2, 3, 4, 5, 6, 700, 8}, ack_to;
    struct buf buf = {0};
    assert_int_equal(append_encode(&buf, &fed), 0);
    assert_int_equal(append_decode(buf_bytes(&buf), &fed_to), 0);
    assert_true(bytes_equal(fed_to.records, fed.records) && bytes_equal(fed_to.snapshot, fed.snapshot));
    assert_int_equal(fed_to.snapshot_offset, 7);
    assert_int_equal(fed_to.time_ns, 8);
    assert_int_equal(fed_to.to_sync, 9);
    ASSERT_ONLY_WHOLE(append_decode, buf, fed_to, 0);
    assert_int_equal(ack_encode(&buf, &ack), 0);
    assert_int_equal(ack_decode(buf_bytes(&buf), &ack_to), 0);
    assert_memory_equal(&ack_to, &ack, sizeof ack);
    ASSERT_ONLY_WHOLE(ack_decode, buf, ack_to, 2);
}

static void a_part_of_a_record_comes_back(void **state)
{
    (void)state;
    struct append fed = {.part = bytes_of("part"), .part_offset = 100000}, to;
    struct buf buf = {0};
    assert_int_equal(append_encode(&buf, &fed), 0);
    assert_int_equal(append_decode(buf_bytes(&buf), &to), 0);
    assert_true(bytes_equal(to.part, fed.part) && to.part_offset == fed.part_offset);
    ASSERT_ONLY_WHOLE(append_decode, buf, to, 1);
}

static void an_older_replica_promises_the_default_lease(void **state)
{
    (void)state;
    const char older[] = {1, 1, 2, 3, 4, 5, 6};
    struct ack ack;
    assert_int_equal(ack_decode(bytes_make(older, sizeof older), &ack), 0);
    assert_int_equal(ack.lease_ms, 300);
}

static void questions_and_standings_come_back(void **state)
{
    (void)state;
    struct status_request question = {9, 8, some_roster(), some_roster().group, ":1", "t:2", true}, question_to;
    struct member_status standing = {1, 10, ROLE_PRIMARY, true, false, 4,  {2, 3}, some_roster(),
                                     7, 2,  true,         11,   12,    13, true,   "a:3"},
                         standing_to;
    struct buf buf = {0};
    assert_int_equal(status_request_encode(&buf, &question), 0);
    assert_int_equal(status_request_decode(buf_bytes(&buf), &question_to), 0);
    assert_int_equal(question_to.epoch, 9);
    assert_int_equal(question_to.leaving_node, 8);
    assert_string_equal(question_to.invitation.sentinels.addresses[1], "t:27400");
    assert_string_equal(question_to.sender_address, ":1");
    assert_string_equal(question_to.target_address, "t:2");
    assert_true(question_to.sender_is_serving);
    ASSERT_ONLY_WHOLE(status_request_decode, buf, question_to, 4);
    assert_int_equal(member_status_encode(&buf, &standing), 0);
    assert_int_equal(member_status_decode(buf_bytes(&buf), &standing_to), 0);
    assert_true(standing_to.is_serving && !standing_to.granted && standing_to.role == ROLE_PRIMARY);
    assert_int_equal(standing_to.tail.index, 3);
    assert_string_equal(standing_to.membership.group.name, "cache");
    assert_true(standing_to.priority == 7 && standing_to.register_unreachable && standing_to.time_ms == 12);
    assert_true(standing_to.process == 13 && standing_to.is_loading);
    assert_string_equal(standing_to.address, "a:3");
    ASSERT_ONLY_WHOLE(member_status_decode, buf, standing_to, 3);
}

static void a_roster_that_cannot_be_is_refused(void **state)
{
    (void)state;
    struct membership roster = some_roster(), to;
    struct buf buf = {0};
    roster.config.members[1].node = 1; /* twice */
    assert_int_equal(membership_encode(&buf, &roster), 0);
    struct decode decode = {buf.data, buf.data + buf.len, false};
    membership_decode(&decode, &to);
    assert_true(decode.bad);
    buf.len = 0;
    roster = some_roster();
    roster.config.primary = UINT64_MAX; /* which is not in sync */
    assert_int_equal(membership_encode(&buf, &roster), 0);
    decode = (struct decode){buf.data, buf.data + buf.len, false};
    membership_decode(&decode, &to);
    assert_true(decode.bad);
    buf_close(&buf);
}

static void addresses_go_with_their_members(void **state)
{
    (void)state;
    struct membership roster = some_roster();
    struct shard_config config = roster.config;
    config.version++;
    config.members[0] = roster.config.members[1];
    config.members[1] = roster.config.members[0];
    membership_set_config(&roster, &config);
    assert_string_equal(membership_address(&roster, 1), "a:7400");
    assert_string_equal(membership_address(&roster, UINT64_MAX), "[::1]:7401");
    membership_remove(&roster, UINT64_MAX);
    assert_string_equal(membership_address(&roster, 1), "a:7400");
    assert_string_equal(membership_address(&roster, UINT64_MAX), "");
    for (uint64_t node = 2; node <= SHARD_MEMBERS_MAX; node++)
        assert_true(membership_set_address(&roster, node, 1, "x:1"));
    assert_false(membership_set_address(&roster, 99, 1, "x:1"));
    assert_true(membership_set_address(&roster, 2, 1, "y:1"));
    assert_string_equal(membership_address(&roster, 2), "y:1");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(who_joins_says_what_it_has),
        cmocka_unit_test(a_welcome_has_the_roster),
        cmocka_unit_test(records_and_acknowledgements_come_back),
        cmocka_unit_test(a_part_of_a_record_comes_back),
        cmocka_unit_test(an_older_replica_promises_the_default_lease),
        cmocka_unit_test(questions_and_standings_come_back),
        cmocka_unit_test(a_roster_that_cannot_be_is_refused),
        cmocka_unit_test(addresses_go_with_their_members),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
