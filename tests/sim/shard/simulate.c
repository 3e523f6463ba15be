/* Runs many shard simulations (shard_sim.h) on all cores, and prints statistics.
 *
 *      simulate [SEEDS [FIRST_SEED]]    prints each violation with its seed; exits with 1 if there was any
 *      simulate --seconds N FIRST [CPU] the same, for N seconds, or until all cores together have used CPU seconds
 *      simulate --profile SEEDS FIRST   the same, with only the fault profile of the first seed
 *      simulate --seed SEED [BUG]       prints the history of one run, optionally with an injected bug
 *      simulate --bugs [SEEDS [BUG]]    prints how often each bug is detected, and a seed for SHARD_BUG_LIST
 */
#include "tests/sim/shard/shard_sim.h"

#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

struct sums {
    struct shard_counts counts;
    uint64_t seeds, violations;
    double cpu_seconds;
};

static char crash_message[64];
static time_t deadline;        /* 0 for none */
static double cpu_seconds_max; /* likewise */

static void add(struct shard_counts *sums, const struct shard_counts *counts)
{
    sums->virtual_ms += counts->virtual_ms;
    sums->faults += counts->faults;
    sums->failovers += counts->failovers;
    sums->unclean_failovers += counts->unclean_failovers;
    sums->primaries += counts->primaries;
    sums->replacements += counts->replacements;
    sums->images += counts->images;
    sums->divergences += counts->divergences;
    sums->removals += counts->removals;
    sums->new_members += counts->new_members;
    sums->joins += counts->joins;
    sums->rollbacks += counts->rollbacks;
    sums->writes += counts->writes;
    sums->reads += counts->reads;
    sums->cached_reads += counts->cached_reads;
    sums->uploads += counts->uploads;
    sums->fetches += counts->fetches;
    sums->deletions += counts->deletions;
    sums->late_calls += counts->late_calls;
    sums->single_failures += counts->single_failures;
    if (counts->slowest_recovery_ms > sums->slowest_recovery_ms)
        sums->slowest_recovery_ms = counts->slowest_recovery_ms;
}

static void on_crash(int number)
{
    (void)number;
    (void)!write(STDOUT_FILENO, crash_message, strlen(crash_message));
    _exit(2);
}

static double cpu_seconds(void) { return (double)clock() / CLOCKS_PER_SEC; }

static bool is_time_over(void)
{
    double cores = (double)sysconf(_SC_NPROCESSORS_ONLN);
    return (deadline && time(NULL) >= deadline) || (cpu_seconds_max > 0 && cpu_seconds() * cores >= cpu_seconds_max);
}

/* Runs every `step`th seed. Called in a child process. */
static void work(uint64_t first, uint64_t end, uint64_t step, int out)
{
    struct sums sums = {0};
    struct shard_result result;
    signal(SIGABRT, on_crash);
    signal(SIGSEGV, on_crash);
    for (uint64_t seed = first; seed < end && !is_time_over(); seed += step) {
        sums.seeds++;
        snprintf(crash_message, sizeof crash_message, "seed %" PRIu64 ": the process has crashed\n", seed);
        shard_sim_run(seed, SHARD_NO_BUG, false, &result);
        add(&sums.counts, &result.counts);
        if (!result.violation[0])
            continue;
        sums.violations++;
        printf("seed %" PRIu64 ": %s\n", seed, result.violation);
        fflush(stdout);
    }
    sums.cpu_seconds = cpu_seconds();
    _exit(write(out, &sums, sizeof sums) != sizeof sums);
}

static void report(const struct sums *sums)
{
    const struct shard_counts *all = &sums->counts;
    printf("%" PRIu64 " shards, %" PRIu64 " s of virtual time, %" PRIu64 " faults, %.0f s of CPU time\n", sums->seeds,
           all->virtual_ms / 1000, all->faults, sums->cpu_seconds);
    printf("%" PRIu64 " failovers by sentinels (%" PRIu64 " unclean), %" PRIu64 " changes of primary, %" PRIu64
           " sentinels replaced\n",
           all->failovers, all->unclean_failovers, all->primaries, all->replacements);
    printf("%" PRIu64 " disks restored or cloned; %" PRIu64 " replicas kept committed records that a primary lacked\n",
           all->images, all->divergences);
    printf("%" PRIu64 " members removed, %" PRIu64 " started empty, %" PRIu64 " joins over limited links, %" PRIu64
           " machines rolled back\n",
           all->removals, all->new_members, all->joins, all->rollbacks);
    printf("%" PRIu64 " writes, %" PRIu64 " reads and %" PRIu64 " cached reads checked\n", all->writes, all->reads,
           all->cached_reads);
    printf("%" PRIu64 " objects uploaded, %" PRIu64 " fetched and %" PRIu64 " deleted; %" PRIu64
           " requests took effect after their epoch\n",
           all->uploads, all->fetches, all->deletions, all->late_calls);
    printf("%" PRIu64 " single failures with default settings, the slowest recovered in %" PRIu64 " ms\n",
           all->single_failures, all->slowest_recovery_ms);
    printf("%" PRIu64 " violations\n", sums->violations);
}

static int run_all(uint64_t seeds, uint64_t first, uint64_t step)
{
    long cores = sysconf(_SC_NPROCESSORS_ONLN), ended = 0;
    struct sums all = {0}, sums;
    int ends[2];
    if (pipe(ends) < 0)
        return 2;
    for (long i = 0; i < cores; i++)
        if (fork() == 0)
            work(first + (uint64_t)i * step, first + seeds * step, (uint64_t)cores * step, ends[1]);
    close(ends[1]);
    for (; read(ends[0], &sums, sizeof sums) == sizeof sums; ended++) {
        add(&all.counts, &sums.counts);
        all.seeds += sums.seeds;
        all.cpu_seconds += sums.cpu_seconds;
        all.violations += sums.violations;
    }
    while (wait(NULL) > 0)
        continue;
    if (ended < cores)
        return 2;
    report(&all);
    return all.violations != 0;
}

/* Prints the first detecting seed of the profile that detects the bug most often. */
static bool find_seed(enum shard_bug bug, uint64_t seeds)
{
    uint64_t finds[SHARD_PROFILES] = {0}, firsts[SHARD_PROFILES] = {0}, best = 0;
    struct shard_result result;
    uint64_t listed = shard_bug_info(bug)->seed;
    uint64_t first = shard_seed_has_bucket(listed) ? SHARD_BUCKET_SEED
                     : listed < SHARD_MEMBERS_SEED ? 1
                                                   : SHARD_MEMBERS_SEED;
    for (uint64_t seed = first; seed < first + seeds; seed++) {
        uint64_t profile = seed % SHARD_PROFILES;
        shard_sim_run(seed, bug, false, &result);
        if (result.violation[0] && !finds[profile]++)
            firsts[profile] = seed;
        best = finds[profile] > finds[best] ? profile : best;
    }
    printf("%s: seed %" PRIu64 "; detected in %" PRIu64 " of %" PRIu64 " runs of its profile\n",
           shard_bug_info(bug)->symbol, firsts[best], finds[best], seeds / SHARD_PROFILES);
    fflush(stdout);
    return finds[best];
}

static enum shard_bug bug_named(const char *symbol)
{
    for (enum shard_bug bug = SHARD_NO_BUG; bug < SHARD_BUGS; bug++)
        if (strcmp(shard_bug_info(bug)->symbol, symbol) == 0)
            return bug;
    fprintf(stderr, "simulate: unknown bug %s; tests/sim/shard/shard_sim.h lists the bugs\n", symbol);
    exit(2);
}

int main(int argc, char **argv)
{
    struct shard_result result;
    if (argc > 3 && strcmp(argv[1], "--seconds") == 0) {
        deadline = time(NULL) + atol(argv[2]);
        cpu_seconds_max = argc > 4 ? atof(argv[4]) : 0;
        return run_all(UINT32_MAX, strtoull(argv[3], NULL, 0), 1);
    }
    if (argc > 3 && strcmp(argv[1], "--profile") == 0)
        return run_all(strtoull(argv[2], NULL, 0), strtoull(argv[3], NULL, 0), SHARD_PROFILES);
    enum shard_bug named = argc > 3 ? bug_named(argv[3]) : SHARD_NO_BUG;
    if (argc > 2 && strcmp(argv[1], "--seed") == 0) {
        setvbuf(stdout, NULL, _IOLBF, 0);
        shard_sim_run(strtoull(argv[2], NULL, 0), named, true, &result);
        return result.violation[0] != '\0';
    }
    if (argc > 1 && strcmp(argv[1], "--bugs") == 0) {
        bool finds_all = true;
        for (enum shard_bug bug = SHARD_NO_BUG + 1; bug < SHARD_BUGS; bug++)
            if (named ? bug == named : shard_bug_info(bug)->seed != 0)
                finds_all &= find_seed(bug, argc > 2 ? strtoull(argv[2], NULL, 0) : 1000);
        return !finds_all;
    }
    return run_all(argc > 1 ? strtoull(argv[1], NULL, 0) : 1000, argc > 2 ? strtoull(argv[2], NULL, 0) : 1, 1);
}
