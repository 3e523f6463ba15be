/* The stores of a shard's members are the same, whoever leads and whatever happens to one of them. */
#include "kvcore/base/error.h"
#include "tests/sim/node/members.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { REQUESTS = 2000, LOOK_EVERY = 50 };

static struct members f;
static struct rng seeds;

static int clean(void **state)
{
    (void)state;
    members_end(&f);
    return 0;
}

static void compare_all(void)
{
    for (unsigned i = 0; i < MEMBERS; i++) {
        if (i == f.primary)
            continue;
        members_catch_up(&f, i);
        members_compare(&f, &members_engine(&f, f.primary)->store.state, &members_engine(&f, i)->store.state);
    }
}

static void records_of_the_primary_make_the_same_store(void **state)
{
    (void)state;
    members_begin(&f, rng_next(&seeds), 0);
    for (int i = 0; i < REQUESTS; i++) {
        members_act(&f);
        loop_sim_advance(1);
        if (rng_below(&f.chance, 10) == 0)
            members_catch_up(&f, (f.primary + 1 + (unsigned)rng_below(&f.chance, 2)) % MEMBERS);
        if (i % LOOK_EVERY == 0)
            compare_all();
    }
    compare_all();
    members_compare_restart(&f, (f.primary + 1) % MEMBERS);
}

static void a_store_that_steps_down_is_as_one_that_was_started_anew(void **state)
{
    (void)state;
    members_begin(&f, rng_next(&seeds), 0);
    for (int i = 0; i < 20; i++) {
        unsigned before = f.primary;
        for (int requests = 0; requests < 100; requests++) {
            members_act(&f);
            loop_sim_advance(1);
        }
        members_hand_over(&f, (f.primary + 1 + (unsigned)rng_below(&f.chance, 2)) % MEMBERS);
        members_compare_restart(&f, before);
        compare_all();
    }
}

static void restart(unsigned nth)
{
    if (rng_below(&f.chance, 2)) {
        members_stop(&f, nth);
    } else {
        node_sim_kill(&f.nodes[nth], rng_below(&f.chance, 2));
        f.runs[nth] = false;
    }
    members_start(&f, nth);
}

static void a_replica_goes_on_after_a_restart(void **state)
{
    (void)state;
    members_begin(&f, rng_next(&seeds), 0);
    for (int i = 0; i < REQUESTS; i++) {
        unsigned replica = (f.primary + 1 + (unsigned)rng_below(&f.chance, 2)) % MEMBERS;
        members_act(&f);
        loop_sim_advance(1);
        if (rng_below(&f.chance, 10) == 0)
            members_feed(&f, replica);
        if (rng_below(&f.chance, 100) == 0)
            snapshots_request(&f.nodes[replica].engine.snapshots);
        if (rng_below(&f.chance, 10) == 0)
            node_sim_settle(&f.nodes[replica]);
        if (rng_below(&f.chance, 50) == 0)
            restart(replica);
        if (i % LOOK_EVERY == 0)
            compare_all();
    }
}

/* The primary goes on alone, and is told then that another one leads, which has less. */
static void what_only_one_member_has_is_cut_off(void **state)
{
    (void)state;
    members_begin(&f, rng_next(&seeds), 0);
    for (int i = 0; i < 30; i++) {
        unsigned next = (f.primary + 1 + (unsigned)rng_below(&f.chance, 2)) % MEMBERS;
        for (int requests = 0; requests < 50; requests++)
            members_act(&f);
        compare_all();
        uint64_t common = members_engine(&f, next)->store.state.index;
        for (uint64_t requests = rng_below(&f.chance, 50); requests > 0; requests--)
            members_act(&f);
        members_take_over(&f, next);
        for (unsigned other = 0; other < MEMBERS; other++) {
            const struct engine *engine = members_engine(&f, other);
            if (other == next || engine_log_end(engine).index <= common)
                continue;
            members_reload_cut(&f, other);
            assert_int_equal(engine_log_end(engine).index, common);
            assert_true(engine_is_complete(engine));
        }
        compare_all();
    }
}

static void a_copy_takes_the_place_of_a_store(void **state)
{
    (void)state;
    members_begin(&f, rng_next(&seeds), 0);
    for (int i = 0; i < 10; i++) {
        for (int requests = 0; requests < 100; requests++)
            members_act(&f);
        snapshots_request(&members_primary(&f)->engine.snapshots);
        loop_sim_advance(2 * SNAPSHOTS_PERIOD_MS);
        node_sim_settle(members_primary(&f));
        members_act(&f);
        for (unsigned replica = 0; replica < MEMBERS; replica++)
            if (replica != f.primary)
                members_reload_copy(&f, replica, f.primary);
        compare_all();
    }
}

static void take_snapshot(unsigned nth)
{
    snapshots_request(&members_engine(&f, nth)->snapshots);
    loop_sim_advance(2 * SNAPSHOTS_PERIOD_MS);
    node_sim_settle(&f.nodes[nth]);
}

static void something_happens(void)
{
    unsigned nth = (unsigned)rng_below(&f.chance, MEMBERS), before = f.primary;
    switch (rng_below(&f.chance, 40)) {
    case 0:
        take_snapshot(nth); /* where the primary's log begins then, some need a copy */
        break;
    case 1:
        members_crash(&f, rng_below(&f.chance, 2));
        members_start(&f, before);
        break;
    case 2:
        if (nth != f.primary)
            members_take_over(&f, nth);
        break;
    case 3:
        if (nth == f.primary)
            return;
        restart(nth);
        break;
    case 4:
    case 5:
    case 6:
        if (nth != f.primary)
            members_feed(&f, nth);
        return;
    default:
        members_act(&f);
        loop_sim_advance(1);
        return;
    }
    for (unsigned i = 0; i < 2 * MEMBERS; i++) /* a snapshot for the last one may cut the others off */
        if (i % MEMBERS != f.primary)
            members_rejoin(&f, i % MEMBERS);
}

static void members_are_the_same_whatever_happens(void **state)
{
    (void)state;
    members_begin(&f, rng_next(&seeds), 0);
    for (int i = 0; i < REQUESTS; i++) {
        something_happens();
        if (i % LOOK_EVERY == 0)
            compare_all();
    }
    compare_all();
}

int main(void)
{
    seeds = rng_start("follow");
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(records_of_the_primary_make_the_same_store, clean),
        cmocka_unit_test_teardown(a_store_that_steps_down_is_as_one_that_was_started_anew, clean),
        cmocka_unit_test_teardown(a_replica_goes_on_after_a_restart, clean),
        cmocka_unit_test_teardown(what_only_one_member_has_is_cut_off, clean),
        cmocka_unit_test_teardown(a_copy_takes_the_place_of_a_store, clean),
        cmocka_unit_test_teardown(members_are_the_same_whatever_happens, clean),
    };
    return cmocka_run_group_tests_name("follow", tests, node_sim_be_quiet, NULL);
}
