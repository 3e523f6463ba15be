/* Tests which store a new client accepts when the nodes in its address disagree. */
#include "kvcore/client/link/store_vote.h"

#include "kvcore/base/error.h"

#include <setjmp.h>
#include <stddef.h>

#include <cmocka.h>

static const struct identity ours = {.in_shard = true, .shard = 7}, theirs = {.in_shard = true, .shard = 8};
static struct nodes nodes;

static int setup(void **state)
{
    struct address address;
    struct errmsg errmsg;
    (void)state;
    assert_int_equal(address_parse("kv://a:1,b:1,c:1", &address, &errmsg), 0);
    return nodes_init(&nodes, &address);
}

static int teardown(void **state)
{
    (void)state;
    nodes_close(&nodes);
    return 0;
}

static void vote(const char *name, const struct identity *identity, const char *members)
{
    store_vote_record(&nodes, nodes_add(&nodes, bytes_of(name), NODE_REDIRECT), identity, bytes_of(members));
}

static void redirect_is_allowed_only_within_the_same_shard(void **state)
{
    (void)state;
    assert_true(store_vote_allows(&nodes, &theirs));
    vote("b:1", &ours, "b:1 x:1");
    vote("x:1", &theirs, "x:1 b:1"); /* not listed in the address, so it has no vote */
    assert_true(store_vote_allows(&nodes, &ours));
    assert_false(store_vote_allows(&nodes, &theirs));
    assert_false(store_vote_allows(&nodes, &(struct identity){.node = 3}));
}

static void a_tie_allows_no_store_until_a_third_node_votes(void **state)
{
    (void)state;
    vote("a:1", &theirs, "a:1");
    vote("b:1", &ours, "b:1");
    assert_false(store_vote_allows(&nodes, &ours));
    assert_false(store_vote_allows(&nodes, &theirs));
    vote("c:1", &ours, "c:1");
    assert_true(store_vote_allows(&nodes, &ours));
    assert_false(store_vote_allows(&nodes, &theirs));
}

static void nodes_at_reused_addresses_are_not_counted(void **state)
{
    (void)state;
    vote("a:1", &theirs, "a:1 b:1");
    vote("b:1", &theirs, "a:1 b:1");
    vote("c:1", &ours, "a:1 b:1 c:1");
    assert_true(store_vote_allows(&nodes, &ours));
    assert_false(store_vote_allows(&nodes, &theirs));
}

static void the_shards_of_a_cluster_are_one_store(void **state)
{
    (void)state;
    vote("a:1", &(struct identity){.in_shard = true, .shard = 1, .cluster = 5}, "a:1");
    vote("b:1", &(struct identity){.cluster = 5}, "");
    vote("c:1", &(struct identity){.cluster = 6}, "");
    assert_true(store_vote_allows(&nodes, &(struct identity){.in_shard = true, .shard = 3, .cluster = 5}));
    assert_false(store_vote_allows(&nodes, &(struct identity){.cluster = 6}));
}

static void client_waits_only_for_a_node_that_no_other_node_supports(void **state)
{
    (void)state;
    vote("a:1", &ours, "a:1 x:1");
    assert_true(store_vote_is_open(&nodes, &ours));
    vote("a:1", &ours, "a:1 b:1");
    assert_false(store_vote_is_open(&nodes, &ours));
}

static void a_tie_is_described_with_the_nodes_of_each_store(void **state)
{
    struct errmsg errmsg = {0};
    (void)state;
    assert_false(store_vote_describe_tie(&nodes, &errmsg));
    vote("a:1", &ours, "a:1 x:1");
    assert_false(store_vote_describe_tie(&nodes, &errmsg));
    vote("c:1", &theirs, "c:1");
    assert_true(store_vote_describe_tie(&nodes, &errmsg));
    assert_string_equal(errmsg.text, "the address lists nodes of two stores; remove either a:1 or c:1");
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(redirect_is_allowed_only_within_the_same_shard),
        TEST(a_tie_allows_no_store_until_a_third_node_votes),
        TEST(nodes_at_reused_addresses_are_not_counted),
        TEST(the_shards_of_a_cluster_are_one_store),
        TEST(client_waits_only_for_a_node_that_no_other_node_supports),
        TEST(a_tie_is_described_with_the_nodes_of_each_store),
    };
    return cmocka_run_group_tests_name("store_vote", tests, NULL, NULL);
}
