/* Tests when the proxy forwards a Redis command while earlier ones are in flight. */
#include "kvcore/proxy/redis_order.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

/* A command is 'r' or 'w', and then one letter for each key. 'R' and 'W' are scripts. */
static struct kv_request request_of(const char *command, struct kv_ref *keys)
{
    struct kv_request request = {.op = strchr("wW", command[0]) ? KV_OP_RESP : KV_OP_RESP_READ, .inodes = keys};
    if (strchr("RW", command[0]))
        request.value = bytes_of("*4\r\n$4\r\neval\r\n$0\r\n\r\n$1\r\n1\r\n$1\r\na\r\n");
    while (*++command)
        keys[request.inode_count++] = kv_ref_key(bytes_make(command, 1));
    return request;
}

static void add(struct redis_order *order, const char *command, bool is_first)
{
    struct kv_ref keys[4];
    const struct kv_request request = request_of(command, keys);
    redis_order_add(order, &request, redis_order_shard(NULL, &request, false), is_first);
}

static bool allows(const struct redis_order *order, const char *command)
{
    struct kv_ref keys[4];
    const struct kv_request request = request_of(command, keys);
    return redis_order_allows(order, &request, redis_order_shard(NULL, &request, false));
}

static bool may_follow(const char *first, const char *second)
{
    struct redis_order order = {0};
    add(&order, first, true);
    return allows(&order, second);
}

static void independent_commands_are_pipelined(void **state)
{
    (void)state;
    assert_true(may_follow("wa", "wa") && may_follow("wa", "ra") && may_follow("waa", "wa"));
    assert_true(may_follow("ra", "ra") && may_follow("ra", "wb"));
    assert_true(may_follow("rab", "rab") && may_follow("wab", "wcd"));
}

static void command_waits_if_a_retry_could_reorder_it(void **state)
{
    (void)state;
    assert_false(may_follow("ra", "wa") || may_follow("rab", "wcb"));
    assert_false(may_follow("wab", "rb") || may_follow("wab", "wa"));
}

static bool may_follow_sharded(const char *first, bool may_repeat_apart, const char *second)
{
    struct redis_order order = {0};
    struct kv_ref keys[4];
    const struct kv_request request = request_of(first, keys);
    add(&order, first, true);
    redis_order_add_sharded(&order, &request, may_repeat_apart);
    return allows(&order, second);
}

static void script_may_use_any_key_of_a_single_shard(void **state)
{
    (void)state;
    assert_false(may_follow("rb", "Wa") || may_follow("Ra", "wb"));
    assert_true(may_follow("Wa", "Wa") && may_follow("Wa", "rb") && may_follow("rb", "Ra"));
    assert_true(may_follow_sharded("rb", false, "Wa") && may_follow_sharded("Ra", false, "wb"));
}

static bool may_follow_in_cluster(const char *first, uint32_t first_shards, const char *second, uint32_t second_shards)
{
    static struct slot_map map = {.cluster = 1};
    struct redis_order order = {0};
    struct kv_ref keys[4];
    struct kv_request request = request_of(first, keys);
    map.shard_count = first_shards;
    redis_order_add(&order, &request, redis_order_shard(&map, &request, false), true);
    redis_order_add_sharded(&order, &request, false);
    request = request_of(second, keys);
    map.shard_count = second_shards;
    return redis_order_allows(&order, &request, redis_order_shard(&map, &request, false));
}

static void script_may_use_any_key_of_a_cluster_of_one_shard(void **state)
{
    (void)state;
    assert_false(may_follow_in_cluster("rb", 1, "Wa", 1) || may_follow_in_cluster("Ra", 1, "wb", 1));
    assert_true(may_follow_in_cluster("Wa", 1, "Wb", 1) && may_follow_in_cluster("Wa", 1, "rb", 1));
    assert_false(may_follow_in_cluster("wb", 2, "Wa", 1) || may_follow_in_cluster("Wa", 1, "wb", 2));
}

static void command_waits_if_another_shard_could_overtake(void **state)
{
    (void)state;
    assert_false(may_follow_sharded("wb", false, "wab"));
    assert_false(may_follow_sharded("rab", true, "rb"));
    assert_true(may_follow_sharded("wb", false, "wb") && may_follow_sharded("wb", false, "wac"));
    assert_true(may_follow_sharded("rab", false, "rb") && may_follow_sharded("rb", true, "rb"));
}

static void command_without_keys_runs_alone(void **state)
{
    (void)state;
    assert_false(may_follow("r", "ra") || may_follow("ra", "r") || may_follow("r", "r"));
}

static void keys_are_forgotten_when_no_command_is_in_flight(void **state)
{
    struct redis_order order = {0};
    (void)state;
    add(&order, "ra", true);
    add(&order, "wb", false);
    assert_false(allows(&order, "wa"));
    add(&order, "wb", true);
    assert_true(allows(&order, "wa"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(independent_commands_are_pipelined),
        cmocka_unit_test(command_waits_if_a_retry_could_reorder_it),
        cmocka_unit_test(script_may_use_any_key_of_a_single_shard),
        cmocka_unit_test(script_may_use_any_key_of_a_cluster_of_one_shard),
        cmocka_unit_test(command_waits_if_another_shard_could_overtake),
        cmocka_unit_test(command_without_keys_runs_alone),
        cmocka_unit_test(keys_are_forgotten_when_no_command_is_in_flight),
    };
    return cmocka_run_group_tests_name("redis_order", tests, NULL, NULL);
}
