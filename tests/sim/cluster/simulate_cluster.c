/* Runs many cluster simulations (cluster_sim.h) on all cores, and prints statistics.
 *
 *    simulate_cluster [SEEDS [FIRST_SEED]]       prints each violation with its seed; exits with 1 if there was any
 *    simulate_cluster --seconds N [FIRST_SEED]   the same, for as many seeds as fit in that time
 *    simulate_cluster --open-files ARGUMENT...   either of those, with only the seeds that unlink open files
 *    simulate_cluster --races ARGUMENT...        any of those; also prints each seed that reaches a rare race
 *    simulate_cluster --seed SEED [BUG]          prints the history of one run, optionally with an injected bug
 *    simulate_cluster --bugs [SEEDS [BUG]]       prints how often each bug is detected, and a seed for CLUSTER_BUG_LIST
 *    simulate_cluster --costs                    prints messages and memory for 3 to 300 shards
 *
 * Each run has its own process, so that a crash counts as one violation.
 */
#include "tests/sim/cluster/cluster_sim.h"

#include <inttypes.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { RUN_TIMEOUT_S = 120 };

/* Shared by all processes. */
struct sums {
#define X(field, text) _Atomic uint64_t field;
    CLUSTER_COUNT_LIST(X)
#undef X
    _Atomic uint64_t runs, violations, first_seed;
};

static struct sums *sums;
static time_t deadline; /* no run starts after it; 0 for none */
static bool only_open_files, prints_races;

static void record_violation(uint64_t seed, enum cluster_bug bug, const char *violation)
{
    sums->violations++;
    if (!sums->first_seed)
        sums->first_seed = seed;
    if (!bug)
        printf("seed %" PRIu64 ": %s\n", seed, violation);
}

static void print_races(uint64_t seed, const struct cluster_result *result)
{
    for (enum cluster_race race = 0; race < CLUSTER_RACES; race++)
        if (result->races[race])
            printf("seed %" PRIu64 " reaches %s%s\n", seed, cluster_race_info(race)->symbol,
                   result->has_limits ? ", with memory limits" : "");
}

static void run_one(uint64_t seed, enum cluster_bug bug)
{
    struct cluster_result result;
    int status = 0;
    sums->runs++;
    pid_t child = fork();
    if (child == 0) {
        alarm(RUN_TIMEOUT_S);
        cluster_sim_run(seed, bug, false, &result);
#define X(field, text) sums->field += result.counts.field;
        CLUSTER_COUNT_LIST(X)
#undef X
        if (result.violation[0])
            record_violation(seed, bug, result.violation);
        if (prints_races)
            print_races(seed, &result);
        exit(0);
    }
    if (child < 0 || waitpid(child, &status, 0) < 0 || (status && !bug))
        record_violation(seed, bug, "the process has crashed or timed out");
}

static void run_all(uint64_t seeds, uint64_t first, enum cluster_bug bug)
{
    uint64_t cores = (uint64_t)sysconf(_SC_NPROCESSORS_ONLN);
    memset(sums, 0, sizeof *sums);
    for (uint64_t core = 0; core < cores; core++) {
        pid_t worker = fork();
        for (uint64_t seed = first + core; worker <= 0 && seed - first < seeds && (!deadline || time(NULL) < deadline);
             seed += cores)
            if (!only_open_files || seed % OPEN_FILES_PERIOD == OPEN_FILES_PERIOD - 1)
                run_one(seed, bug);
        if (worker == 0)
            _exit(0);
    }
    while (wait(NULL) > 0)
        continue;
}

static int report(void)
{
    printf("%12" PRIu64 " clusters\n", (uint64_t)sums->runs);
#define X(field, text) printf("%12" PRIu64 " %s\n", (uint64_t)sums->field, text);
    CLUSTER_COUNT_LIST(X)
    X(violations, "violations")
#undef X
    return sums->violations != 0;
}

static int find_seeds(uint64_t seeds, enum cluster_bug named)
{
    bool finds_all = true;
    for (enum cluster_bug bug = CLUSTER_NO_BUG + 1; bug < CLUSTER_BUGS; bug++) {
        if (named && bug != named)
            continue;
        run_all(seeds, cluster_bug_info(bug)->seed >= LOADING_SEED ? LOADING_SEED : 1, bug);
        printf("%s: seed %" PRIu64 "; detected in %" PRIu64 " of %" PRIu64 " runs\n", cluster_bug_info(bug)->symbol,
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
        cluster_sim_measure(sizes[i], &costs);
        printf("%6u %8.2f %7.2f %5.0f %21.2f %8" PRIu64 " %8" PRIu64 " %8" PRIu64 "\n", sizes[i],
               costs.request_messages, costs.rename_messages, costs.migration_messages, costs.idle_messages,
               costs.node_bytes, costs.client_bytes, costs.map_bytes);
    }
    return 0;
}

static enum cluster_bug bug_named(const char *symbol)
{
    for (enum cluster_bug bug = CLUSTER_NO_BUG; bug < CLUSTER_BUGS; bug++)
        if (strcmp(cluster_bug_info(bug)->symbol, symbol) == 0)
            return bug;
    fprintf(stderr, "simulate_cluster: unknown bug %s; tests/sim/cluster/cluster_sim.h lists the bugs\n", symbol);
    exit(2);
}

int main(int argc, char **argv)
{
    struct cluster_result result;
    prints_races = argc > 1 && strcmp(argv[1], "--races") == 0;
    argc -= prints_races;
    argv += prints_races;
    only_open_files = argc > 1 && strcmp(argv[1], "--open-files") == 0;
    argc -= only_open_files;
    argv += only_open_files;
    enum cluster_bug named = argc > 3 && strcmp(argv[1], "--seconds") != 0 ? bug_named(argv[3]) : CLUSTER_NO_BUG;
    setvbuf(stdout, NULL, _IOLBF, 0);
    sums = mmap(NULL, sizeof *sums, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (sums == MAP_FAILED)
        return 2;
    if (argc > 2 && strcmp(argv[1], "--seed") == 0) {
        cluster_sim_run(strtoull(argv[2], NULL, 0), named, true, &result);
        return result.violation[0] != '\0';
    }
    if (argc > 1 && strcmp(argv[1], "--bugs") == 0)
        return find_seeds(argc > 2 ? strtoull(argv[2], NULL, 0) : 100, named);
    if (argc > 1 && strcmp(argv[1], "--costs") == 0)
        return print_costs();
    bool is_timed = argc > 2 && strcmp(argv[1], "--seconds") == 0;
    uint64_t amount = argc > 1 ? strtoull(argv[1 + is_timed], NULL, 0) : 1000;
    deadline = is_timed ? time(NULL) + (time_t)amount : 0;
    run_all(is_timed ? UINT64_MAX : amount, argc > 2 + is_timed ? strtoull(argv[2 + is_timed], NULL, 0) : 1,
            CLUSTER_NO_BUG);
    return report();
}
