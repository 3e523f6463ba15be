/* Whole clusters under virtual time (cluster_sim.h): sound code survives every seed, and each planted flaw is
 * found. */
#include "tests/sim/cluster/cluster_sim.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { SOUND_SEEDS = 50, FLAWED_SEEDS = 1000 };

static void a_cluster_behaves_as_one_store(void **state)
{
    struct rng chance = rng_start("test_cluster_world");
    struct cluster_result result;
    uint64_t moved = 0, renames = 0, failovers = 0, refused = 0;
    (void)state;
    for (int i = 0; i < SOUND_SEEDS; i++) {
        uint64_t seed = rng_next(&chance);
        cluster_world_run(seed, CLUSTER_SOUND, false, &result);
        if (result.violation[0])
            fail_msg("simulate_cluster --seed %llu: %s", (unsigned long long)seed, result.violation);
        moved += result.counts.moved;
        renames += result.counts.renames;
        refused += result.counts.refused;
        failovers += result.counts.failovers;
    }
    assert_true(moved > 2 * SOUND_SEEDS && renames > SOUND_SEEDS && failovers > SOUND_SEEDS && refused > SOUND_SEEDS);
}

/* A change of the product may move a flaw's first seed. Later ones are tried then. */
static void each_planted_flaw_is_found(void **state)
{
    (void)state;
    for (enum cluster_flaw flaw = CLUSTER_SOUND + 1; flaw < CLUSTER_FLAWS; flaw++) {
        const struct cluster_flaw_info *info = cluster_flaw_info(flaw);
        struct cluster_result result = {0};
        for (uint64_t i = 0; i < FLAWED_SEEDS && !result.violation[0]; i++)
            cluster_world_run(info->seed + i, flaw, false, &result);
        if (!result.violation[0])
            fail_msg("no harm is found if %s", info->text);
    }
}

static void messages_do_not_grow_with_the_cluster(void **state)
{
    struct cluster_costs small, large;
    (void)state;
    cluster_world_measure(3, &small);
    cluster_world_measure(30, &large);
    assert_true(large.request_messages < 2.05);
    assert_true(large.rename_messages < 1.1 * small.rename_messages);
    assert_true(large.idle_messages < 1.5 * small.idle_messages);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_cluster_behaves_as_one_store),
        cmocka_unit_test(each_planted_flaw_is_found),
        cmocka_unit_test(messages_do_not_grow_with_the_cluster),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
