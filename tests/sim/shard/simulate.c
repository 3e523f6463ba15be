/* Runs many shards with their sentinels under virtual time (shard_sim.h), on all cores, and says what that has
 * covered.
 *
 *     simulate [SEEDS [FIRST_SEED]]      a violation is printed with its seed, and makes the exit status 1
 *     simulate --seed SEED [FLAW]        the history of one, perhaps with a planted flaw
 *     simulate --flaws [SEEDS [FLAW]]    for each flaw, how often it is found, and the seed to note
 */
#include "tests/sim/shard/shard_sim.h"

#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

struct sums {
    struct shard_counts counts;
    uint64_t violations;
};

static char last_words[64];

static void add(struct shard_counts *sums, const struct shard_counts *counts)
{
    sums->virtual_ms += counts->virtual_ms;
    sums->faults += counts->faults;
    sums->failovers += counts->failovers;
    sums->salvages += counts->salvages;
    sums->primaries += counts->primaries;
    sums->replacements += counts->replacements;
    sums->images += counts->images;
    sums->divergences += counts->divergences;
    sums->writes += counts->writes;
    sums->reads += counts->reads;
    sums->cached_reads += counts->cached_reads;
    sums->trials += counts->trials;
    if (counts->slowest_trial_ms > sums->slowest_trial_ms)
        sums->slowest_trial_ms = counts->slowest_trial_ms;
}

static void on_crash(int number)
{
    (void)number;
    (void)!write(STDOUT_FILENO, last_words, strlen(last_words));
    _exit(2);
}

/* Every nth seed, in a process of its own. */
static void work(uint64_t first, uint64_t end, uint64_t step, int out)
{
    struct sums sums = {0};
    struct shard_result result;
    signal(SIGABRT, on_crash);
    signal(SIGSEGV, on_crash);
    for (uint64_t seed = first; seed < end; seed += step) {
        snprintf(last_words, sizeof last_words, "seed %" PRIu64 ": the process has crashed\n", seed);
        shard_world_run(seed, SHARD_SOUND, false, &result);
        add(&sums.counts, &result.counts);
        if (!result.violation[0])
            continue;
        sums.violations++;
        printf("seed %" PRIu64 ": %s\n", seed, result.violation);
        fflush(stdout);
    }
    _exit(write(out, &sums, sizeof sums) != sizeof sums);
}

static void report(uint64_t seeds, const struct sums *sums)
{
    const struct shard_counts *all = &sums->counts;
    printf("%" PRIu64 " shards, %" PRIu64 " s of virtual time, %" PRIu64 " faults\n", seeds, all->virtual_ms / 1000,
           all->faults);
    printf("%" PRIu64 " failovers by sentinels (%" PRIu64 " salvaged), %" PRIu64 " changes of primary, %" PRIu64
           " sentinels replaced\n",
           all->failovers, all->salvages, all->primaries, all->replacements);
    printf("%" PRIu64 " disks restored or cloned; %" PRIu64 " replicas kept committed records that a primary lacked\n",
           all->images, all->divergences);
    printf("%" PRIu64 " changes, %" PRIu64 " reads and %" PRIu64 " cached reads answered and checked\n", all->writes,
           all->reads, all->cached_reads);
    printf("%" PRIu64 " single failures with default settings, the slowest healed in %" PRIu64 " ms\n", all->trials,
           all->slowest_trial_ms);
    printf("%" PRIu64 " violations\n", sums->violations);
}

static int run_all(uint64_t seeds, uint64_t first)
{
    long cores = sysconf(_SC_NPROCESSORS_ONLN), ended = 0;
    struct sums all = {0}, sums;
    int ends[2];
    if (pipe(ends) < 0)
        return 2;
    for (long i = 0; i < cores; i++)
        if (fork() == 0)
            work(first + (uint64_t)i, first + seeds, (uint64_t)cores, ends[1]);
    close(ends[1]);
    for (; read(ends[0], &sums, sizeof sums) == sizeof sums; ended++) {
        add(&all.counts, &sums.counts);
        all.violations += sums.violations;
    }
    while (wait(NULL) > 0)
        continue;
    if (ended < cores)
        return 2;
    report(seeds, &all);
    return all.violations != 0;
}

/* The seed to note is the first of the theme that finds the flaw most often. */
static bool hunt(enum shard_flaw flaw, uint64_t seeds)
{
    uint64_t finds[SHARD_THEMES] = {0}, firsts[SHARD_THEMES] = {0}, best = 0;
    struct shard_result result;
    for (uint64_t seed = 1; seed <= seeds; seed++) {
        uint64_t theme = seed % SHARD_THEMES;
        shard_world_run(seed, flaw, false, &result);
        if (result.violation[0] && !finds[theme]++)
            firsts[theme] = seed;
        best = finds[theme] > finds[best] ? theme : best;
    }
    printf("%s: seed %" PRIu64 "; found in %" PRIu64 " of %" PRIu64 " worlds of its theme\n",
           shard_flaw_info(flaw)->symbol, firsts[best], finds[best], seeds / SHARD_THEMES);
    fflush(stdout);
    return finds[best];
}

static enum shard_flaw flaw_named(const char *symbol)
{
    for (enum shard_flaw flaw = SHARD_SOUND; flaw < SHARD_FLAWS; flaw++)
        if (strcmp(shard_flaw_info(flaw)->symbol, symbol) == 0)
            return flaw;
    fprintf(stderr, "simulate: there is no flaw %s; tests/sim/shard/shard_sim.h lists them\n", symbol);
    exit(2);
}

int main(int argc, char **argv)
{
    struct shard_result result;
    enum shard_flaw named = argc > 3 ? flaw_named(argv[3]) : SHARD_SOUND;
    if (argc > 2 && strcmp(argv[1], "--seed") == 0) {
        setvbuf(stdout, NULL, _IOLBF, 0);
        shard_world_run(strtoull(argv[2], NULL, 0), named, true, &result);
        return result.violation[0] != '\0';
    }
    if (argc > 1 && strcmp(argv[1], "--flaws") == 0) {
        bool finds_all = true;
        for (enum shard_flaw flaw = SHARD_SOUND + 1; flaw < SHARD_FLAWS; flaw++)
            if (!named || flaw == named)
                finds_all &= hunt(flaw, argc > 2 ? strtoull(argv[2], NULL, 0) : 1000);
        return !finds_all;
    }
    return run_all(argc > 1 ? strtoull(argv[1], NULL, 0) : 1000, argc > 2 ? strtoull(argv[2], NULL, 0) : 1);
}
