/* Tests the reports that keep an empty node from forming a new store, or that move or remove a node's sentinel.
 * tests/sim/models/test_formation.c does not produce them. */
#include "replica/member/formation.h"
#include "replica/member/removal.h"

#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include <cmocka.h>

#define LIST "a:1,b:1"

static struct formation formation;
static struct formation_report *const other = &formation.reports[1];

static void assert_plan(enum formation_action action, const char *words)
{
    struct formation_step step;
    formation_plan(&formation, &step);
    if (step.action != action || !strstr(step.text, words))
        fail_msg("expected %d \"%s\", but got %d \"%s\"", action, words, step.action, step.text);
}

/* This node is the first of two empty members. */
static void start(void)
{
    formation_init(&formation, LIST, 2);
    formation.own = formation.reports[0] = (struct formation_report){.list = LIST, .setting = LIST, .process = 1};
    *other = (struct formation_report){.list = LIST, .setting = LIST, .process = 2};
    assert_plan(FORMATION_ADMIT, "forming a new store");
}

static void any_trace_of_a_store_at_another_member_prevents_a_new_one(void **state)
{
    (void)state;
    start();
    other->shard = 7;
    assert_plan(FORMATION_WAIT, "waiting for b:1 to join its shard");
    strcpy(other->address, "old:1");
    assert_plan(FORMATION_WAIT, "b:1 has the data of another store");

    start();
    other->cluster = 7;
    assert_plan(FORMATION_WAIT, "b:1 has the data of another store");

    start();
    strcpy(other->sentinel, "b:2");
    assert_plan(FORMATION_WAIT, "b:1 has the data of another store");
}

static void a_node_with_only_a_sentinels_data_forms_no_store(void **state)
{
    (void)state;
    start();
    strcpy(formation.own.sentinel, "a:2");
    assert_plan(FORMATION_WAIT, "this node has the data of another store");
}

static void a_node_that_cannot_report_its_own_state_waits(void **state)
{
    (void)state;
    start();
    strcpy(formation.own.error, "still loading");
    assert_plan(FORMATION_WAIT, "still loading");
}

static void a_node_that_the_list_does_not_name_waits(void **state)
{
    (void)state;
    start();
    formation.own.process = 3;
    assert_plan(FORMATION_WAIT, "leads to this node; add its own");
    *other = (struct formation_report){.error = "timed out"};
    assert_plan(FORMATION_WAIT, "leads to this node; b:1: timed out");
}

static void a_member_without_the_setting_shows_that_the_polling_shard_may_be_joined(void **state)
{
    (void)state;
    start();
    formation.polling_primary = "b:1";
    *other = (struct formation_report){.error = "no setting"};
    assert_plan(FORMATION_WAIT, "a new store needs all members");
    other->lacks_setting = true;
    assert_plan(FORMATION_FOLLOW, "joining the primary b:1");
}

/* Both members are in a cluster, and their sentinels vote. */
static void start_cluster(void)
{
    start();
    formation.has_primary = true;
    formation.sentinels = formation.voters = (struct sentinel_list){2, {"a:2", "b:2"}};
    formation.own.shard = other->shard = 7;
    formation.own.cluster = other->cluster = 8;
    formation.own.can_vote = true;
    strcpy(formation.own.address, "a:1");
    strcpy(formation.own.sentinel, "a:2");
    formation.reports[0] = formation.own;
    assert_plan(FORMATION_DONE, "this node is the member a:1");
}

static void a_sentinel_moves_only_through_another_one_and_if_its_name_leads_to_this_node(void **state)
{
    (void)state;
    start_cluster();
    strcpy(formation.own.sentinel, "a:3");
    assert_plan(FORMATION_ENROLL, "moving this node's sentinel to a:3");
    formation.reports[0] = (struct formation_report){.error = "timed out"};
    assert_plan(FORMATION_DONE, "");

    start_cluster();
    strcpy(formation.own.sentinel, "a:3");
    formation.sentinels = (struct sentinel_list){1, {"a:3"}};
    assert_plan(FORMATION_DONE, "");
}

static void start_removed(void)
{
    start_cluster();
    formation.is_removed = formation.may_remove_sentinel = true;
    formation.has_primary = false;
    assert_plan(FORMATION_REMOVE_SENTINEL, "is removing its sentinel");
}

static void a_removed_node_keeps_its_sentinel_unless_the_removal_is_safe(void **state)
{
    (void)state;
    start_removed();
    formation.may_remove_sentinel = false;
    assert_plan(FORMATION_WAIT, REMOVAL_TEXT);

    start_removed();
    formation.voters.count = 1; /* its own is the last one */
    assert_plan(FORMATION_WAIT, REMOVAL_TEXT);

    start_removed();
    formation.reports[0].process = 3; /* a new member has its name */
    assert_plan(FORMATION_WAIT, REMOVAL_TEXT);

    start_removed();
    formation.has_primary = true; /* it has been added again */
    assert_plan(FORMATION_DONE, "");
}

static void two_shards_without_a_cluster_are_different_stores(void **state)
{
    (void)state;
    start();
    formation.own.shard = formation.reports[0].shard = 7;
    other->shard = 8;
    assert_plan(FORMATION_WAIT, "a:1 and b:1 belong to different stores");
}

static void the_nodes_of_other_shards_are_limited(void **state)
{
    (void)state;
    start();
    for (int i = 0; i < FORMATION_NODES_MAX; i++)
        formation_add_others(&formation, "c:1 d:1 e:1");
    assert_int_equal(formation.count + formation.other_count, FORMATION_NODES_MAX);
}

static void a_member_follows_the_first_one_only_once_that_admits_replicas(void **state)
{
    (void)state;
    start();
    formation.own = *other;
    assert_plan(FORMATION_WAIT, "waiting for a:1 to form a new store");
    formation.reports[0].admits = true;
    assert_plan(FORMATION_FOLLOW, "joining the primary a:1");
}

static void keys_in_a_shard_without_the_setting_get_their_own_advice(void **state)
{
    (void)state;
    start();
    other->has_keys = true;
    assert_plan(FORMATION_WAIT, "b:1 has the data of another store");
    other->shard = 7;
    assert_plan(FORMATION_WAIT, "b:1 is in a shard that was set up without `members`");
}

static void set_members_report(uint32_t index, const char *primary)
{
    struct formation_report *report = &formation.reports[index];
    *report = (struct formation_report){.list = "a:1,b:1,c:1", .process = 1 + index, .shard = 7, .cluster = 8};
    strcpy(report->address, formation.names[index]);
    strcpy(report->primary, primary);
}

static void a_joining_node_prefers_a_primarys_own_report_and_then_another_node_than_itself(void **state)
{
    (void)state;
    const char *const cases[][3] = {{"x:1", "c:1", "c:1"}, {"b:1", "x:1", "b:1"}, {"a:1", "x:1", "x:1"}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        formation_init(&formation, "a:1,b:1,c:1", 2);
        formation.own = formation.reports[0] = (struct formation_report){.list = "a:1,b:1,c:1", .process = 1};
        set_members_report(1, cases[i][0]);
        set_members_report(2, cases[i][1]);
        assert_plan(FORMATION_FOLLOW, cases[i][2]);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(any_trace_of_a_store_at_another_member_prevents_a_new_one),
        cmocka_unit_test(a_node_with_only_a_sentinels_data_forms_no_store),
        cmocka_unit_test(a_node_that_cannot_report_its_own_state_waits),
        cmocka_unit_test(a_node_that_the_list_does_not_name_waits),
        cmocka_unit_test(a_member_without_the_setting_shows_that_the_polling_shard_may_be_joined),
        cmocka_unit_test(a_sentinel_moves_only_through_another_one_and_if_its_name_leads_to_this_node),
        cmocka_unit_test(a_removed_node_keeps_its_sentinel_unless_the_removal_is_safe),
        cmocka_unit_test(two_shards_without_a_cluster_are_different_stores),
        cmocka_unit_test(the_nodes_of_other_shards_are_limited),
        cmocka_unit_test(a_member_follows_the_first_one_only_once_that_admits_replicas),
        cmocka_unit_test(keys_in_a_shard_without_the_setting_get_their_own_advice),
        cmocka_unit_test(a_joining_node_prefers_a_primarys_own_report_and_then_another_node_than_itself),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
