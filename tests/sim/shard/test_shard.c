/* Whole shards under virtual time (shard_sim.h): sound code survives every seed, and each planted flaw is found. Then
 * single members, told what no member of a simulated shard says. */
#include "replica/sync/shard.h"
#include "tests/sim/shard/shard_sim.h"
#include "tests/support/seed.h"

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

#define ACK(id, index, beat)                                                                                           \
    (&(struct shard_peer){.node = id, .incarnation = 1, .matched = index, .heartbeat_ms = beat})

/* Member 1 is named the primary of epoch 1, whose first record it has yet to write. Member 2 is in sync. */
static void start_primary(struct shard *shard)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_TIMEOUT_MS};
    const struct shard_config config = {
        .version = 1, .epoch = 1, .primary = SELF, .count = 2, .members = {{SELF, 1, true}, {OTHER, 1, true}}};
    struct shard_actions todo = {0};
    shard_init(shard, &times, SELF, 1, 0, (struct log_position){0, FIRST_INDEX - 1}, FIRST_INDEX - 1, START_MS);
    shard_set_config(shard, &config, START_MS, &todo);
    assert_true(todo.become_primary);
}

static void begin_epoch(struct shard *shard)
{
    struct shard_actions todo = {0};
    start_primary(shard);
    shard_set_first_index(shard, FIRST_INDEX, START_MS, &todo);
}

static void an_impossible_acknowledgement_changes_nothing(void **state)
{
    const struct shard_peer impossible[] = {
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = START_MS + 1}, /* of the future */
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = INT64_MIN + 1},
        {.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX + 1, .heartbeat_ms = START_MS},
        {.node = OTHER, .incarnation = 0, .matched = FIRST_INDEX, .heartbeat_ms = START_MS},
        {.node = SELF, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = START_MS},
        {.node = 0, .incarnation = 1, .matched = FIRST_INDEX, .heartbeat_ms = START_MS},
    };
    struct shard shard;
    (void)state;
    for (size_t i = 0; i < sizeof impossible / sizeof *impossible; i++) {
        struct shard_actions todo = {0};
        begin_epoch(&shard);
        shard_handle_ack(&shard, 1, &impossible[i], START_MS, &todo);
        assert_false(todo.committed);
        assert_false(shard_can_read(&shard, START_MS));
        assert_int_equal(shard.peer_count, 1);
        assert_int_equal(shard.peers[0].incarnation, 0);
    }
}

static void an_epoch_that_no_count_reaches_is_not_promised(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    int64_t late_ms = START_MS + 10 * SHARD_LEASE_MS;
    (void)state;
    begin_epoch(&shard);
    shard_handle_rejection(&shard, 1, UINT64_MAX, late_ms, &todo);
    assert_false(todo.propose);
    assert_false(shard_accept_append(&shard, UINT64_MAX, late_ms, late_ms, &todo));
    assert_false(shard_promise(&shard, UINT64_MAX, late_ms, &todo));
    assert_int_equal(shard.promised, 1);
    assert_int_equal(shard.role, ROLE_PRIMARY);
    assert_true(shard_promise(&shard, 2, late_ms, &todo));
}

/* Its disk is full, say: it answers heartbeats, and has no more records than before. */
static void a_member_that_cannot_write_leaves_the_set(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    int64_t now_ms = START_MS;
    (void)state;
    begin_epoch(&shard);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, now_ms), now_ms, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX);
    shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX + 1, now_ms, &todo);
    for (; !todo.propose && now_ms < START_MS + 2 * SHARD_TIMEOUT_MS; now_ms += SHARD_TICK_MS) {
        shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, now_ms), now_ms, &todo);
        shard_tick(&shard, now_ms, &todo);
    }
    assert_true(todo.propose);
    assert_false(shard_config_find(&shard.proposed, OTHER)->in_sync);
    struct shard_config changed = shard.proposed;
    shard_set_config(&shard, &changed, now_ms, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
}

/* Else writers would wait for each replica that is stopped. */
static void a_member_that_has_parted_leaves_the_set_soon(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    int64_t late_ms = START_MS + SHARD_RECONNECT_MS;
    (void)state;
    begin_epoch(&shard);
    shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX, START_MS, &todo);
    shard_handle_disconnect(&shard, OTHER, START_MS);
    shard_tick(&shard, late_ms - 1, &todo);
    assert_false(todo.propose);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, START_MS), late_ms - 1, &todo);
    shard_tick(&shard, late_ms, &todo); /* it was back in time */
    assert_false(todo.propose);
    shard_handle_disconnect(&shard, OTHER, late_ms);
    shard_tick(&shard, late_ms + SHARD_RECONNECT_MS, &todo);
    assert_false(shard_config_find(&shard.proposed, OTHER)->in_sync);
}

/* A later run of the process would lead the same epoch, while changes that this one had asked for were under way. */
static void a_primary_without_a_record_of_its_epoch_asks_for_nothing(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    int64_t late_ms = START_MS + 2 * SHARD_TIMEOUT_MS;
    (void)state;
    start_primary(&shard);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX - 1, START_MS), START_MS, &todo);
    assert_false(shard_switch_over(&shard, OTHER, START_MS, &todo));
    shard_handle_rejection(&shard, 1, 5, START_MS, &todo);
    shard_tick(&shard, late_ms, &todo);
    assert_false(todo.propose);
    shard_set_first_index(&shard, FIRST_INDEX, late_ms, &todo);
    shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX, late_ms, &todo);
    shard_tick(&shard, late_ms, &todo);
    assert_true(todo.propose);
}

static void a_second_run_takes_a_new_epoch(void **state)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_TIMEOUT_MS};
    struct shard shard;
    struct shard_actions todo = {0};
    (void)state;
    begin_epoch(&shard);
    struct shard_config config = shard.config;
    shard_init(&shard, &times, SELF, 1, shard.promised, shard.tail, FIRST_INDEX, START_MS);
    shard_set_config(&shard, &config, START_MS, &todo);
    assert_false(todo.become_primary);
    assert_true(todo.propose);
    assert_int_equal(shard.proposed.epoch, config.epoch + 1);
}

static void a_primary_syncs_before_it_is_alone(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    int64_t late_ms = START_MS + 2 * SHARD_TIMEOUT_MS;
    (void)state;
    begin_epoch(&shard);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, START_MS), START_MS, &todo);
    shard_tick(&shard, late_ms, &todo);
    assert_true(todo.sync);
    assert_false(todo.propose);
    shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX, late_ms, &todo);
    shard_tick(&shard, late_ms, &todo);
    assert_true(todo.propose);
    struct shard_config config = shard.config; /* a read that shows the old version settles nothing */
    shard_set_config(&shard, &config, late_ms, &todo);
    assert_int_equal(shard.proposed.version, config.version + 1);
}

/* Nothing is committed in its epoch yet, but its predecessor has acknowledged what it has inherited. */
static void a_new_primary_syncs_what_it_has_inherited_before_it_is_alone(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    (void)state;
    begin_epoch(&shard);
    shard_advance_log(&shard, FIRST_INDEX, FIRST_INDEX - 5, START_MS, &todo);
    shard_tick(&shard, START_MS + 2 * SHARD_TIMEOUT_MS, &todo);
    assert_true(todo.sync);
    assert_false(todo.propose);
}

/* The register does not answer it. Its heartbeats would keep the other members from promising another epoch. */
static void a_primary_that_cannot_take_a_member_out_lets_the_others_go(void **state)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_TIMEOUT_MS};
    struct shard shard, other;
    struct shard_actions todo = {0};
    int64_t late_ms = START_MS + SHARD_STUCK_MS;
    (void)state;
    begin_epoch(&shard);
    shard.config.members[shard.config.count++] = (struct shard_member){THIRD, 1, true};
    shard_handle_ack(&shard, 1, ACK(THIRD, FIRST_INDEX, late_ms - 1), late_ms - 1, &todo);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms - 1), late_ms - 1);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), 0);
    shard_init(&other, &times, OTHER, 1, 0, shard.tail, 0, START_MS);
    shard_set_config(&other, &shard.config, START_MS, &todo);
    assert_true(shard_accept_append(&other, 1, 0, late_ms, &todo));
    assert_true(shard_promise(&other, 2, late_ms, &todo));
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, 0), late_ms, &todo);
    assert_false(shard_can_read(&shard, late_ms));
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), late_ms); /* the member is back */
}

/* Its link may be cut in one direction. Then its heartbeats arrive, and would keep all members from promising. */
static void a_primary_that_hears_no_member_asks_for_no_lease(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    int64_t late_ms = START_MS + SHARD_TIMEOUT_MS;
    (void)state;
    begin_epoch(&shard);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms - 1), late_ms - 1);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), 0);
    shard.config.members[1].in_sync = false; /* alone, it asks: a member that comes back needs a heartbeat */
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), late_ms);
    shard.config.members[1].in_sync = true;
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, 0), late_ms, &todo);
    assert_int_equal(shard_heartbeat_ms(&shard, late_ms), late_ms);
}

static void a_failed_primary_is_not_waited_for_again(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    (void)state;
    begin_epoch(&shard);
    struct shard_config config = shard.config;
    config.version++;
    config.epoch++;
    config.cause = CAUSE_FAILOVER;
    config.old_primary = OTHER;
    shard_set_config(&shard, &config, START_MS, &todo);
    shard_set_first_index(&shard, FIRST_INDEX + 1, START_MS, &todo);
    shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX + 1, START_MS, &todo);
    shard_tick(&shard, START_MS + SHARD_RECONNECT_MS, &todo);
    assert_true(todo.propose);
}

/* As when the disk of one replica is replaced again and again. */
static void nodes_that_have_gone_leave_room_for_others(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    int64_t now_ms = START_MS;
    (void)state;
    begin_epoch(&shard);
    for (uint64_t node = OTHER; node < 3 * SHARD_MEMBERS_MAX; node++, now_ms += SHARD_TIMEOUT_MS)
        shard_handle_ack(&shard, 1, &(struct shard_peer){.node = node, .incarnation = 1, .matched = FIRST_INDEX},
                         now_ms, &todo);
    shard_handle_ack(&shard, 1, &(struct shard_peer){.node = OTHER, .incarnation = 1, .matched = FIRST_INDEX}, now_ms,
                     &todo);
    shard_handle_ack(&shard, 1, &(struct shard_peer){.node = 99, .incarnation = 1, .matched = FIRST_INDEX}, now_ms,
                     &todo);
    shard_tick(&shard, now_ms, &todo);
    assert_true(todo.propose);
    assert_non_null(shard_config_find(&shard.proposed, 99));
}

static void who_hands_over_does_not_serve(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    (void)state;
    begin_epoch(&shard);
    shard_handle_ack(&shard, 0, ACK(OTHER, FIRST_INDEX, START_MS), START_MS, &todo);
    assert_false(shard_switch_over(&shard, OTHER, START_MS, &todo)); /* that was another epoch's */
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, START_MS), START_MS, &todo);
    assert_true(shard_can_read(&shard, START_MS));
    shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX, START_MS, &todo);
    assert_false(shard_switch_over(&shard, OTHER, START_MS, &todo)); /* it lacks a record */
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX + 1, START_MS), START_MS, &todo);
    assert_true(shard_switch_over(&shard, OTHER, START_MS, &todo));
    assert_true(todo.step_down);
    assert_false(shard_can_read(&shard, START_MS));
}

static void a_primary_without_any_replica_so_far_syncs_when_it_likes(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    (void)state;
    begin_epoch(&shard);
    shard.config.count = 1;
    shard_advance_log(&shard, FIRST_INDEX + 1, FIRST_INDEX - 1, START_MS, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
    shard.config.count = 2; /* the other one was in the set, and is out */
    shard.config.members[1].in_sync = false;
    shard_advance_log(&shard, FIRST_INDEX + 2, FIRST_INDEX - 1, START_MS, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX + 1);
    shard_advance_log(&shard, FIRST_INDEX + 2, FIRST_INDEX + 2, START_MS, &todo);
    assert_int_equal(shard.committed, FIRST_INDEX + 2);
}

/* Until then nothing is committed, and a member with little of the log would seem to have enough. */
static void who_lacks_the_epochs_first_record_stays_out(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    (void)state;
    begin_epoch(&shard);
    shard.config.members[1].in_sync = false;
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX - 1, START_MS), START_MS, &todo);
    shard_tick(&shard, START_MS, &todo);
    assert_false(todo.propose);
    shard_handle_ack(&shard, 1, ACK(OTHER, FIRST_INDEX, START_MS), START_MS, &todo);
    shard_tick(&shard, START_MS, &todo);
    assert_true(todo.propose);
}

/* The other member is out of the set, and has all but `behind` records of a log that has just grown. Do writers wait
 * for it? */
static bool is_waited_for(struct shard *shard, uint64_t behind, int64_t now_ms)
{
    struct shard_actions todo = {0};
    uint64_t end = shard->tail.index + 100000;
    shard_advance_log(shard, end - 1, end - 1, now_ms, &todo);
    shard_handle_ack(shard, 1, &(struct shard_peer){.node = OTHER, .incarnation = 1, .matched = end - behind}, now_ms,
                     &todo);
    shard_advance_log(shard, end, end, now_ms, &todo);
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
    assert_false(is_waited_for(&shard, 4000, now_ms + SHARD_TIMEOUT_MS)); /* it was away, and begins anew */
}

/* A primary and its link to member 2. The register accepts every change at once. */
struct link {
    struct shard shard;
    int64_t now_ms;
    int64_t lease_ms;  /* that the member reports */
    unsigned changes;  /* of the configuration */
    int64_t lapsed_ms; /* time without a lease */
};

static void link_tick(struct link *link)
{
    struct shard_actions todo = {0};
    shard_tick(&link->shard, link->now_ms, &todo);
    if (todo.propose) {
        struct shard_config config = link->shard.proposed;
        shard_set_config(&link->shard, &config, link->now_ms, &todo);
        link->changes++;
    }
    link->lapsed_ms += shard_can_read(&link->shard, link->now_ms) ? 0 : SHARD_TICK_MS;
    link->now_ms += SHARD_TICK_MS;
}

static void link_ack(struct link *link, struct shard_peer *ack)
{
    struct shard_actions todo = {0};
    ack->lease_ms = link->lease_ms;
    shard_handle_ack(&link->shard, 1, ack, link->now_ms, &todo);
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
    struct shard_actions todo = {0};
    uint64_t index = link->shard.tail.index + 1;
    shard_advance_log(&link->shard, index, index, link->now_ms, &todo);
}

static void link_init(struct link *link)
{
    *link = (struct link){.now_ms = START_MS};
    begin_epoch(&link->shard);
    link_write(link);
}

static bool link_is_in_sync(const struct link *link) { return link->shard.config.members[1].in_sync; }

static void a_far_member_leaves_the_set_and_delays_no_write(void **state)
{
    struct link link;
    int64_t round_trip_ms;
    (void)state;
    link_init(&link);
    link_run(&link, 340, 10000);
    assert_false(link_is_in_sync(&link));
    assert_int_equal(link.changes, 1);
    assert_in_range(link.lapsed_ms, 1, SHARD_TIMEOUT_MS + SHARD_HEARTBEAT_MS);
    link_write(&link);
    assert_int_equal(link.shard.committed, link.shard.tail.index);
    assert_int_equal(shard_required_ms(&link.shard, OTHER, &round_trip_ms), 400);
    assert_int_equal(round_trip_ms, 340);
}

static void a_far_member_is_admitted_only_if_all_times_allow_it(void **state)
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
        link.shard.times = cases[i].primary;
        link.lease_ms = cases[i].member_lease_ms;
        link_run(&link, 340, 5000);
        assert_int_equal(link.changes, cases[i].is_admitted);
        assert_int_equal(link.lapsed_ms, 0);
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

static void a_member_that_relapses_is_held_out_for_longer(void **state)
{
    struct link link;
    int64_t round_trip_ms;
    (void)state;
    link_init(&link);
    for (int i = 0; i < 50; i++) {
        link_run(&link, 400, 900);
        link_run(&link, 10, 3000);
    }
    assert_int_equal(link.changes, 5); /* it was back after the hold times of 1 s and 2 s */
    link_run(&link, 10, 1200);
    assert_true(link_is_in_sync(&link));
    assert_int_equal(shard_required_ms(&link.shard, OTHER, &round_trip_ms), 0);
}

/* The register is unreachable. Its heartbeats would prevent a failover, although it cannot serve. */
static void a_primary_that_cannot_remove_a_far_member_asks_for_no_lease(void **state)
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

static void a_member_that_was_paused_is_admitted_at_once(void **state)
{
    struct link link;
    (void)state;
    link_init(&link);
    while (link.now_ms < START_MS + 2000)
        link_tick(&link);
    assert_false(link_is_in_sync(&link));
    for (int64_t beat_ms = START_MS; beat_ms < link.now_ms; beat_ms += SHARD_HEARTBEAT_MS)
        link_ack(&link, ACK(OTHER, link.shard.tail.index, beat_ms));
    link_tick(&link);
    assert_true(link_is_in_sync(&link));
}

static void the_lease_is_no_longer_than_the_members_promise(void **state)
{
    struct link link;
    (void)state;
    link_init(&link);
    link.shard.times = (struct shard_times){2000, 2000};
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
    struct shard_actions todo = {0};
    shard_init(shard, &(struct shard_times){lease_ms, lease_ms}, OTHER, 1, 1, (struct log_position){1, 1}, 1, START_MS);
    shard_restore_promise(shard, saved_lease_ms, START_MS);
    shard_set_config(shard, &config, START_MS, &todo);
}

static void a_promise_outlasts_a_restart_with_a_shorter_lease(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    (void)state;
    start_replica(&shard, 2000, SHARD_LEASE_MS);
    assert_true(shard_accept_append(&shard, 1, 1, START_MS, &todo));
    assert_true(todo.save);
    start_replica(&shard, SHARD_LEASE_MS, shard.promised_lease_ms);
    todo = (struct shard_actions){0};
    assert_true(shard_accept_append(&shard, 1, 1, START_MS, &todo));
    assert_false(todo.save);
    assert_false(shard_promise(&shard, 2, START_MS + 2000, &todo));
    assert_true(shard_accept_append(&shard, 1, 1, START_MS + 2000, &todo));
    assert_true(todo.save);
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
    assert_int_equal(link.lapsed_ms, 0);
    /* It could not write the record, and receives the same bytes again. */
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

static void a_busy_replica_extends_its_promise_by_the_slowest_clock(void **state)
{
    struct shard shard;
    struct shard_actions todo = {0};
    (void)state;
    start_replica(&shard, SHARD_LEASE_MS, SHARD_LEASE_MS);
    assert_int_equal(shard_extend_promise(&shard, START_MS), 0);
    assert_true(shard_accept_append(&shard, 1, 50000, START_MS, &todo));
    assert_in_range(shard_extend_promise(&shard, START_MS + 900), 50790, 50800);
    /* this heartbeat has waited in the socket */
    assert_true(shard_accept_append(&shard, 1, 50060, START_MS + 900, &todo));
    assert_in_range(shard_extend_promise(&shard, START_MS + 900), 50790, 50800);
    assert_false(shard_promise(&shard, 2, START_MS + 900 + SHARD_LEASE_MS, &todo));
    assert_true(shard_promise(&shard, 2, START_MS + 2000, &todo));
    assert_int_equal(shard_extend_promise(&shard, START_MS + 2000), 0);
}

static void a_replica_that_is_always_busy_stops_promising_to_a_dead_primary(void **state)
{
    enum { READ_MS = 200 };
    struct shard shard;
    struct shard_actions todo = {0};
    int64_t now_ms = START_MS;
    (void)state;
    start_replica(&shard, SHARD_LEASE_MS, SHARD_LEASE_MS);
    for (; now_ms < START_MS + 10 * READ_MS; now_ms += READ_MS) {
        shard_tick(&shard, now_ms, &todo);
        assert_true(shard_accept_append(&shard, 1, 50000, now_ms, &todo));
        assert_int_not_equal(shard_extend_promise(&shard, now_ms + READ_MS), 0);
    }
    for (int64_t last_ms = now_ms - READ_MS; now_ms < last_ms + 4 * READ_MS; now_ms += READ_MS) {
        shard_tick(&shard, now_ms, &todo);
        assert_false(shard_promise(&shard, 2, now_ms, &todo));
        assert_int_equal(shard_extend_promise(&shard, now_ms + READ_MS) != 0, now_ms - last_ms < SHARD_TIMEOUT_MS);
    }
    assert_true(shard_promise(&shard, 2, now_ms, &todo));
}

static void a_primary_does_not_count_its_own_stall_against_members(void **state)
{
    struct link link;
    struct shard_actions todo = {0};
    (void)state;
    link_init(&link);
    link_run(&link, 0, 600);
    link.now_ms += 1000;
    assert_int_equal(shard_mark_busy(&link.shard, link.now_ms), link.now_ms);
    assert_false(shard_can_read(&link.shard, link.now_ms));
    assert_false(shard_promise(&link.shard, 2, link.now_ms, &todo));
    link_tick(&link);
    assert_true(link_is_in_sync(&link));
    for (int i = 0; i < SHARD_TIMEOUT_MS / SHARD_TICK_MS; i++, link.now_ms += 1000)
        link_tick(&link);
    assert_false(link_is_in_sync(&link));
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
        cmocka_unit_test(a_far_member_leaves_the_set_and_delays_no_write),
        cmocka_unit_test(a_far_member_is_admitted_only_if_all_times_allow_it),
        cmocka_unit_test(a_round_trip_near_the_limit_does_not_flap),
        cmocka_unit_test(a_member_that_relapses_is_held_out_for_longer),
        cmocka_unit_test(a_primary_that_cannot_remove_a_far_member_asks_for_no_lease),
        cmocka_unit_test(a_member_that_was_paused_is_admitted_at_once),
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
