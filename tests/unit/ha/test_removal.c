/* The record of removed members, what a primary does with it, and the checks of the sentinels that remain. */
#include "kvcore/auth/observation.h"
#include "kvcore/topology/sentinel_count.h"
#include "kvcore/topology/store_register.h"
#include "replica/member/removal.h"
#include "sentinel/core/health_check.h"

#include <setjmp.h>
#include <stdio.h>

#include <cmocka.h>

#define THIRD_IS_REMOVED "kvfs-store 1\nremoved 0000000000000003 c:7400\n"

enum { SHARD = 9, EPOCH = 5 };

static struct member member;
static bool is_connected;

static bool find_replica(const struct member_host *host, uint64_t node, struct member_replica *ret_replica)
{
    (void)host, (void)node;
    ret_replica->address = "host:7400";
    return is_connected;
}

/* Makes node 1 the primary of a monitored shard with the nodes 1 to `count`, of which the first `in_sync` are. */
static void init_primary(uint32_t count, uint32_t in_sync)
{
    static struct member_host host = {.find_replica = find_replica};
    struct membership *membership = &member.file.membership;
    member = (struct member){.host = &host, .in_shard = true, .options.min_in_sync = 2, .file.node = 1};
    membership->shard = SHARD;
    membership->group.registers_id = 1;
    for (uint32_t i = 0; i < count; i++) {
        assert_true(membership_set_address(membership, i + 1, 1, "host:7400"));
        membership->config.members[i].in_sync = i < in_sync;
    }
    member.shard.role = ROLE_PRIMARY;
    member.shard.epoch = EPOCH;
    member.shard.config = membership->config;
}

static void the_register_keeps_unknown_lines(void **state)
{
    struct buf next = {0};
    (void)state;
    assert_int_equal(store_register_add_removed(bytes_of(""), 3, "c:7400", &next), 0);
    assert_true(bytes_equal(buf_bytes(&next), bytes_of(THIRD_IS_REMOVED)));
    next.len = 0;
    assert_int_equal(store_register_add_removed(bytes_of(THIRD_IS_REMOVED "later 4\n"), 0xab, "c:7400", &next), 0);
    assert_non_null(memmem(next.data, next.len, "\nlater 4\n", 9));
    assert_true(store_register_is_removed(buf_bytes(&next), 3));
    assert_false(store_register_is_removed(buf_bytes(&next), 4));
    assert_int_equal(store_register_find_removed(buf_bytes(&next), "c:7400"), 0xab);
    assert_int_equal(store_register_find_removed(buf_bytes(&next), "c:740"), 0);
    assert_int_equal(store_register_add_removed(bytes_of("\1a membership"), 3, "c:7400", &next), -EPROTO);
    buf_close(&next);
}

static void the_permission_monitor_does_not_read_the_register(void **state)
{
    static const struct register_request reads[] = {{.name = STORE_REGISTER}, {.name = CLUSTER_REGISTER}};
    (void)state;
    for (int i = 0; i < 2; i++) {
        struct buf bytes = {0};
        assert_int_equal(register_request_encode(&bytes, &reads[i]), 0);
        assert_int_equal(observation_matches(&(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)}),
                         i);
        buf_close(&bytes);
    }
}

static void a_removed_member_stays_only_while_min_in_sync_needs_it(void **state)
{
    const struct removals removals = {bytes_of(THIRD_IS_REMOVED), EPOCH, 0};
    (void)state;
    init_primary(3, 3);
    assert_true(removal_excludes(&member, &removals, 3));
    assert_false(removal_excludes(&member, &removals, 2));
    member.shard.proposed = member.shard.config;
    member.shard.proposed.version = 1;
    member.shard.proposed.members[2].in_sync = false;
    assert_true(removal_excludes(&member, &removals, 3));
    member.options.min_in_sync = 3;
    assert_false(removal_excludes(&member, &removals, 3));
}

static void a_removed_member_is_forgotten_once_it_is_disconnected_and_out_of_sync(void **state)
{
    const struct removals removals = {bytes_of(THIRD_IS_REMOVED), EPOCH, 0};
    (void)state;
    for (int is_in_sync = 0; is_in_sync < 2; is_in_sync++) {
        for (int connected = 0; connected < 2; connected++) {
            init_primary(3, 2 + (uint32_t)is_in_sync);
            is_connected = connected;
            removal_forget_members(&member, &removals);
            assert_int_equal(member.forgotten[0].node, is_in_sync || connected ? 0 : 3);
        }
    }
}

static void a_new_primary_admits_no_former_member_before_it_has_read_the_register(void **state)
{
    const struct removals outdated = {bytes_of(""), EPOCH - 1, 0}, current = {bytes_of(THIRD_IS_REMOVED), EPOCH, 0};
    (void)state;
    init_primary(2, 2);
    assert_non_null(removal_check_replica(&member, &outdated, &(struct sync_request){.shard = SHARD, .node = 3}));
    assert_null(removal_check_replica(&member, &outdated, &(struct sync_request){.shard = SHARD, .node = 2}));
    assert_null(removal_check_replica(&member, &outdated, &(struct sync_request){.node = 4}));
    assert_non_null(removal_check_replica(&member, &current, &(struct sync_request){.shard = SHARD, .node = 3}));
    assert_null(removal_check_replica(&member, &current, &(struct sync_request){.shard = SHARD, .node = 4}));
}

/* Returns whether the check fails with this text. */
static bool check_fails_with(const struct sentinel_peers *peers, const struct slot_map *map, const char *advice)
{
    struct buf rows = {0}, text = {0};
    bool fails = !health_check_sentinels(peers, map, &(struct kv_fields){.rows = &rows, .text = &text}) &&
                 memmem(text.data, text.len, advice, strlen(advice));
    buf_close(&rows);
    buf_close(&text);
    return fails;
}

static void the_check_fails_while_a_sentinel_is_missing(void **state)
{
    static struct sentinel_peers peers = {.count = 4, .are_acceptors = true, .has_members = true};
    struct slot_map *map = slot_map_new(1);
    (void)state;
    for (int i = 0; i < 5; i++)
        sprintf(peers.entries[i].address, "%c:27400", 'a' + i);
    assert_int_equal(slot_map_add(map, "a:7400 b:7400 c:7400"), 1);
    assert_int_equal(slot_map_add(map, "d:7400 e:7400"), 2);
    assert_int_equal(sentinel_count_for_map(map), 3);
    assert_false(check_fails_with(&peers, map, ""));
    map->owners[7] = 2;
    assert_true(check_fails_with(&peers, map, "`kv cluster add --empty a:7400`"));
    map->owners[7] = 1;
    assert_int_equal(slot_map_remove(map, 2), 0);
    assert_int_equal(slot_map_set_addresses(map, 1, "a:7400 b:7400 c:7400 d:7400 f:7400"), 0);
    assert_true(check_fails_with(&peers, map, "`kv cluster rebalance`"));
    peers.count = 5;
    strcpy(peers.entries[3].last_error, "no reply");
    assert_false(check_fails_with(&peers, map, ""));
    strcpy(peers.entries[4].last_error, "no reply");
    assert_true(check_fails_with(&peers, map, "`kv sentinel remove e:27400`"));
    slot_map_free(map);
}

static void a_dropped_member_returns_only_after_a_later_read(void **state)
{
    struct removals removals = {.epoch = EPOCH};
    const struct sync_request dropped = {.shard = SHARD, .node = 3};
    (void)state;
    init_primary(2, 2);
    member.file.membership.config.version++;
    assert_non_null(removal_check_replica(&member, &removals, &dropped));
    removals.version++;
    assert_null(removal_check_replica(&member, &removals, &dropped));
}

static void a_member_cannot_connect_while_it_is_being_dropped(void **state)
{
    const struct removals removals = {.epoch = EPOCH};
    const struct sync_request replica = {.shard = SHARD, .node = 3};
    (void)state;
    init_primary(3, 2);
    member.shard.proposed = member.shard.config;
    member.shard.proposed.version = 1;
    is_connected = false;
    assert_null(removal_check_replica(&member, &removals, &replica));
    is_connected = true; /* another member, from the same address */
    assert_non_null(removal_check_replica(&member, &removals, &replica));
    member.shard.proposed.version = 0;
    assert_null(removal_check_replica(&member, &removals, &replica));
    is_connected = false;
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_member_cannot_connect_while_it_is_being_dropped),
        cmocka_unit_test(a_dropped_member_returns_only_after_a_later_read),
        cmocka_unit_test(the_register_keeps_unknown_lines),
        cmocka_unit_test(the_permission_monitor_does_not_read_the_register),
        cmocka_unit_test(a_removed_member_stays_only_while_min_in_sync_needs_it),
        cmocka_unit_test(a_removed_member_is_forgotten_once_it_is_disconnected_and_out_of_sync),
        cmocka_unit_test(a_new_primary_admits_no_former_member_before_it_has_read_the_register),
        cmocka_unit_test(the_check_fails_while_a_sentinel_is_missing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
