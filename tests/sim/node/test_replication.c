/* Tests that the members of a shard have identical stores, across role changes, restarts, truncations and full
 * syncs. */
#include "kvcore/base/error.h"
#include "kvcore/persist/aof/epoch.h"
#include "tests/sim/node/members.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { REQUESTS = 2000, COMPARE_EVERY = 50 };

static struct members f;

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

static void the_primarys_records_reproduce_its_store(void **state)
{
    (void)state;
    members_begin(&f, rng_start(__func__).state, 0);
    for (int i = 0; i < REQUESTS; i++) {
        members_random_step(&f);
        loop_sim_advance(1);
        if (rng_below(&f.rng, 10) == 0)
            members_catch_up(&f, (f.primary + 1 + (unsigned)rng_below(&f.rng, 2)) % MEMBERS);
        if (i % COMPARE_EVERY == 0)
            compare_all();
    }
    compare_all();
    members_compare_restart(&f, (f.primary + 1) % MEMBERS);
}

static void a_demoted_store_equals_a_restarted_one(void **state)
{
    (void)state;
    members_begin(&f, rng_start(__func__).state, 0);
    for (int i = 0; i < 20; i++) {
        unsigned before = f.primary;
        for (int requests = 0; requests < 100; requests++) {
            members_random_step(&f);
            loop_sim_advance(1);
        }
        members_switch_over(&f, (f.primary + 1 + (unsigned)rng_below(&f.rng, 2)) % MEMBERS);
        members_compare_restart(&f, before);
        compare_all();
    }
}

static void restart(unsigned nth)
{
    if (rng_below(&f.rng, 2)) {
        members_stop(&f, nth);
    } else {
        node_sim_kill(&f.nodes[nth], rng_below(&f.rng, 2));
        f.is_running[nth] = false;
    }
    members_start(&f, nth);
}

static void a_replica_resumes_after_a_restart(void **state)
{
    (void)state;
    members_begin(&f, rng_start(__func__).state, 0);
    for (int i = 0; i < REQUESTS; i++) {
        unsigned replica = (f.primary + 1 + (unsigned)rng_below(&f.rng, 2)) % MEMBERS;
        members_random_step(&f);
        loop_sim_advance(1);
        if (rng_below(&f.rng, 10) == 0)
            members_replicate(&f, replica);
        if (rng_below(&f.rng, 100) == 0)
            snapshots_request(&f.nodes[replica].engine.snapshots);
        if (rng_below(&f.rng, 10) == 0)
            node_sim_run_until_idle(&f.nodes[replica]);
        if (rng_below(&f.rng, 50) == 0)
            restart(replica);
        if (i % COMPARE_EVERY == 0)
            compare_all();
    }
}

/* The primary writes records that are not replicated, and then a member without those records is promoted. */
static void records_that_the_new_primary_lacks_are_truncated(void **state)
{
    (void)state;
    members_begin(&f, rng_start(__func__).state, 0);
    for (int i = 0; i < 30; i++) {
        unsigned next = (f.primary + 1 + (unsigned)rng_below(&f.rng, 2)) % MEMBERS;
        for (int requests = 0; requests < 50; requests++)
            members_random_step(&f);
        compare_all();
        uint64_t common = members_engine(&f, next)->store.state.index;
        for (uint64_t requests = rng_below(&f.rng, 50); requests > 0; requests--)
            members_random_step(&f);
        members_fail_over(&f, next);
        for (unsigned other = 0; other < MEMBERS; other++) {
            const struct engine *engine = members_engine(&f, other);
            if (other == next || engine_log_end(engine).index <= common)
                continue;
            members_truncate(&f, other);
            assert_int_equal(engine_log_end(engine).index, common);
            assert_true(engine_is_complete(engine));
        }
        compare_all();
    }
}

static void a_full_sync_replaces_a_replicas_store(void **state)
{
    (void)state;
    members_begin(&f, rng_start(__func__).state, 0);
    for (int i = 0; i < 10; i++) {
        for (int requests = 0; requests < 100; requests++)
            members_random_step(&f);
        snapshots_request(&members_primary(&f)->engine.snapshots);
        loop_sim_advance(2 * SNAPSHOTS_PERIOD_MS);
        node_sim_run_until_idle(members_primary(&f));
        members_random_step(&f);
        for (unsigned replica = 0; replica < MEMBERS; replica++)
            if (replica != f.primary)
                members_full_sync(&f, replica, f.primary);
        compare_all();
    }
}

static void take_snapshot(unsigned nth)
{
    snapshots_request(&members_engine(&f, nth)->snapshots);
    loop_sim_advance(2 * SNAPSHOTS_PERIOD_MS);
    node_sim_run_until_idle(&f.nodes[nth]);
}

static void run_random_event(void)
{
    unsigned nth = (unsigned)rng_below(&f.rng, MEMBERS), before = f.primary;
    switch (rng_below(&f.rng, 40)) {
    case 0:
        take_snapshot(nth); /* if the primary's log now starts later, some replicas need a full sync */
        break;
    case 1:
        members_crash(&f, rng_below(&f.rng, 2));
        members_start(&f, before);
        break;
    case 2:
        if (nth != f.primary)
            members_fail_over(&f, nth);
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
            members_replicate(&f, nth);
        return;
    default:
        members_random_step(&f);
        loop_sim_advance(1);
        return;
    }
    /* the snapshot for one member's full sync may remove log that the others need */
    for (unsigned i = 0; i < 2 * MEMBERS; i++)
        if (i % MEMBERS != f.primary)
            members_rejoin(&f, i % MEMBERS);
}

static void members_converge_after_random_events(void **state)
{
    (void)state;
    members_begin(&f, rng_start(__func__).state, 0);
    for (int i = 0; i < REQUESTS; i++) {
        run_random_event();
        if (i % COMPARE_EVERY == 0)
            compare_all();
    }
    compare_all();
}

static uint64_t next_sequence(void) { return tree_next_sequence(members_engine(&f, f.primary)->store.state.tree); }

/* A primary that has lost writes skips its reserved ids. The other members must not count those as issued, or each
 * reservation would be a multiple of the previous one. */
static void power_failures_skip_a_bounded_number_of_ids(void **state)
{
    (void)state;
    enum { ROUNDS = 8 };
    members_begin(&f, rng_start(__func__).state, 0);
    for (unsigned round = 0; round < ROUNDS; round++) {
        uint64_t before = next_sequence();
        for (int requests = 0; requests < 100; requests++)
            members_random_step(&f);
        compare_all();
        members_switch_over(&f, (f.primary + 1) % MEMBERS);
        node_sim_run_until_idle(members_primary(&f));
        unsigned crashed = f.primary;
        members_crash(&f, true);
        members_start(&f, crashed);
        members_fail_over(&f, crashed);
        for (unsigned i = 0; i < MEMBERS; i++)
            if (i != f.primary)
                members_rejoin(&f, i);
        if (round >= MEMBERS) /* each member's first reservation starts at a random id */
            assert_in_range(next_sequence() - before, 1, 2 * EPOCH_SEQUENCES);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(the_primarys_records_reproduce_its_store, clean),
        cmocka_unit_test_teardown(a_demoted_store_equals_a_restarted_one, clean),
        cmocka_unit_test_teardown(a_replica_resumes_after_a_restart, clean),
        cmocka_unit_test_teardown(records_that_the_new_primary_lacks_are_truncated, clean),
        cmocka_unit_test_teardown(a_full_sync_replaces_a_replicas_store, clean),
        cmocka_unit_test_teardown(members_converge_after_random_events, clean),
        cmocka_unit_test_teardown(power_failures_skip_a_bounded_number_of_ids, clean),
    };
    return cmocka_run_group_tests_name("replication", tests, node_sim_setup_logging, NULL);
}
