/* Whole shards under virtual time (shard_world.h): sound code survives every seed, and each planted flaw is found. Then
 * single members, told what no member of a simulated shard says. */
#include "replica/shard.h"
#include "tests/sim/shard_world.h"
#include "tests/unit/seed.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { SOUND_SEEDS = 200, FLAWED_SEEDS = 3000 };

static void a_shard_loses_and_repeats_nothing(void **state)
{
    struct chance chance = chance_start("test_shard");
    struct shard_result result;
    (void)state;
    for (int i = 0; i < SOUND_SEEDS; i++) {
        uint64_t seed = chance_next(&chance);
        shard_world_run(seed, SHARD_SOUND, false, &result);
        if (result.violation[0])
            fail_msg("seed %llu: %s", (unsigned long long)seed, result.violation);
    }
}

/* A change of the product may move a flaw's first seed. Later worlds of the same theme are tried then. */
static void each_rule_that_is_left_out_is_missed(void **state)
{
    struct shard_result result;
    (void)state;
    for (enum shard_flaw flaw = SHARD_SOUND + 1; flaw < SHARD_FLAWS; flaw++) {
        const struct shard_flaw_info *info = shard_flaw_info(flaw);
        uint64_t seed = info->seed, end = seed + FLAWED_SEEDS * SHARD_THEMES;
        do
            shard_world_run(seed, flaw, false, &result);
        while (!result.violation[0] && (seed += SHARD_THEMES) < end);
        if (!result.violation[0])
            fail_msg("%d worlds have not shown that %s", FLAWED_SEEDS, info->text);
        print_message("# rule %s, seed %llu, %s: %s\n", info->rule, (unsigned long long)seed, info->text,
                      result.violation);
    }
}

enum { SELF = 1, OTHER = 2, THIRD = 3, START_MS = 1000, FIRST_INDEX = 11 };

/* Member 1 is named the primary of epoch 1, whose first record it has yet to write. Member 2 is in sync. */
static void start_primary(struct shard *shard)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_SILENT_MS};
    const struct shard_config config = {
        .version = 1, .epoch = 1, .primary = SELF, .count = 2, .members = {{SELF, 1, true}, {OTHER, 1, true}}};
    struct shard_todo todo = {0};
    shard_init(shard, &times, SELF, 1, 0, (struct shard_place){0, FIRST_INDEX - 1}, FIRST_INDEX - 1, START_MS);
    shard_configured(shard, &config, START_MS, &todo);
    assert_true(todo.lead);
}

static void begin_epoch(struct shard *shard)
{
    struct shard_todo todo = {0};
    start_primary(shard);
    shard_begun(shard, FIRST_INDEX, START_MS, &todo);
}

static void an_impossible_acknowledgement_changes_nothing(void **state)
{
    const struct shard_peer impossible[] = {
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX, .beat_ms = START_MS + 1}, /* of the future */
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX, .beat_ms = INT64_MIN + 1},
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX + 1, .beat_ms = START_MS},
        {.node = OTHER, .incarnation = 0, .matched = FIRST_INDEX, .beat_ms = START_MS},
        {.node = SELF, .incarnation = 1, .matched = FIRST_INDEX, .beat_ms = START_MS},
        {.node = 0, .incarnation = 1, .matched = FIRST_INDEX, .beat_ms = START_MS},
    };
    struct shard shard;
    (void)state;
    for (size_t i = 0; i < sizeof impossible / sizeof *impossible; i++) {
        struct shard_todo todo = {0};
        begin_epoch(&shard);
        shard_acknowledged(&shard, 1, &impossible[i], START_MS, &todo);
        assert_false(todo.committed);
        assert_false(shard_may_read(&shard, START_MS));
        assert_int_equal(shard.peer_count, 1);
        assert_int_equal(shard.peers[0].incarnation, 0);
    }
}

static void an_epoch_that_no_count_reaches_is_not_promised(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    int64_t late_ms = START_MS + 10 * SHARD_LEASE_MS;
    (void)state;
    begin_epoch(&shard);
    shard_refused(&shard, 1, UINT64_MAX, late_ms, &todo);
    assert_false(todo.propose);
    assert_false(shard_heeds(&shard, UINT64_MAX, late_ms, late_ms, &todo));
    assert_false(shard_promise(&shard, UINT64_MAX, late_ms, &todo));
    assert_int_equal(shard.promised, 1);
    assert_int_equal(shard.role, SHARD_LEADS);
    assert_true(shard_promise(&shard, 2, late_ms, &todo));
}

/* Its disk is full, say: it answers heartbeats, and has no more records than before. */
static void a_member_that_cannot_write_leaves_the_set(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    int64_t now_ms = START_MS;
    (void)state;
    begin_epoch(&shard);
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX, now_ms, 0, 0}, now_ms, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX);
    shard_written(&shard, FIRST_INDEX + 1, FIRST_INDEX + 1, now_ms, &todo);
    for (; !todo.propose && now_ms < START_MS + 2 * SHARD_SILENT_MS; now_ms += SHARD_TICK_MS) {
        shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX, now_ms, 0, 0}, now_ms, &todo);
        shard_tick(&shard, now_ms, &todo);
    }
    assert_true(todo.propose);
    assert_false(shard_config_find(&shard.wanted, OTHER)->in_sync);
    struct shard_config changed = shard.wanted;
    shard_configured(&shard, &changed, now_ms, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
}

/* Else writers would wait for each replica that is stopped. */
static void a_member_that_has_parted_leaves_the_set_soon(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    int64_t late_ms = START_MS + SHARD_PARTED_MS;
    (void)state;
    begin_epoch(&shard);
    shard_written(&shard, FIRST_INDEX, FIRST_INDEX, START_MS, &todo);
    shard_parted(&shard, OTHER, START_MS);
    shard_tick(&shard, late_ms - 1, &todo);
    assert_false(todo.propose);
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX, START_MS, 0, 0}, late_ms - 1, &todo);
    shard_tick(&shard, late_ms, &todo); /* it was back in time */
    assert_false(todo.propose);
    shard_parted(&shard, OTHER, late_ms);
    shard_tick(&shard, late_ms + SHARD_PARTED_MS, &todo);
    assert_false(shard_config_find(&shard.wanted, OTHER)->in_sync);
}

/* A later run of the process would lead the same epoch, while changes that this one had asked for were under way. */
static void a_primary_without_a_record_of_its_epoch_asks_for_nothing(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    int64_t late_ms = START_MS + 2 * SHARD_SILENT_MS;
    (void)state;
    start_primary(&shard);
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX - 1, START_MS, 0, 0}, START_MS, &todo);
    assert_false(shard_hand_over(&shard, OTHER, START_MS, &todo));
    shard_refused(&shard, 1, 5, START_MS, &todo);
    shard_tick(&shard, late_ms, &todo);
    assert_false(todo.propose);
    shard_begun(&shard, FIRST_INDEX, late_ms, &todo);
    shard_written(&shard, FIRST_INDEX, FIRST_INDEX, late_ms, &todo);
    shard_tick(&shard, late_ms, &todo);
    assert_true(todo.propose);
}

static void a_second_run_takes_a_new_epoch(void **state)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_SILENT_MS};
    struct shard shard;
    struct shard_todo todo = {0};
    (void)state;
    begin_epoch(&shard);
    struct shard_config config = shard.config;
    shard_init(&shard, &times, SELF, 1, shard.promised, shard.tail, FIRST_INDEX, START_MS);
    shard_configured(&shard, &config, START_MS, &todo);
    assert_false(todo.lead);
    assert_true(todo.propose);
    assert_int_equal(shard.wanted.epoch, config.epoch + 1);
}

static void a_primary_syncs_before_it_is_alone(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    int64_t late_ms = START_MS + 2 * SHARD_SILENT_MS;
    (void)state;
    begin_epoch(&shard);
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX, START_MS, 0, 0}, START_MS, &todo);
    shard_tick(&shard, late_ms, &todo);
    assert_true(todo.sync);
    assert_false(todo.propose);
    shard_written(&shard, FIRST_INDEX, FIRST_INDEX, late_ms, &todo);
    shard_tick(&shard, late_ms, &todo);
    assert_true(todo.propose);
    struct shard_config config = shard.config; /* a read that shows the old version settles nothing */
    shard_configured(&shard, &config, late_ms, &todo);
    assert_int_equal(shard.wanted.version, config.version + 1);
}

/* Nothing is committed in its epoch yet, but its predecessor has acknowledged what it has inherited. */
static void a_new_primary_syncs_what_it_has_inherited_before_it_is_alone(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    (void)state;
    begin_epoch(&shard);
    shard_written(&shard, FIRST_INDEX, FIRST_INDEX - 5, START_MS, &todo);
    shard_tick(&shard, START_MS + 2 * SHARD_SILENT_MS, &todo);
    assert_true(todo.sync);
    assert_false(todo.propose);
}

/* The register does not answer it. Its heartbeats would keep the other members from promising another epoch. */
static void a_primary_that_cannot_take_a_member_out_lets_the_others_go(void **state)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_SILENT_MS};
    struct shard shard, other;
    struct shard_todo todo = {0};
    int64_t late_ms = START_MS + SHARD_STUCK_MS;
    (void)state;
    begin_epoch(&shard);
    shard.config.members[shard.config.count++] = (struct shard_member){THIRD, 1, true};
    shard_acknowledged(&shard, 1, &(struct shard_peer){THIRD, 1, FIRST_INDEX, late_ms - 1, 0, 0}, late_ms - 1, &todo);
    assert_int_equal(shard_beat_ms(&shard, late_ms - 1), late_ms - 1);
    assert_int_equal(shard_beat_ms(&shard, late_ms), 0);
    shard_init(&other, &times, OTHER, 1, 0, shard.tail, 0, START_MS);
    shard_configured(&other, &shard.config, START_MS, &todo);
    assert_true(shard_heeds(&other, 1, 0, late_ms, &todo));
    assert_true(shard_promise(&other, 2, late_ms, &todo));
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX, 0, 0, 0}, late_ms, &todo);
    assert_false(shard_may_read(&shard, late_ms));
    assert_int_equal(shard_beat_ms(&shard, late_ms), late_ms); /* the member is back */
}

/* Its link may be cut in one direction. Then its heartbeats arrive, and would keep all members from promising. */
static void a_primary_that_hears_no_member_asks_for_no_lease(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    int64_t late_ms = START_MS + SHARD_SILENT_MS;
    (void)state;
    begin_epoch(&shard);
    assert_int_equal(shard_beat_ms(&shard, late_ms - 1), late_ms - 1);
    assert_int_equal(shard_beat_ms(&shard, late_ms), 0);
    shard.config.members[1].in_sync = false; /* alone, it asks: a member that comes back needs a heartbeat */
    assert_int_equal(shard_beat_ms(&shard, late_ms), late_ms);
    shard.config.members[1].in_sync = true;
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX, 0, 0, 0}, late_ms, &todo);
    assert_int_equal(shard_beat_ms(&shard, late_ms), late_ms);
}

static void a_failed_primary_is_not_waited_for_again(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    (void)state;
    begin_epoch(&shard);
    struct shard_config config = shard.config;
    config.version++;
    config.epoch++;
    config.cause = SHARD_FAILED;
    config.former = OTHER;
    shard_configured(&shard, &config, START_MS, &todo);
    shard_begun(&shard, FIRST_INDEX + 1, START_MS, &todo);
    shard_written(&shard, FIRST_INDEX + 1, FIRST_INDEX + 1, START_MS, &todo);
    shard_tick(&shard, START_MS + SHARD_PARTED_MS, &todo);
    assert_true(todo.propose);
}

/* As when the disk of one replica is replaced again and again. */
static void nodes_that_have_gone_leave_room_for_others(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    int64_t now_ms = START_MS;
    (void)state;
    begin_epoch(&shard);
    for (uint64_t node = OTHER; node < 3 * SHARD_MEMBERS_MAX; node++, now_ms += SHARD_SILENT_MS)
        shard_acknowledged(&shard, 1, &(struct shard_peer){.node = node, .incarnation = 1, .matched = FIRST_INDEX},
                           now_ms, &todo);
    shard_acknowledged(&shard, 1, &(struct shard_peer){.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX}, now_ms,
                       &todo);
    shard_acknowledged(&shard, 1, &(struct shard_peer){.node = 99, .incarnation = 1, .matched = FIRST_INDEX}, now_ms,
                       &todo);
    shard_tick(&shard, now_ms, &todo);
    assert_true(todo.propose);
    assert_non_null(shard_config_find(&shard.wanted, 99));
}

static void who_hands_over_does_not_serve(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    (void)state;
    begin_epoch(&shard);
    shard_acknowledged(&shard, 0, &(struct shard_peer){OTHER, 1, FIRST_INDEX, START_MS, 0, 0}, START_MS, &todo);
    assert_false(shard_hand_over(&shard, OTHER, START_MS, &todo)); /* that was another epoch's */
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX, START_MS, 0, 0}, START_MS, &todo);
    assert_true(shard_may_read(&shard, START_MS));
    shard_written(&shard, FIRST_INDEX + 1, FIRST_INDEX, START_MS, &todo);
    assert_false(shard_hand_over(&shard, OTHER, START_MS, &todo)); /* it lacks a record */
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX + 1, START_MS, 0, 0}, START_MS, &todo);
    assert_true(shard_hand_over(&shard, OTHER, START_MS, &todo));
    assert_true(todo.step_down);
    assert_false(shard_may_read(&shard, START_MS));
}

static void a_primary_without_any_replica_so_far_syncs_when_it_likes(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    (void)state;
    begin_epoch(&shard);
    shard.config.count = 1;
    shard_written(&shard, FIRST_INDEX + 1, FIRST_INDEX - 1, START_MS, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
    shard.config.count = 2; /* the other one was in the set, and is out */
    shard.config.members[1].in_sync = false;
    shard_written(&shard, FIRST_INDEX + 2, FIRST_INDEX - 1, START_MS, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
    shard_written(&shard, FIRST_INDEX + 2, FIRST_INDEX + 2, START_MS, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX + 2);
}

/* Until then nothing is committed, and a member with little of the log would seem to have enough. */
static void who_lacks_the_epochs_first_record_stays_out(void **state)
{
    struct shard shard;
    struct shard_todo todo = {0};
    (void)state;
    begin_epoch(&shard);
    shard.config.members[1].in_sync = false;
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX - 1, START_MS, 0, 0}, START_MS, &todo);
    shard_tick(&shard, START_MS, &todo);
    assert_false(todo.propose);
    shard_acknowledged(&shard, 1, &(struct shard_peer){OTHER, 1, FIRST_INDEX, START_MS, 0, 0}, START_MS, &todo);
    shard_tick(&shard, START_MS, &todo);
    assert_true(todo.propose);
}

/* The other member is out of the set, and has all but `behind` records of a log that has just grown. Do writers wait
 * for it? */
static bool is_waited_for(struct shard *shard, uint64_t behind, int64_t now_ms)
{
    struct shard_todo todo = {0};
    uint64_t end = shard->tail.index + 100000;
    shard_written(shard, end - 1, end - 1, now_ms, &todo);
    shard_acknowledged(shard, 1, &(struct shard_peer){.node = OTHER, .incarnation = 1, .matched = end - behind}, now_ms,
                       &todo);
    shard_written(shard, end, end, now_ms, &todo);
    return shard->committed < end;
}

static void writers_wait_for_a_long_way_only_if_a_member_comes_no_nearer(void **state)
{
    struct shard shard;
    int64_t now_ms = START_MS;
    (void)state;
    begin_epoch(&shard);
    shard.config.members[1].in_sync = false;
    for (; now_ms < START_MS + 1000; now_ms += SHARD_TICK_MS)
        assert_false(is_waited_for(&shard, 5000, now_ms));
    assert_false(is_waited_for(&shard, 4000, now_ms));
    assert_true(is_waited_for(&shard, 100, now_ms));
    for (; now_ms < START_MS + 1500; now_ms += SHARD_TICK_MS)
        assert_false(is_waited_for(&shard, 5000, now_ms));
    assert_true(is_waited_for(&shard, 4000, now_ms));
    assert_false(is_waited_for(&shard, 4000, now_ms + SHARD_SILENT_MS)); /* it was away, and begins anew */
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_shard_loses_and_repeats_nothing),
        cmocka_unit_test(each_rule_that_is_left_out_is_missed),
        cmocka_unit_test(an_impossible_acknowledgement_changes_nothing),
        cmocka_unit_test(an_epoch_that_no_count_reaches_is_not_promised),
        cmocka_unit_test(a_member_that_cannot_write_leaves_the_set),
        cmocka_unit_test(a_member_that_has_parted_leaves_the_set_soon),
        cmocka_unit_test(a_primary_without_a_record_of_its_epoch_asks_for_nothing),
        cmocka_unit_test(a_second_run_takes_a_new_epoch),
        cmocka_unit_test(a_primary_syncs_before_it_is_alone),
        cmocka_unit_test(a_new_primary_syncs_what_it_has_inherited_before_it_is_alone),
        cmocka_unit_test(a_primary_that_cannot_take_a_member_out_lets_the_others_go),
        cmocka_unit_test(a_primary_that_hears_no_member_asks_for_no_lease),
        cmocka_unit_test(a_failed_primary_is_not_waited_for_again),
        cmocka_unit_test(nodes_that_have_gone_leave_room_for_others),
        cmocka_unit_test(who_hands_over_does_not_serve),
        cmocka_unit_test(a_primary_without_any_replica_so_far_syncs_when_it_likes),
        cmocka_unit_test(who_lacks_the_epochs_first_record_stays_out),
        cmocka_unit_test(writers_wait_for_a_long_way_only_if_a_member_comes_no_nearer),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
