/* Simulates whole clusters (cluster_sim.h). The real code must pass every seed, and each injected bug must be
 * detected. */
#include "tests/sim/cluster/cluster_sim.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { CORRECT_SEEDS = 50, BUG_SEEDS = 1000 };

static void a_cluster_behaves_as_one_store(void **state)
{
    struct rng rng = rng_start("test_cluster_sim");
    struct cluster_result result;
    uint64_t migrated = 0, renames = 0, dir_renames = 0, failovers = 0, denied = 0;
    (void)state;
    for (int i = 0; i < CORRECT_SEEDS; i++) {
        uint64_t seed = rng_next(&rng);
        cluster_sim_run(seed, CLUSTER_NO_BUG, false, &result);
        if (result.violation[0])
            fail_msg("simulate_cluster --seed %llu: %s", (unsigned long long)seed, result.violation);
        migrated += result.counts.migrated;
        renames += result.counts.renames;
        dir_renames += result.counts.dir_renames;
        denied += result.counts.denied;
        failovers += result.counts.failovers;
    }
    assert_true(migrated > 2 * CORRECT_SEEDS && renames > CORRECT_SEEDS && failovers > CORRECT_SEEDS &&
                denied > CORRECT_SEEDS && dir_renames > 0);
}

/* A change to the code may invalidate a bug's seed, so later seeds are tried too. */
static void every_injected_bug_is_detected(void **state)
{
    (void)state;
    for (enum cluster_bug bug = CLUSTER_NO_BUG + 1; bug < CLUSTER_BUGS; bug++) {
        const struct cluster_bug_info *info = cluster_bug_info(bug);
        struct cluster_result result = {0};
        for (uint64_t i = 0; i < BUG_SEEDS && !result.violation[0]; i++)
            cluster_sim_run(info->seed + i, bug, false, &result);
        if (!result.violation[0])
            fail_msg("this bug was not detected: %s", info->text);
    }
}

static void messages_do_not_grow_with_the_cluster(void **state)
{
    struct cluster_costs small, large;
    (void)state;
    cluster_sim_measure(3, &small);
    cluster_sim_measure(30, &large);
    assert_true(large.request_messages < 2.05);
    assert_true(large.rename_messages < 1.1 * small.rename_messages);
    assert_true(large.idle_messages < 1.5 * small.idle_messages);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_cluster_behaves_as_one_store),
        cmocka_unit_test(every_injected_bug_is_detected),
        cmocka_unit_test(messages_do_not_grow_with_the_cluster),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
