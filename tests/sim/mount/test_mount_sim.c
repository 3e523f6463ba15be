/* Runs the mount simulator (mount_sim.h) with fixed seeds, and checks that it detects each injected bug. */
#include "tests/sim/mount/mount_sim.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { TRACE_LINES = 150, SEARCH_SEEDS_MAX = 1000 };

/* The runs that reveal each bug soonest. */
static const struct mount_options searches[] = {
    {1, WORKLOAD_SLOW_CHMOD, SETTING_ROOT, BUG_LATE_SETATTR, VIOLATION_BESIDE},
    {1, WORKLOAD_SLOW_WRITE, SETTING_ROOT, BUG_LATE_WRITE, VIOLATION_NULLS},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_UNLEASED_PAGES, VIOLATION_DATA},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_HIDDEN_CHANGE, VIOLATION_DATA},
    {1, WORKLOAD_SLOW_STAT, SETTING_EMBEDDED, BUG_OLD_DIR_REPLY, VIOLATION_ATTRS},
    {1, WORKLOAD_SLOW_LISTING, SETTING_ROOT, BUG_OVERTAKEN_LISTING, VIOLATION_LISTING},
    {1, WORKLOAD_SLOW_LISTING, SETTING_ROOT, BUG_SECOND_LISTING, VIOLATION_LISTING},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_SECOND_END, VIOLATION_LISTING},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_EARLY_DROP, VIOLATION_LISTING},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_HIDDEN_LISTER, VIOLATION_LISTING},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_STUCK_NOTIFIER, VIOLATION_STALL},
    {1, WORKLOAD_PREEMPTED_TOUCH, SETTING_ROOT, BUG_RESIZING_SETATTR, VIOLATION_NULLS},
    {1, WORKLOAD_PREEMPTED_TOUCH, SETTING_ROOT, BUG_PREEMPTED_SETATTR, VIOLATION_BESIDE},
    {1, WORKLOAD_PREEMPTED_WORKER, SETTING_EMBEDDED, BUG_FAILED_READ, VIOLATION_SIGBUS},
    {1, WORKLOAD_UNRESPONSIVE, SETTING_ROOT, BUG_RUNNING_TIMER, VIOLATION_TIMEOUT},
    {1, WORKLOAD_UNRESPONSIVE, SETTING_ROOT, BUG_UNVERIFIED_READ, VIOLATION_NULLS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_NO_MARGIN, VIOLATION_ATTRS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_ASSUMED_PROMISE, VIOLATION_ATTRS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_EARLY_RENEWAL, VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNTIMED_DIR, VIOLATION_LISTING},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNTIMED_FILE, VIOLATION_ATTRS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNTIMED_OPEN, VIOLATION_ATTRS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNTIMED_TOP, VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNTIMED_MOVE, VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_NO_LEASE_WAIT, VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_SUSPENDED_CACHE, VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_ROOT_LISTING, VIOLATION_LISTING},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNLEASED_NAMES, VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_LATE_LOOKUP, VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_LATE_TIMEOUT, VIOLATION_NAME},
    {1, WORKLOAD_APPEND, SETTING_EMBEDDED, BUG_NO_BARRIER, VIOLATION_DATA},
    {1, WORKLOAD_REMOTE, SETTING_USER, BUG_HANDLES_ONLY, VIOLATION_DATA},
    {1, WORKLOAD_SLOW_WRITE, SETTING_ROOT, BUG_SHORT_READ, VIOLATION_NULLS},
    {1, WORKLOAD_SLOW_WRITE, SETTING_ROOT, BUG_ZEROED_WRITE, VIOLATION_ZEROED},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_OLD_DATA_VERSION, VIOLATION_DATA},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_RETAINED_BLOCKS, VIOLATION_DATA},
    {1, WORKLOAD_MAPPINGS, SETTING_ROOT, BUG_NO_SUBSCRIPTION, VIOLATION_MAPPING},
    {1, WORKLOAD_MAPPINGS, SETTING_ROOT, BUG_NO_REFRESH, VIOLATION_MAPPING},
    {1, WORKLOAD_LAZY_TIMES, SETTING_ROOT, BUG_LAZY_LISTING, VIOLATION_ATTRS},
    {1, WORKLOAD_POWER, SETTING_ROOT, BUG_NO_VERIFIER, VIOLATION_LOST},
    {1, WORKLOAD_POWER, SETTING_ROOT, BUG_BLIND_WRITE, VIOLATION_NULLS},
    {1, WORKLOAD_LOCKS, SETTING_ROOT, BUG_STALE_LOCK, VIOLATION_LOCK},
    {1, WORKLOAD_APPEND, SETTING_ROOT, BUG_CACHED_APPEND, VIOLATION_SPLIT},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_STALE_BLOCKS, VIOLATION_DATA},
};

_Static_assert(sizeof searches / sizeof *searches == MOUNT_BUGS - 1, "each bug has a search");

static struct mount_result run(struct mount_options options)
{
    struct mount_result result;
    mount_sim_run(&options, UINT64_MAX, &result);
    return result;
}

static void expect_coherence(struct mount_options options)
{
    struct mount_result result = run(options);
    if (!result.violation)
        return;
    mount_sim_run(&options, result.lines > TRACE_LINES ? result.lines - TRACE_LINES : 0, &result);
    mount_sim_report(&options, &result);
    fail();
}

static void every_workload_is_coherent(void **state)
{
    (void)state;
    unsigned runs = is_long_run() ? MOUNT_SETTINGS : 1;
    for (unsigned workload = 0; workload < MOUNT_WORKLOADS; workload++)
        for (unsigned i = 0; i < runs; i++)
            expect_coherence(
                (struct mount_options){rng_seed() + i, workload, .setting = (workload + i) % MOUNT_SETTINGS});
}

/* In these runs, a key client changes the file right after a page fault whose reply was delayed. */
static void embedded_mapping_gets_no_kept_data(void **state)
{
    (void)state;
    static const uint64_t seeds[] = {5262, 6102, 8706};
    for (size_t i = 0; i < sizeof seeds / sizeof *seeds; i++)
        expect_coherence((struct mount_options){seeds[i], WORKLOAD_MAPPINGS, .setting = SETTING_EMBEDDED});
}

static void overtaken_write_causes_no_null_bytes(void **state)
{
    (void)state;
    expect_coherence((struct mount_options){92401260, WORKLOAD_SLOW_WRITE, .setting = SETTING_ROOT});
    expect_coherence((struct mount_options){83001279, WORKLOAD_SLOW_WRITE, .setting = SETTING_EMBEDDED_USER});
}

static void seed_repeats_its_run(void **state)
{
    (void)state;
    const struct mount_options options = {rng_seed(), WORKLOAD_MIXED, .setting = SETTING_USER};
    struct mount_result first = run(options), second = run(options);
    assert_true(first.calls > 0);
    assert_int_equal(first.calls, second.calls);
    assert_int_equal(first.lines, second.lines);
}

/* A seed counts only if it does not show the same violation without the bug. */
static bool reveals_bug(struct mount_options options)
{
    if (run(options).violation != options.wanted)
        return false;
    options.bug = BUG_NONE;
    return !run(options).violation;
}

/* Searches instead of using stored seeds, because any change of the messages of kvfs changes the schedule of a seed. */
static void every_omitted_rule_is_detected(void **state)
{
    (void)state;
    for (size_t i = 0; i < (is_long_run() ? sizeof searches / sizeof *searches : 1); i++) {
        struct mount_options options = searches[i];
        while (!reveals_bug(options))
            if (++options.seed > SEARCH_SEEDS_MAX)
                fail_msg("no seed reveals the bug %s", mount_bug_names[options.bug]);
        print_message("# %s: seed %u\n", mount_bug_names[options.bug], (unsigned)options.seed);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_workload_is_coherent),           cmocka_unit_test(embedded_mapping_gets_no_kept_data),
        cmocka_unit_test(overtaken_write_causes_no_null_bytes), cmocka_unit_test(seed_repeats_its_run),
        cmocka_unit_test(every_omitted_rule_is_detected),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
