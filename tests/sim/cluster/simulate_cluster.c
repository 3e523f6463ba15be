/* Runs many clusters under virtual time (cluster_sim.h), on all cores, and says what that has covered.
 *
 *     simulate_cluster [SEEDS [FIRST_SEED]]      a violation is printed with its seed, and makes the exit status 1
 *     simulate_cluster --seed SEED [FLAW]        the history of one, perhaps with a planted flaw
 *     simulate_cluster --flaws [SEEDS [FLAW]]    for each flaw, how often it is found, and the seed to note
 *     simulate_cluster --costs                   messages and memory with 3 to 300 shards
 *
 * Each world has a process of its own, so that a crash is one more violation.
 */
#include "tests/sim/cluster/cluster_sim.h"

#include <inttypes.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { WORLD_S = 120 };

/* Shared by all processes. */
struct sums {
#define X(field, text) _Atomic uint64_t field;
    CLUSTER_COUNT_LIST(X)
#undef X
    _Atomic uint64_t violations, first_seed;
};

static struct sums *sums;

static void note_violation(uint64_t seed, enum cluster_flaw flaw, const char *violation)
{
    sums->violations++;
    if (!sums->first_seed)
        sums->first_seed = seed;
    if (!flaw)
        printf("seed %" PRIu64 ": %s\n", seed, violation);
}

static void run_one(uint64_t seed, enum cluster_flaw flaw)
{
    struct cluster_result result;
    int status = 0;
    pid_t child = fork();
    if (child == 0) {
        alarm(WORLD_S);
        cluster_world_run(seed, flaw, false, &result);
#define X(field, text) sums->field += result.counts.field;
        CLUSTER_COUNT_LIST(X)
#undef X
        if (result.violation[0])
            note_violation(seed, flaw, result.violation);
        exit(0);
    }
    if (child < 0 || waitpid(child, &status, 0) < 0 || (status && !flaw))
        note_violation(seed, flaw, "the process has crashed, or does not end");
}

static void run_all(uint64_t seeds, uint64_t first, enum cluster_flaw flaw)
{
    uint64_t cores = (uint64_t)sysconf(_SC_NPROCESSORS_ONLN);
    memset(sums, 0, sizeof *sums);
    for (uint64_t core = 0; core < cores; core++) {
        pid_t worker = fork();
        for (uint64_t seed = first + core; worker <= 0 && seed < first + seeds; seed += cores)
            run_one(seed, flaw);
        if (worker == 0)
            _exit(0);
    }
    while (wait(NULL) > 0)
        continue;
}

static int report(uint64_t seeds)
{
    printf("%12" PRIu64 " clusters\n", seeds);
#define X(field, text) printf("%12" PRIu64 " %s\n", (uint64_t)sums->field, text);
    CLUSTER_COUNT_LIST(X)
    X(violations, "violations")
#undef X
    return sums->violations != 0;
}

static int hunt(uint64_t seeds, enum cluster_flaw named)
{
    bool finds_all = true;
    for (enum cluster_flaw flaw = CLUSTER_SOUND + 1; flaw < CLUSTER_FLAWS; flaw++) {
        if (named && flaw != named)
            continue;
        run_all(seeds, 1, flaw);
        printf("%s: seed %" PRIu64 "; found in %" PRIu64 " of %" PRIu64 " worlds\n", cluster_flaw_info(flaw)->symbol,
               (uint64_t)sums->first_seed, (uint64_t)sums->violations, seeds);
        finds_all &= sums->violations > 0;
    }
    return !finds_all;
}

static int print_costs(void)
{
    static const unsigned sizes[] = {3, 30, 100, 300};
    struct cluster_costs costs;
    printf("        messages for each                               bytes for each\n"
           "shards  request  rename  move  idle node and second     node   router      map\n");
    for (size_t i = 0; i < sizeof sizes / sizeof *sizes; i++) {
        cluster_world_measure(sizes[i], &costs);
        printf("%6u %8.2f %7.2f %5.0f %21.2f %8" PRIu64 " %8" PRIu64 " %8" PRIu64 "\n", sizes[i],
               costs.request_messages, costs.rename_messages, costs.move_messages, costs.idle_messages,
               costs.node_bytes, costs.client_bytes, costs.map_bytes);
    }
    return 0;
}

static enum cluster_flaw flaw_named(const char *symbol)
{
    for (enum cluster_flaw flaw = CLUSTER_SOUND; flaw < CLUSTER_FLAWS; flaw++)
        if (strcmp(cluster_flaw_info(flaw)->symbol, symbol) == 0)
            return flaw;
    fprintf(stderr, "simulate_cluster: there is no flaw %s; tests/sim/cluster/cluster_sim.h lists them\n", symbol);
    exit(2);
}

int main(int argc, char **argv)
{
    struct cluster_result result;
    enum cluster_flaw named = argc > 3 ? flaw_named(argv[3]) : CLUSTER_SOUND;
    setvbuf(stdout, NULL, _IOLBF, 0);
    sums = mmap(NULL, sizeof *sums, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (sums == MAP_FAILED)
        return 2;
    if (argc > 2 && strcmp(argv[1], "--seed") == 0) {
        cluster_world_run(strtoull(argv[2], NULL, 0), named, true, &result);
        return result.violation[0] != '\0';
    }
    if (argc > 1 && strcmp(argv[1], "--flaws") == 0)
        return hunt(argc > 2 ? strtoull(argv[2], NULL, 0) : 100, named);
    if (argc > 1 && strcmp(argv[1], "--costs") == 0)
        return print_costs();
    uint64_t seeds = argc > 1 ? strtoull(argv[1], NULL, 0) : 1000;
    run_all(seeds, argc > 2 ? strtoull(argv[2], NULL, 0) : 1, CLUSTER_SOUND);
    return report(seeds);
}
