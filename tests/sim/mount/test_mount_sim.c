/* Runs the mount simulator (mount_sim.h) with fixed seeds, and checks that it detects each injected bug. */
#include "tests/sim/mount/mount_sim.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { TRACE_LINES = 150, SEARCH_SEEDS_MAX = 6000, SCRIPT_STEPS_MIN = 300, SHORT_RUN_STRIDE = 150, SCRIPT_SEEDS = 20 };

/* The runs that reveal each bug soonest. */
static const struct mount_options searches[] = {
    {1, WORKLOAD_SLOW_CHMOD, SETTING_ROOT, BUG_LATE_SETATTR, .wanted = VIOLATION_BESIDE},
    {1, WORKLOAD_SLOW_WRITE, SETTING_ROOT, BUG_LATE_WRITE, .wanted = VIOLATION_NULLS},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_UNLEASED_PAGES, .wanted = VIOLATION_DATA},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_HIDDEN_CHANGE, .wanted = VIOLATION_DATA},
    {1, WORKLOAD_SLOW_STAT, SETTING_EMBEDDED, BUG_OLD_DIR_REPLY, .wanted = VIOLATION_ATTRS},
    {1, WORKLOAD_SLOW_LISTING, SETTING_ROOT, BUG_OVERTAKEN_LISTING, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_SLOW_LISTING, SETTING_ROOT, BUG_SECOND_LISTING, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_SECOND_END, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_EARLY_DROP, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_HIDDEN_LISTER, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_STUCK_NOTIFIER, .wanted = VIOLATION_STALL},
    {1, WORKLOAD_PREEMPTED_TOUCH, SETTING_ROOT, BUG_RESIZING_SETATTR, .wanted = VIOLATION_NULLS},
    {1, WORKLOAD_PREEMPTED_TOUCH, SETTING_ROOT, BUG_PREEMPTED_SETATTR, .wanted = VIOLATION_BESIDE},
    {1, WORKLOAD_PREEMPTED_WORKER, SETTING_EMBEDDED, BUG_FAILED_READ, .wanted = VIOLATION_SIGBUS},
    {1, WORKLOAD_UNRESPONSIVE, SETTING_ROOT, BUG_RUNNING_TIMER, .wanted = VIOLATION_TIMEOUT},
    {1, WORKLOAD_UNRESPONSIVE, SETTING_ROOT, BUG_UNVERIFIED_READ, .wanted = VIOLATION_NULLS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_NO_MARGIN, .wanted = VIOLATION_ATTRS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_ASSUMED_PROMISE, .wanted = VIOLATION_ATTRS},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_EARLY_RENEWAL, .wanted = VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNTIMED_DIR, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNTIMED_FILE, .wanted = VIOLATION_ATTRS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_UNTIMED_OPEN, .wanted = VIOLATION_ATTRS},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_SUSPENDED_CACHE, .wanted = VIOLATION_NAME},
    {1, WORKLOAD_CACHE_LEASE, SETTING_ROOT, BUG_ROOT_LISTING, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_FIRST_LOOKUP, VIOLATION_ATTRS, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_PAGE_WAIT, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_EARLY_TIMEOUT, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_UNRECALLED_NAME, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_UNRECALLED_PERMS, VIOLATION_ATTRS, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_UNRECALLED_DIR, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_UNRECALLED_TREE, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_EARLY_ACK, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_UNDONE_EXPIRY, VIOLATION_ATTRS, .kernel = LINUX_6_12},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_DROPPED_NAME, VIOLATION_DETACHED, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_UNBLOCKED_DIRS, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_UNRECORDED_THREAD, VIOLATION_NAME, .has_restarts = true,
     .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_UNMOVED_TIMEOUT, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_EARLY_RENAME, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_TIMED_NAMES, SETTING_ROOT, BUG_OLD_NAME, VIOLATION_NAME, .kernel = LINUX_6_1},
    {1, WORKLOAD_APPEND, SETTING_EMBEDDED, BUG_NO_BARRIER, .wanted = VIOLATION_DATA},
    {1, WORKLOAD_REMOTE, SETTING_USER, BUG_HANDLES_ONLY, .wanted = VIOLATION_DATA},
    {1, WORKLOAD_SLOW_WRITE, SETTING_ROOT, BUG_SHORT_READ, .wanted = VIOLATION_NULLS},
    {1, WORKLOAD_SCRIPTED, SETTING_EMBEDDED, BUG_LATE_READ, .wanted = VIOLATION_NULLS},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_NO_OLD_VALUE, VIOLATION_TORN, .kernel = LINUX_7_3},
    {1, WORKLOAD_SCRIPTED, SETTING_ROOT, BUG_EARLY_RESIZE, VIOLATION_TORN, .kernel = LINUX_7_3},
    {1, WORKLOAD_SCRIPTED, SETTING_EMBEDDED, BUG_EARLY_KEY_WRITE, VIOLATION_TORN, .kernel = LINUX_7_3},
    {2317, WORKLOAD_SLOW_WRITE, SETTING_ROOT, BUG_ZEROED_WRITE, .wanted = VIOLATION_ZEROED},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_OLD_DATA_VERSION, .wanted = VIOLATION_DATA},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_RETAINED_BLOCKS, .wanted = VIOLATION_DATA},
    {1, WORKLOAD_MAPPINGS, SETTING_ROOT, BUG_NO_SUBSCRIPTION, .wanted = VIOLATION_MAPPING},
    {1, WORKLOAD_MAPPINGS, SETTING_ROOT, BUG_NO_REFRESH, .wanted = VIOLATION_MAPPING},
    {1, WORKLOAD_LAZY_TIMES, SETTING_ROOT, BUG_LAZY_LISTING, .wanted = VIOLATION_ATTRS},
    {1, WORKLOAD_PREFETCH, SETTING_ROOT, BUG_RECALLED_PAGES, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_PREFETCH, SETTING_ROOT, BUG_OUTDATED_PAGES, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_TREES, SETTING_ROOT, BUG_RECALLED_LISTING, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_TREES, SETTING_ROOT, BUG_EARLY_LAST_PAGE, .wanted = VIOLATION_LISTING},
    {1, WORKLOAD_TREES, SETTING_ROOT, BUG_OLD_ACL, .wanted = VIOLATION_ATTRS},
    {1, WORKLOAD_TREES, SETTING_ROOT, BUG_SHALLOW_EXPIRY, .wanted = VIOLATION_NAME},
    {1, WORKLOAD_TREES, SETTING_ROOT, BUG_SILENT_RETURN, .wanted = VIOLATION_NAME},
    {1, WORKLOAD_POWER, SETTING_ROOT, BUG_NO_VERIFIER, .wanted = VIOLATION_LOST},
    {1, WORKLOAD_POWER, SETTING_ROOT, BUG_BLIND_WRITE, .wanted = VIOLATION_NULLS},
    {1, WORKLOAD_LOCKS, SETTING_ROOT, BUG_STALE_LOCK, .wanted = VIOLATION_LOCK},
    {1, WORKLOAD_APPEND, SETTING_ROOT, BUG_CACHED_APPEND, .wanted = VIOLATION_SPLIT},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_STALE_BLOCKS, .wanted = VIOLATION_DATA},
    {233, WORKLOAD_DOWNLOADS, SETTING_ROOT, BUG_RECALLED_PIECE, .wanted = VIOLATION_DATA},
    {521, WORKLOAD_DOWNLOADS, SETTING_ROOT, BUG_OVERWRITTEN_PIECE, .wanted = VIOLATION_DATA},
    {1, WORKLOAD_REMOTE, SETTING_ROOT, BUG_OTHER_NAMESPACE, VIOLATION_STALL, .has_restarts = true},
    {1, WORKLOAD_TAKEOVER, SETTING_ROOT, BUG_UNRECORDED_NAMES, .wanted = VIOLATION_LEAK},
    {1, WORKLOAD_TAKEOVER, SETTING_ROOT, BUG_NO_EXPIRY, .wanted = VIOLATION_ATTRS},
    {1, WORKLOAD_OVERWRITE, SETTING_ROOT, BUG_TRUSTED_INODES, VIOLATION_DATA, .has_restarts = true},
    {1, WORKLOAD_TAKEOVER, SETTING_ROOT, BUG_EARLY_HELLO, .wanted = VIOLATION_LOCK},
    {1, WORKLOAD_TAKEOVER, SETTING_ROOT, BUG_SAME_ROUND, .wanted = VIOLATION_LOST},
    {1, WORKLOAD_TAKEOVER, SETTING_ROOT, BUG_UNRECORDED_UNLOCKS, .wanted = VIOLATION_LEAK},
    {1, WORKLOAD_WRITEBACK, SETTING_ROOT, BUG_UNRECORDED_BUFFERS, VIOLATION_LOST, .has_restarts = true},
    {1, WORKLOAD_RESIZE, SETTING_ROOT, BUG_BLOCKED_EXIT, VIOLATION_DEADLOCK, .has_restarts = true},
    {1, WORKLOAD_TAKEOVER, SETTING_ROOT, BUG_LATE_INODE, .wanted = VIOLATION_ATTRS},
    {14, WORKLOAD_TAKEOVER, SETTING_ROOT, BUG_LOST_HOLD, .wanted = VIOLATION_LEAK},
    {1, WORKLOAD_NOTIFY, SETTING_ROOT, BUG_CACHED_PLACEHOLDER, .wanted = VIOLATION_NAME},
    {45, WORKLOAD_NOTIFY, SETTING_ROOT, BUG_OLD_WORKER, VIOLATION_REPLAYED, .has_restarts = true},
    {1, WORKLOAD_NOTIFY, SETTING_ROOT, BUG_LOST_STEP, .wanted = VIOLATION_MISSED},
    {1, WORKLOAD_REMOTE, SETTING_ROOT, BUG_EARLY_CHDIR, VIOLATION_DETACHED, .has_notify = true},
};

static_assert(sizeof searches / sizeof *searches == MOUNT_BUGS - 1, "each bug has a search");

static struct mount_result run(struct mount_options options)
{
    struct mount_result result;
    mount_sim_run(&options, UINT64_MAX, &result);
    return result;
}

/* Returns the number of restarts. */
static uint64_t expect_coherence(struct mount_options options)
{
    struct mount_result result = run(options);
    if (!result.violation)
        return result.restarts;
    mount_sim_run(&options, result.lines > TRACE_LINES ? result.lines - TRACE_LINES : 0, &result);
    mount_sim_report(&options, &result);
    fail();
    return 0;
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

static void workloads_survive_kills_and_upgrades(void **state)
{
    (void)state;
    uint64_t restarts = 0;
    for (unsigned workload = is_long_run() ? 0 : WORKLOAD_MIXED; workload <= WORKLOAD_MIXED; workload++)
        restarts += expect_coherence(
            (struct mount_options){rng_seed(), workload, workload % MOUNT_SETTINGS, .has_restarts = true});
    for (unsigned i = 0; is_long_run() && i < SCRIPT_SEEDS; i++)
        restarts +=
            expect_coherence((struct mount_options){rng_seed() + i, WORKLOAD_TAKEOVER, .setting = SETTING_USER});
    assert_true(restarts > 0);
}

static void replayed_calls_disturb_no_workload(void **state)
{
    (void)state;
    for (unsigned workload = is_long_run() ? 0 : WORKLOAD_MIXED; workload <= WORKLOAD_MIXED; workload++)
        expect_coherence((struct mount_options){rng_seed(), workload, workload % MOUNT_SETTINGS, .has_notify = true});
    expect_coherence((struct mount_options){rng_seed(), WORKLOAD_NOTIFY, SETTING_USER, .has_restarts = true});
}

static void read_ahead_survives_kills_and_upgrades(void **state)
{
    (void)state;
    expect_coherence((struct mount_options){rng_seed(), WORKLOAD_DOWNLOADS, SETTING_USER, .has_restarts = true});
}

static void successor_accepts_the_retry_of_a_rename(void **state)
{
    (void)state;
    expect_coherence(
        (struct mount_options){200898, WORKLOAD_OUTAGES, SETTING_EMBEDDED, .has_restarts = true, .has_notify = true});
    expect_coherence(
        (struct mount_options){71000370, WORKLOAD_NAMES, SETTING_EMBEDDED, .has_restarts = true, .has_notify = true});
    expect_coherence(
        (struct mount_options){71100690, WORKLOAD_NAMES, SETTING_EMBEDDED, .has_restarts = true, .has_notify = true});
}

static void upgrade_fails_no_page_fault(void **state)
{
    (void)state;
    expect_coherence((struct mount_options){84000433, WORKLOAD_UNRESPONSIVE, SETTING_USER, .has_restarts = true,
                                            .has_notify = true});
    expect_coherence(
        (struct mount_options){9006821, WORKLOAD_MAPPINGS, SETTING_USER, .has_restarts = true, .has_notify = true});
}

static void killed_worker_zeroes_no_write(void **state)
{
    (void)state;
    expect_coherence((struct mount_options){71500368, WORKLOAD_UNRESPONSIVE, SETTING_ROOT, .has_restarts = true,
                                            .has_notify = true});
}

static void late_lookup_restores_no_attributes_of_an_evicted_inode(void **state)
{
    (void)state;
    expect_coherence((struct mount_options){301638, WORKLOAD_NOTIFY, .setting = SETTING_EMBEDDED});
    expect_coherence((struct mount_options){rng_seed(), WORKLOAD_SCRIPTED, .setting = SETTING_EMBEDDED});
}

static void crash_loses_no_queued_invalidation(void **state)
{
    (void)state;
    expect_coherence((struct mount_options){174, WORKLOAD_MIXED, SETTING_EMBEDDED, .has_restarts = true});
    expect_coherence((struct mount_options){616, WORKLOAD_OUTAGES, SETTING_ROOT, .has_restarts = true});
}

/* The seed is odd, because a mount with writeback has every kind of record. */
static void mount_survives_a_kill_at_every_step(void **state)
{
    (void)state;
    struct mount_options options = {rng_seed() | 1, WORKLOAD_TAKEOVER, SETTING_ROOT, .kill_step = 1};
    while (expect_coherence(options))
        options.kill_step += is_long_run() ? 1 : SHORT_RUN_STRIDE;
    print_message("# the script has fewer than %u steps\n", options.kill_step);
    assert_true(options.kill_step > SCRIPT_STEPS_MIN);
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
    expect_coherence((struct mount_options){61300446, WORKLOAD_SLOW_WRITE, .setting = SETTING_EMBEDDED});
}

static void buffered_truncation_causes_no_null_bytes(void **state)
{
    (void)state;
    expect_coherence((struct mount_options){rng_seed(), WORKLOAD_SCRIPTED, .setting = SETTING_ROOT});
}

static void lost_reply_to_a_rename_leaks_no_inode(void **state)
{
    enum { LOST_REPLY_SEED = 14 }; /* this seed and the next select lose_rename_reply in mount_takeover.c */
    (void)state;
    expect_coherence((struct mount_options){LOST_REPLY_SEED, WORKLOAD_TAKEOVER, .setting = SETTING_ROOT});
    expect_coherence((struct mount_options){LOST_REPLY_SEED + 1, WORKLOAD_TAKEOVER, .setting = SETTING_USER});
}

static void write_from_before_a_restart_causes_no_null_bytes(void **state)
{
    enum { STALL_WRITE_SEED = 12 }; /* this seed and the next select stall_write in mount_takeover.c */
    (void)state;
    expect_coherence((struct mount_options){STALL_WRITE_SEED, WORKLOAD_TAKEOVER, .setting = SETTING_ROOT});
    expect_coherence((struct mount_options){STALL_WRITE_SEED + 1, WORKLOAD_TAKEOVER, .setting = SETTING_USER});
    expect_coherence((struct mount_options){772, WORKLOAD_SLOW_WRITE, SETTING_USER, .has_restarts = true});
}

static void short_timeouts_keep_no_stale_name(void **state)
{
    (void)state;
    for (enum mount_kernel kernel = LINUX_6_1; kernel <= LINUX_6_18; kernel++)
        for (unsigned restarts = 0; restarts <= 1; restarts++)
            expect_coherence((struct mount_options){rng_seed(), WORKLOAD_TIMED_NAMES, SETTING_USER,
                                                    .has_restarts = restarts, .kernel = kernel});
}

static void longer_value_is_not_cut_to_the_old_size(void **state)
{
    (void)state;
    for (enum mount_setting setting = 0; setting < MOUNT_SETTINGS; setting++)
        expect_coherence((struct mount_options){rng_seed(), WORKLOAD_SCRIPTED, setting, .kernel = LINUX_7_3});
}

static void stalled_worker_fails_no_page_fault_beside_key_writes(void **state)
{
    (void)state;
    expect_coherence((struct mount_options){20280219, WORKLOAD_MAPPINGS, .setting = SETTING_EMBEDDED_USER});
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
        cmocka_unit_test(every_workload_is_coherent),
        cmocka_unit_test(embedded_mapping_gets_no_kept_data),
        cmocka_unit_test(overtaken_write_causes_no_null_bytes),
        cmocka_unit_test(buffered_truncation_causes_no_null_bytes),
        cmocka_unit_test(lost_reply_to_a_rename_leaks_no_inode),
        cmocka_unit_test(write_from_before_a_restart_causes_no_null_bytes),
        cmocka_unit_test(short_timeouts_keep_no_stale_name),
        cmocka_unit_test(longer_value_is_not_cut_to_the_old_size),
        cmocka_unit_test(stalled_worker_fails_no_page_fault_beside_key_writes),
        cmocka_unit_test(seed_repeats_its_run),
        cmocka_unit_test(every_omitted_rule_is_detected),
        cmocka_unit_test(workloads_survive_kills_and_upgrades),
        cmocka_unit_test(read_ahead_survives_kills_and_upgrades),
        cmocka_unit_test(mount_survives_a_kill_at_every_step),
        cmocka_unit_test(crash_loses_no_queued_invalidation),
        cmocka_unit_test(successor_accepts_the_retry_of_a_rename),
        cmocka_unit_test(upgrade_fails_no_page_fault),
        cmocka_unit_test(killed_worker_zeroes_no_write),
        cmocka_unit_test(late_lookup_restores_no_attributes_of_an_evicted_inode),
        cmocka_unit_test(replayed_calls_disturb_no_workload),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
