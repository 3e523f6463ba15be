/* Tests of replication. The first four simulate whole shards (shard_sim.h): the real code must pass every seed, and
 * each injected bug must be detected. The others give a single member input that the simulator does not produce.
 */
#include "replica/sync/shard.h"
#include "tests/sim/shard/shard_sim.h"
#include "tests/support/rng.h"
#include "tests/support/shard_fixture.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { CORRECT_SEEDS = 200, BUCKET_SEEDS = 160, SCRIPT_SEEDS = 3, BUG_SEEDS = 3000 };

static void a_shard_loses_and_duplicates_no_write(void **state)
{
    struct rng rng = rng_start("test_shard");
    struct shard_result result;
    (void)state;
    for (int i = 0; i < CORRECT_SEEDS; i++) {
        uint64_t seed = rng_next(&rng);
        shard_sim_run(seed, SHARD_NO_BUG, false, &result);
        if (result.violation[0])
            fail_msg("seed %llu: %s", (unsigned long long)seed, result.violation);
    }
}

static void a_shard_with_a_bucket_loses_and_leaks_no_object(void **state)
{
    struct rng rng = rng_start("test_shard");
    struct shard_result result;
    uint64_t fetches = 0, deletions = 0, late_calls = 0;
    (void)state;

    uint64_t first = SHARD_BUCKET_SEED + rng_below(&rng, SHARD_BUCKET_SEED / 2);
    for (uint64_t seed = first; seed < first + rng_seed_count(BUCKET_SEEDS); seed++) {
        shard_sim_run(seed, SHARD_NO_BUG, false, &result);
        if (result.violation[0])
            fail_msg("seed %llu: %s", (unsigned long long)seed, result.violation);
        fetches += result.counts.fetches;
        deletions += result.counts.deletions;
        late_calls += result.counts.late_calls;
    }
    assert_true(fetches && deletions && late_calls);
}

static void a_shard_recovers_from_each_script(void **state)
{
    struct rng rng = rng_start("test_shard");
    struct shard_result result;
    (void)state;
    for (const struct shard_script *script = shard_scripts; script->name; script++) {
        for (int i = 0; i < SCRIPT_SEEDS; i++) {
            shard_sim_run_script(script, rng_next(&rng), SHARD_NO_BUG, &result);
            if (result.violation[0])
                fail_msg("%s: %s", script->name, result.violation);
        }
    }
}

static void detect_by_script(enum shard_bug bug)
{
    const struct shard_bug_info *info = shard_bug_info(bug);
    struct shard_result result = {0};
    for (const struct shard_script *script = shard_scripts; script->name; script++)
        if (script->detected_bug == bug)
            shard_sim_run_script(script, rng_seed(), bug, &result);
    if (!result.violation[0])
        fail_msg("no script detected this bug: %s", info->text);
    print_message("# rule %s, scripted, %s: %s\n", info->rule, info->text, result.violation);
}

/* A change to the code may invalidate a bug's seed, so later seeds of the same profile are tried too. */
static void every_injected_bug_is_detected(void **state)
{
    struct shard_result result;
    (void)state;
    for (enum shard_bug bug = SHARD_NO_BUG + 1; bug < SHARD_BUGS; bug++) {
        const struct shard_bug_info *info = shard_bug_info(bug);
        if (!info->seed) {
            detect_by_script(bug);
            continue;
        }
        uint64_t seed = info->seed, end = seed + BUG_SEEDS * SHARD_PROFILES;
        do
            shard_sim_run(seed, bug, false, &result);
        while (!result.violation[0] && (seed += SHARD_PROFILES) < end);
        if (!result.violation[0])
            fail_msg("%d runs did not detect this bug: %s", BUG_SEEDS, info->text);
        print_message("# rule %s, seed %llu, %s: %s\n", info->rule, (unsigned long long)seed, info->text,
                      result.violation);
    }
}

static void an_impossible_acknowledgement_changes_nothing(void **state)
{
    const struct shard_peer impossible[] = {
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = START_MS + 1}, /* in the future */
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = INT64_MIN + 1},
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX + 1, .heartbeat_ms = START_MS},
        {.node = OTHER, .incarnation = 0, .matched = FIRST_INDEX, .heartbeat_ms = START_MS},
        {.node = SELF, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = START_MS},
        {.node = 0, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = START_MS},
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = START_MS, .lease_ms = -1},
    };
    struct shard shard;
    (void)state;
    for (size_t i = 0; i < sizeof impossible / sizeof *impossible; i++) {
        struct shard_actions actions = {0};
        begin_epoch(&shard);
        shard_handle_ack(&shard, 1, &impossible[i], START_MS, &actions);
        assert_false(actions.committed);
        assert_false(shard_can_read(&shard, START_MS));
        assert_int_equal(shard.peer_count, 1);
        assert_int_equal(shard.peers[0].incarnation, 0);
    }
}

static void a_member_rejoins_after_losing_an_unsaved_incarnation(void **state)
{
    (void)state;
    for (int was_saved = 0; was_saved <= 1; was_saved++) {
        const struct shard_peer renewed = {.node = THIRD, .incarnation = 2, .matched = was_saved ? FIRST_INDEX : 0};
        struct shard shard;
        struct shard_actions actions = {0};
        int64_t late_ms = START_MS + SHARD_TIMEOUT_MS;
        begin_epoch(&shard);
        shard_handle_ack(&shard, 1, &renewed, START_MS, &actions);
        shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, late_ms), late_ms, &actions);
        shard_handle_ack(&shard, 1, ACK(THIRD, FIRST_INDEX, late_ms), late_ms, &actions);
        shard_tick(&shard, late_ms, &actions);
        assert_int_equal(shard_config_find(&shard.proposed, THIRD) != NULL, !was_saved);
    }
}

static void an_implausibly_large_epoch_is_not_promised(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + 10 * SHARD_LEASE_MS;
    (void)state;
    begin_epoch(&shard);
    shard_handle_rejection(&shard, 1, UINT64_MAX, late_ms, &actions);
    assert_false(actions.propose);
    assert_false(shard_accept_append(&shard, UINT64_MAX, late_ms, late_ms, &actions));
    assert_false(shard_promise(&shard, UINT64_MAX, late_ms, &actions));
    assert_int_equal(shard.promised, 1);
    assert_int_equal(shard.role, ROLE_PRIMARY);
    assert_true(shard_promise(&shard, 2, late_ms, &actions));
}

/* For example, its disk is full: the member acknowledges heartbeats, but no new records. */
static void a_member_that_cannot_write_leaves_the_in_sync_set(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t now_ms = START_MS;
    (void)state;
    begin_epoch(&shard);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, now_ms), now_ms, &actions);
    assert_int_equal(shard.committed, FIRST_INDEX);
    shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX + 1, now_ms, &actions);
    for (; !actions.propose && now_ms < START_MS + 2 * SHARD_TIMEOUT_MS; now_ms += SHARD_TICK_MS) {
        shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, now_ms), now_ms, &actions);
        shard_tick(&shard, now_ms, &actions);
    }
    assert_true(actions.propose);
    assert_false(shard_config_find(&shard.proposed, OTHER)->in_sync);
    struct shard_config changed = shard.proposed;
    shard_set_config(&shard, &changed, now_ms, &actions);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
}

/* Otherwise writes would wait for the full timeout whenever a replica is shut down. */
static void a_disconnected_member_leaves_the_in_sync_set_early(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + SHARD_RECONNECT_MS;
    (void)state;
    begin_epoch(&shard);
    shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX, START_MS, &actions);
    shard_handle_disconnect(&shard, OTHER, START_MS);
    shard_tick(&shard, late_ms - 1, &actions);
    assert_false(actions.propose);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, START_MS), late_ms - 1, &actions);
    shard_tick(&shard, late_ms, &actions); /* the member has reconnected in time */
    assert_false(actions.propose);
    shard_handle_disconnect(&shard, OTHER, late_ms);
    shard_tick(&shard, late_ms + SHARD_RECONNECT_MS, &actions);
    assert_false(shard_config_find(&shard.proposed, OTHER)->in_sync);
}

/* Otherwise a restarted process would become primary of the same epoch while the old process's proposals are still in
 * flight. */
static void a_primary_proposes_nothing_before_its_first_record(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + 2 * SHARD_TIMEOUT_MS;
    (void)state;
    start_primary(&shard);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX - 1, START_MS), START_MS, &actions);
    assert_false(shard_switch_over(&shard, OTHER, START_MS, &actions));
    shard_handle_rejection(&shard, 1, 5, START_MS, &actions);
    shard_tick(&shard, late_ms, &actions);
    assert_false(actions.propose);
    shard_set_first_index(&shard, FIRST_INDEX, late_ms, &actions);
    shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX, late_ms, &actions);
    for (int64_t ms = 0; ms <= SHARD_TIMEOUT_MS; ms += SHARD_TICK_MS) {
        shard_tick(&shard, late_ms + ms, &actions);
        assert_int_equal(actions.propose, ms == SHARD_TIMEOUT_MS); /* the timeout starts with the first record */
    }
}

static void a_restarted_primary_proposes_a_new_epoch(void **state)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_TIMEOUT_MS};
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    begin_epoch(&shard);
    struct shard_config config = shard.config;
    shard_init(&shard, &times, SELF, 1, shard.promised, shard.tail, FIRST_INDEX, START_MS);
    shard_set_config(&shard, &config, START_MS, &actions);
    assert_false(actions.become_primary);
    assert_true(actions.propose);
    assert_int_equal(shard.proposed.epoch, config.epoch + 1);
}

static void a_primary_syncs_before_it_drops_its_last_replica(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + 2 * SHARD_TIMEOUT_MS;
    (void)state;
    begin_epoch(&shard);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, START_MS), START_MS, &actions);
    shard_tick(&shard, late_ms, &actions);
    assert_true(actions.sync);
    assert_false(actions.propose);
    shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX, late_ms, &actions);
    shard_tick(&shard, late_ms, &actions);
    assert_true(actions.propose);
    struct shard_config config = shard.config; /* reading the old version does not resolve the proposal */
    shard_set_config(&shard, &config, late_ms, &actions);
    assert_int_equal(shard.proposed.version, config.version + 1);
}

/* Nothing is committed in the new epoch yet, but the previous primary has acknowledged the inherited records. */
static void a_new_primary_syncs_inherited_records_before_it_drops_its_last_replica(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    begin_epoch(&shard);
    shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX - 5, START_MS, &actions);
    shard_tick(&shard, START_MS + 2 * SHARD_TIMEOUT_MS, &actions);
    assert_true(actions.sync);
    assert_false(actions.propose);
}

/* The register does not reply. The primary's heartbeats would keep the other members from promising a new epoch. */
static void a_primary_that_cannot_remove_a_member_stops_renewing_its_lease(void **state)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_TIMEOUT_MS};
    struct shard shard, other;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + SHARD_STUCK_MS;
    (void)state;
    begin_epoch(&shard);
    shard.config.members[shard.config.count++] = (struct shard_member){THIRD, 1, true};
    shard_handle_ack(&shard, 1, ACK(THIRD, FIRST_INDEX, late_ms - 1), late_ms - 1, &actions);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms - 1), late_ms - 1);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), 0);
    shard_init(&other, &times, OTHER, 1, shard.tail.epoch, shard.tail, 0, START_MS);
    shard_set_config(&other, &shard.config, START_MS, &actions);
    assert_true(shard_accept_append(&other, 1, 0, late_ms, &actions));
    assert_true(shard_promise(&other, 2, late_ms, &actions));
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, 0), late_ms, &actions);
    assert_false(shard_can_read(&shard, late_ms));
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), late_ms); /* the member is back */
}

/* The link may be cut in one direction only. The heartbeats then arrive, and would keep all members from promising. */
static void a_primary_without_acks_requests_no_lease(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t late_ms = START_MS + SHARD_TIMEOUT_MS;
    (void)state;
    begin_epoch(&shard);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms - 1), late_ms - 1);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), 0);
    /* alone, the primary requests a lease: a returning member needs a heartbeat */
    shard.config.members[1].in_sync = false;
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), late_ms);
    shard.config.members[1].in_sync = true;
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, 0), late_ms, &actions);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), late_ms);
}

static void a_failed_primary_is_not_waited_for_again(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    begin_epoch(&shard);
    struct shard_config config = shard.config;
    config.version++;
    config.epoch++;
    config.cause = CAUSE_FAILOVER;
    config.old_primary = OTHER;
    shard_set_config(&shard, &config, START_MS, &actions);
    shard_set_first_index(&shard, FIRST_INDEX + 1, START_MS, &actions);
    shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX + 1, START_MS, &actions);
    shard_tick(&shard, START_MS + SHARD_RECONNECT_MS, &actions);
    assert_true(actions.propose);
}

/* This happens when the disk of one replica is replaced repeatedly. */
static void entries_of_departed_nodes_are_reused(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t now_ms = START_MS;
    (void)state;
    begin_epoch(&shard);
    for (uint64_t node = OTHER; node < 3 * SHARD_MEMBERS_MAX; node++, now_ms += SHARD_TIMEOUT_MS)
        shard_handle_ack(&shard, 1, &(struct shard_peer){.node = node, .incarnation = 1, .matched = FIRST_INDEX},
                         now_ms, &actions);
    shard_handle_ack(&shard, 1, &(struct shard_peer){.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX}, now_ms,
                     &actions);
    shard_handle_ack(&shard, 1, &(struct shard_peer){.node = 99, .incarnation = 1, .matched = FIRST_INDEX}, now_ms,
                     &actions);
    shard_tick(&shard, now_ms, &actions);
    assert_true(actions.propose);
    assert_non_null(shard_config_find(&shard.proposed, 99));
}

static void a_primary_stops_serving_during_a_switchover(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    begin_epoch(&shard);
    shard_handle_ack(&shard, 0, ACK(OTHER, FIRST_INDEX, START_MS), START_MS, &actions);
    assert_false(shard_switch_over(&shard, OTHER, START_MS, &actions)); /* the ack was for another epoch */
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, START_MS), START_MS, &actions);
    assert_true(shard_can_read(&shard, START_MS));
    shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX, START_MS, &actions);
    assert_false(shard_switch_over(&shard, OTHER, START_MS, &actions)); /* the target lacks a record */
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX + 1, START_MS), START_MS, &actions);
    assert_true(shard_switch_over(&shard, OTHER, START_MS, &actions));
    assert_true(actions.step_down);
    assert_false(shard_can_read(&shard, START_MS));
}

static void a_primary_that_never_had_a_replica_commits_without_syncing(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    begin_epoch(&shard);
    shard.config.count = 1;
    shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX - 1, START_MS, &actions);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
    shard.config.count = 2; /* the other member has left the in-sync set */
    shard.config.members[1].in_sync = false;
    shard_advance_log(&shard, FIRST_INDEX + 2, FIRST_INDEX - 1, START_MS, &actions);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
    shard_advance_log(&shard, FIRST_INDEX + 2, FIRST_INDEX + 2, START_MS, &actions);
    assert_int_equal(shard.committed, FIRST_INDEX + 2);
}

/* Until that record is committed there is no commit index, so a member with a short log would seem to be caught up. */
static void a_member_without_the_epochs_first_record_is_not_admitted(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    begin_epoch(&shard);
    shard.config.members[1].in_sync = false;
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX - 1, START_MS), START_MS, &actions);
    shard_tick(&shard, START_MS, &actions);
    assert_false(actions.propose);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, START_MS), START_MS, &actions);
    shard_tick(&shard, START_MS, &actions);
    assert_true(actions.propose);
}

/* A primary and its link to member 2. The register accepts every change immediately. */
struct link {
    struct shard shard;
    int64_t now_ms;
    int64_t lease_ms;    /* the lease duration that the member reports */
    unsigned changes;    /* configuration changes */
    int64_t unleased_ms; /* time without a lease */
};

static void link_tick(struct link *link)
{
    struct shard_actions actions = {0};
    shard_tick(&link->shard, link->now_ms, &actions);
    if (actions.propose) {
        struct shard_config config = link->shard.proposed;
        shard_set_config(&link->shard, &config, link->now_ms, &actions);
        link->changes++;
    }
    link->unleased_ms += shard_can_read(&link->shard, link->now_ms) ? 0 : SHARD_TICK_MS;
    link->now_ms += SHARD_TICK_MS;
}

static void link_ack(struct link *link, struct shard_peer *ack)
{
    struct shard_actions actions = {0};
    ack->lease_ms = link->lease_ms;
    shard_handle_ack(&link->shard, 1, ack, link->now_ms, &actions);
}

/* The member has every record, and acknowledges each heartbeat after `round_trip_ms`. */
static void link_run(struct link *link, int64_t round_trip_ms, int64_t duration_ms)
{
    for (int64_t ms = 0; ms < duration_ms; ms += SHARD_TICK_MS) {
        if (ms % SHARD_HEARTBEAT_MS == 0)
            link_ack(link, ACK(OTHER, link->shard.tail.index, link->now_ms - round_trip_ms));
        link_tick(link);
    }
}

static void link_write(struct link *link)
{
    struct shard_actions actions = {0};
    uint64_t index = link->shard.tail.index + 1;
    shard_advance_log(&link->shard, index, index, link->now_ms, &actions);
}

static void link_init(struct link *link)
{
    *link = (struct link){.now_ms = START_MS};
    begin_epoch(&link->shard);
    link_write(link);
}

static bool link_is_in_sync(const struct link *link) { return link->shard.config.members[1].in_sync; }

static void a_high_latency_member_is_removed_and_delays_no_write(void **state)
{
    struct link link;
    int64_t round_trip_ms;
    (void)state;
    link_init(&link);
    link_run(&link, 340, 10000);
    assert_false(link_is_in_sync(&link));
    assert_int_equal(link.changes, 1);
    assert_in_range(link.unleased_ms, 1, SHARD_TIMEOUT_MS + SHARD_HEARTBEAT_MS);
    link_write(&link);
    assert_int_equal(link.shard.committed, link.shard.tail.index);
    assert_int_equal(shard_required_ms(&link.shard, OTHER, &round_trip_ms), 400);
    assert_int_equal(round_trip_ms, 340);
}

static void a_high_latency_member_is_admitted_only_if_all_timeouts_allow_it(void **state)
{
    const struct {
        struct shard_times primary;
        int64_t member_lease_ms;
        bool is_admitted;
    } cases[] = {{{400, 400}, 400, true}, {{300, 400}, 400, false}, {{400, 300}, 400, false}, {{400, 400}, 300, false}};
    struct link link;
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        link_init(&link);
        link.shard.config.members[1].in_sync = false;
        link.shard.times = link.shard.settings = cases[i].primary;
        link.lease_ms = cases[i].member_lease_ms;
        link_run(&link, 340, 5000);
        assert_int_equal(link.changes, cases[i].is_admitted);
        assert_int_equal(link.unleased_ms, 0);
    }
}

static void a_round_trip_near_the_limit_does_not_flap(void **state)
{
    struct link link;
    (void)state;
    link_init(&link);
    for (int i = 0; i < 10; i++)
        link_run(&link, i % 2 ? 230 : 260, 3000);
    assert_int_equal(link.changes, 0);
    for (int i = 0; i < 10; i++)
        link_run(&link, i % 2 ? 250 : 290, 3000);
    assert_int_equal(link.changes, 1);
}

static void a_flapping_member_is_excluded_for_longer_each_time(void **state)
{
    struct link link;
    int64_t round_trip_ms;
    (void)state;
    link_init(&link);
    for (int i = 0; i < 50; i++) {
        link_run(&link, 400, 900);
        link_run(&link, 10, 3000);
    }
    assert_int_equal(link.changes, 5); /* readmitted after the hold times of 1 s and 2 s */
    link_run(&link, 10, 1200);
    assert_true(link_is_in_sync(&link));
    assert_int_equal(shard_required_ms(&link.shard, OTHER, &round_trip_ms), 0);
}

/* The register is unreachable. The primary's heartbeats would prevent a failover, although it cannot serve. */
static void a_primary_that_cannot_remove_a_high_latency_member_requests_no_lease(void **state)
{
    struct link link;
    (void)state;
    link_init(&link);
    for (; link.now_ms < START_MS + SHARD_STUCK_MS; link.now_ms += SHARD_TICK_MS) {
        assert_int_equal(shard_heartbeat_ms(&link.shard, link.now_ms), link.now_ms);
        link_ack(&link, ACK(OTHER, link.shard.tail.index, link.now_ms - 400));
    }
    assert_int_equal(shard_heartbeat_ms(&link.shard, link.now_ms), 0);
}

static void a_member_that_was_paused_is_readmitted_immediately(void **state)
{
    struct link link;
    (void)state;
    link_init(&link);
    while (link.now_ms < START_MS + 2000)
        link_tick(&link);
    assert_false(link_is_in_sync(&link));
    for (int64_t heartbeat_ms = START_MS; heartbeat_ms < link.now_ms; heartbeat_ms += SHARD_HEARTBEAT_MS)
        link_ack(&link, ACK(OTHER, link.shard.tail.index, heartbeat_ms));
    link_tick(&link);
    assert_true(link_is_in_sync(&link));
}

static void the_lease_is_no_longer_than_the_members_promise(void **state)
{
    struct link link;
    (void)state;
    link_init(&link);
    link.shard.times = link.shard.settings = (struct shard_times){2000, 2000};
    link.lease_ms = SHARD_LEASE_MS;
    link_ack(&link, ACK(OTHER, link.shard.tail.index, START_MS));
    assert_true(shard_can_read(&link.shard, START_MS + SHARD_LEASE_MS - 1));
    assert_false(shard_can_read(&link.shard, START_MS + SHARD_LEASE_MS));
    while (link.now_ms <= START_MS + SHARD_LEASE_MS)
        link_tick(&link);
    assert_false(link_is_in_sync(&link));
}

static void start_replica(struct shard *shard, int64_t lease_ms, int64_t saved_lease_ms)
{
    const struct shard_config config = {
        .version = 1, .epoch = 1, .primary = SELF, .count = 2, .members = {{SELF, 1, true}, {OTHER, 1, true}}};
    struct shard_actions actions = {0};
    shard_init(shard, &(struct shard_times){lease_ms, lease_ms}, OTHER, 1, 1, (struct log_position){1, 1}, 1, START_MS);
    shard_restore_promise(shard, saved_lease_ms, START_MS);
    shard_set_config(shard, &config, START_MS, &actions);
}

static void a_promise_outlasts_a_restart_with_a_shorter_lease(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    start_replica(&shard, 2000, SHARD_LEASE_MS);
    assert_true(shard_accept_append(&shard, 1, 1, START_MS, &actions));
    assert_true(actions.save);
    start_replica(&shard, SHARD_LEASE_MS, shard.promised_lease_ms);
    actions = (struct shard_actions){0};
    assert_true(shard_accept_append(&shard, 1, 1, START_MS, &actions));
    assert_false(actions.save);
    assert_false(shard_promise(&shard, 2, START_MS + 2000, &actions));
    assert_true(shard_accept_append(&shard, 1, 1, START_MS + 2000, &actions));
    assert_true(actions.save_soon && !actions.save);
    assert_int_equal(shard.promised_lease_ms, SHARD_LEASE_MS);
}

static void new_bytes_of_a_large_record_are_progress(void **state)
{
    struct link link;
    struct shard_peer ack = *ACK(OTHER, FIRST_INDEX, 0);
    (void)state;
    link_init(&link);
    link.shard.min_in_sync = 2;
    for (; link.now_ms < START_MS + 2 * SHARD_RECORD_MS; link_tick(&link)) {
        ack.heartbeat_ms = link.now_ms;
        ack.partial_bytes += 1000;
        link_ack(&link, &ack);
    }
    assert_int_equal(link.changes, 0);
    assert_int_equal(link.unleased_ms, 0);
    /* The member could not write the record, and receives the same bytes again. */
    for (ack.partial_bytes = 0; link.now_ms < START_MS + 2 * SHARD_RECORD_MS + SHARD_TIMEOUT_MS; link_tick(&link)) {
        ack.heartbeat_ms = link.now_ms;
        ack.partial_bytes += 1000;
        link_ack(&link, &ack);
    }
    assert_false(link_is_in_sync(&link));
}

static void writes_wait_for_one_large_record_only_for_a_limited_time(void **state)
{
    struct link link;
    struct shard_peer ack = *ACK(OTHER, FIRST_INDEX, 0);
    (void)state;
    link_init(&link);
    for (; link.now_ms < START_MS + 2 * SHARD_RECORD_MS; link_tick(&link)) {
        assert_int_equal(link_is_in_sync(&link), link.now_ms <= START_MS + SHARD_RECORD_MS);
        assert_int_equal(link.shard.committed,
                         link_is_in_sync(&link) ? (ack.partial_bytes ? FIRST_INDEX : 0) : FIRST_INDEX + 1);
        ack.heartbeat_ms = link.now_ms;
        ack.partial_bytes += 1000;
        link_ack(&link, &ack);
    }
    link_run(&link, 0, SHARD_TICK_MS);
    assert_true(link_is_in_sync(&link));
}

/* The member replies to every heartbeat, but acknowledges each record only after `lag_ms`. The primary appends
 * `records` in each tick. Returns the longest time for which a record stayed uncommitted. */
static int64_t link_run_load(struct link *link, uint64_t records, int64_t lag_ms, int64_t round_trip_ms)
{
    uint64_t start = link->shard.tail.index, longest = 0;
    for (int64_t tick = 1; tick <= 200; tick++, link_tick(link)) {
        struct shard_actions actions = {0};
        int64_t acknowledged = tick - lag_ms / SHARD_TICK_MS;
        uint64_t end = start + (uint64_t)tick * records;
        struct shard_peer ack =
            *ACK(OTHER, acknowledged > 0 ? start + (uint64_t)acknowledged * records : 1, link->now_ms - round_trip_ms);
        ack.partial_bytes = (uint64_t)tick;
        link_ack(link, &ack);
        shard_advance_log(&link->shard, end, end, link->now_ms, &actions);
        if (end - link->shard.committed > longest)
            longest = end - link->shard.committed;
    }
    return (int64_t)(longest / records) * SHARD_TICK_MS;
}

static void a_member_joins_under_load_once_its_lag_is_short_in_time(void **state)
{
    const struct {
        uint64_t records;
        int64_t lag_ms, round_trip_ms, timeout_ms;
        bool joins;
    } cases[] = {
        {1, 2000, 10, 300, false}, {1, 2000, 10, 5000, false}, {100000, 200, 10, 300, true}, {1, 420, 400, 500, true}};
    struct link link;
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        link_init(&link);
        link.shard.config.members[1].in_sync = false;
        link.shard.times = link.shard.settings = (struct shard_times){cases[i].timeout_ms, cases[i].timeout_ms};
        assert_in_range(link_run_load(&link, cases[i].records, cases[i].lag_ms, cases[i].round_trip_ms), 0,
                        cases[i].joins ? cases[i].lag_ms : 0);
        assert_int_equal(link.changes, cases[i].joins);
    }
}

static void a_member_rejoins_under_load_after_its_round_trip_has_grown(void **state)
{
    struct link link;
    (void)state;
    link_init(&link);
    link.shard.times = link.shard.settings = (struct shard_times){500, 500};
    link_run(&link, 10, 100);
    while (link_is_in_sync(&link))
        link_tick(&link);
    link_write(&link);
    (void)link_run_load(&link, 1, 420, 400);
    assert_true(link_is_in_sync(&link));
}

/* The member returns with every committed record, just after the primary has appended a large one. */
static void a_large_record_does_not_wait_for_a_member_that_joins_meanwhile(void **state)
{
    struct link link;
    (void)state;
    link_init(&link);
    link.shard.config.members[1].in_sync = false;
    link_write(&link);
    struct shard_peer ack = *ACK(OTHER, link.shard.tail.index, link.now_ms);
    link_ack(&link, &ack);
    link_write(&link);
    for (; link.now_ms < START_MS + 400; link_tick(&link)) {
        ack.heartbeat_ms = link.now_ms;
        ack.partial_bytes += 1000;
        link_ack(&link, &ack);
    }
    assert_int_equal(link.shard.committed, link.shard.tail.index);
    assert_int_equal(link.changes, 2);
}

static void a_busy_replica_extends_its_promise_by_the_slowest_clock(void **state)
{
    struct shard shard;
    struct shard_actions actions = {0};
    (void)state;
    start_replica(&shard, SHARD_LEASE_MS, SHARD_LEASE_MS);
    assert_int_equal(shard_extend_promise(&shard, START_MS), 0);
    assert_true(shard_accept_append(&shard, 1, 50000, START_MS, &actions));
    assert_in_range(shard_extend_promise(&shard, START_MS + 900), 50790, 50800);
    /* This heartbeat has been waiting in the socket. */
    assert_true(shard_accept_append(&shard, 1, 50060, START_MS + 900, &actions));
    assert_in_range(shard_extend_promise(&shard, START_MS + 900), 50790, 50800);
    assert_false(shard_promise(&shard, 2, START_MS + 900 + SHARD_LEASE_MS, &actions));
    assert_true(shard_promise(&shard, 2, START_MS + 2000, &actions));
    assert_int_equal(shard_extend_promise(&shard, START_MS + 2000), 0);
}

static void a_replica_that_is_always_busy_stops_promising_to_a_dead_primary(void **state)
{
    enum { READ_MS = 200 };
    struct shard shard;
    struct shard_actions actions = {0};
    int64_t now_ms = START_MS;
    (void)state;
    start_replica(&shard, SHARD_LEASE_MS, SHARD_LEASE_MS);
    for (; now_ms < START_MS + 10 * READ_MS; now_ms += READ_MS) {
        shard_tick(&shard, now_ms, &actions);
        assert_true(shard_accept_append(&shard, 1, 50000, now_ms, &actions));
        assert_int_not_equal(shard_extend_promise(&shard, now_ms + READ_MS), 0);
    }
    for (int64_t last_ms = now_ms - READ_MS; now_ms < last_ms + 4 * READ_MS; now_ms += READ_MS) {
        shard_tick(&shard, now_ms, &actions);
        assert_false(shard_promise(&shard, 2, now_ms, &actions));
        assert_int_equal(shard_extend_promise(&shard, now_ms + READ_MS) != 0, now_ms - last_ms < SHARD_TIMEOUT_MS);
    }
    assert_true(shard_promise(&shard, 2, now_ms, &actions));
}

static void a_primary_does_not_count_its_own_stall_against_members(void **state)
{
    struct link link;
    struct shard_actions actions = {0};
    (void)state;
    link_init(&link);
    link_run(&link, 0, 600);
    link.now_ms += 1000;
    assert_int_equal(shard_mark_busy(&link.shard, link.now_ms), link.now_ms);
    assert_false(shard_can_read(&link.shard, link.now_ms));
    assert_false(shard_promise(&link.shard, 2, link.now_ms, &actions));
    link_tick(&link);
    assert_true(link_is_in_sync(&link));
    for (int i = 0; i < SHARD_TIMEOUT_MS / SHARD_TICK_MS; i++, link.now_ms += 1000)
        link_tick(&link);
    assert_false(link_is_in_sync(&link));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_shard_loses_and_duplicates_no_write),
        cmocka_unit_test(a_shard_with_a_bucket_loses_and_leaks_no_object),
        cmocka_unit_test(a_shard_recovers_from_each_script),
        cmocka_unit_test(every_injected_bug_is_detected),
        cmocka_unit_test(an_impossible_acknowledgement_changes_nothing),
        cmocka_unit_test(a_member_rejoins_after_losing_an_unsaved_incarnation),
        cmocka_unit_test(an_implausibly_large_epoch_is_not_promised),
        cmocka_unit_test(a_member_that_cannot_write_leaves_the_in_sync_set),
        cmocka_unit_test(a_disconnected_member_leaves_the_in_sync_set_early),
        cmocka_unit_test(a_primary_proposes_nothing_before_its_first_record),
        cmocka_unit_test(a_restarted_primary_proposes_a_new_epoch),
        cmocka_unit_test(a_primary_syncs_before_it_drops_its_last_replica),
        cmocka_unit_test(a_new_primary_syncs_inherited_records_before_it_drops_its_last_replica),
        cmocka_unit_test(a_primary_that_cannot_remove_a_member_stops_renewing_its_lease),
        cmocka_unit_test(a_primary_without_acks_requests_no_lease),
        cmocka_unit_test(a_failed_primary_is_not_waited_for_again),
        cmocka_unit_test(entries_of_departed_nodes_are_reused),
        cmocka_unit_test(a_primary_stops_serving_during_a_switchover),
        cmocka_unit_test(a_primary_that_never_had_a_replica_commits_without_syncing),
        cmocka_unit_test(a_member_without_the_epochs_first_record_is_not_admitted),
        cmocka_unit_test(a_member_joins_under_load_once_its_lag_is_short_in_time),
        cmocka_unit_test(a_member_rejoins_under_load_after_its_round_trip_has_grown),
        cmocka_unit_test(a_large_record_does_not_wait_for_a_member_that_joins_meanwhile),
        cmocka_unit_test(a_high_latency_member_is_removed_and_delays_no_write),
        cmocka_unit_test(a_high_latency_member_is_admitted_only_if_all_timeouts_allow_it),
        cmocka_unit_test(a_round_trip_near_the_limit_does_not_flap),
        cmocka_unit_test(a_flapping_member_is_excluded_for_longer_each_time),
        cmocka_unit_test(a_primary_that_cannot_remove_a_high_latency_member_requests_no_lease),
        cmocka_unit_test(a_member_that_was_paused_is_readmitted_immediately),
        cmocka_unit_test(the_lease_is_no_longer_than_the_members_promise),
        cmocka_unit_test(a_promise_outlasts_a_restart_with_a_shorter_lease),
        cmocka_unit_test(new_bytes_of_a_large_record_are_progress),
        cmocka_unit_test(writes_wait_for_one_large_record_only_for_a_limited_time),
        cmocka_unit_test(a_busy_replica_extends_its_promise_by_the_slowest_clock),
        cmocka_unit_test(a_replica_that_is_always_busy_stops_promising_to_a_dead_primary),
        cmocka_unit_test(a_primary_does_not_count_its_own_stall_against_members),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
