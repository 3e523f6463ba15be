/* One monitor, told by hand what nodes, sentinels and the register say; and the advice that follows from it. Whole
 * shards with sentinels are in tests/sim. */
#include "sentinel/core/event_log.h"
#include "sentinel/core/health_check.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { A, B, C, NODES };
enum { REGISTERS = 31, SHARD = 77, EPOCH = 5, VERSION = 50, START_MS = 10000, OTHER_SENTINEL = 9 };

static const struct monitor_settings settings = {"cache", {"a:1"}, 1, 2, 500, false};
static const struct sentinel_list sentinels = {3, {"s:1", "t:1", "u:1"}};

static struct {
    struct monitor monitor;
    struct monitor_actions todo;
    struct membership roster;
    struct member_status nodes[NODES];
    struct sentinel_peers all;
    int64_t now_ms;
} w;

static void step(void) { monitor_step(&w.monitor, REGISTERS, &sentinels, w.now_ms, &w.todo); }

static void hear(int node, uint64_t epoch)
{
    w.nodes[node].granted = epoch;
    monitor_on_status(&w.monitor, w.roster.addresses[node], epoch, &w.nodes[node], w.now_ms);
    step();
}

/* Time passes, and nobody answers. It stops early for a swap. */
static void pass(int64_t ms)
{
    for (int64_t end_ms = w.now_ms + ms; w.now_ms < end_ms && !w.todo.swap; step())
        w.now_ms = w.todo.wake_ms < end_ms ? w.todo.wake_ms : end_ms;
}

/* A serves, and all are in sync, each node and each sentinel on a machine of its own. */
static int set_up(void **state)
{
    (void)state;
    memset(&w, 0, sizeof w);
    w.now_ms = START_MS;
    w.roster = (struct membership){.shard = SHARD,
                                   .config = {.version = VERSION, .epoch = EPOCH, .primary = A + 1, .count = NODES},
                                   .addresses = {"a:1", "b:1", "c:1"},
                                   .group = {REGISTERS, 1, "cache", sentinels}};
    w.all = (struct sentinel_peers){.count = NODES, .are_acceptors = true};
    for (int i = 0; i < NODES; i++) {
        w.roster.config.members[i] = (struct shard_member){(uint64_t)i + 1, 1, true};
        strcpy(w.all.entries[i].address, sentinels.addresses[i]);
        w.all.entries[i].reply.host = (uint64_t)i + 1;
        vote_reply_add_name(&w.all.entries[i].reply, "cache");
    }
    monitor_init(&w.monitor, &settings, NULL, NULL, w.now_ms);
    step();
    monitor_on_register_value(&w.monitor, &w.roster, w.now_ms);
    for (int i = 0; i < NODES; i++) {
        w.nodes[i] = (struct member_status){.node = (uint64_t)i + 1,
                                            .incarnation = 1,
                                            .is_serving = i == A,
                                            .promised = EPOCH,
                                            .tail = {EPOCH, 100},
                                            .membership = w.roster,
                                            .priority = SHARD_PRIORITY_DEFAULT,
                                            .min_in_sync = 1,
                                            .host = (uint64_t)i + 1};
        hear(i, 0);
    }
    return 0;
}

/* The primary falls silent, until the members are asked to promise. */
static void fail_primary(void)
{
    w.nodes[A].is_serving = false;
    pass(settings.down_after_ms);
    monitor_on_vote(&w.monitor, OTHER_SENTINEL, EPOCH, w.now_ms);
    step();
    assert_true(w.todo.get);
    monitor_on_register_value(&w.monitor, &w.roster, w.now_ms);
    step();
    assert_int_equal(w.monitor.phase, MONITOR_PREPARE);
}

static void assert_names(int node, enum epoch_cause cause)
{
    assert_non_null(w.todo.swap);
    assert_int_equal(w.todo.expected, VERSION);
    assert_int_equal(w.todo.swap->config.primary, node + 1);
    assert_int_equal(w.todo.swap->config.cause, cause);
}

/* --- shards of a cluster ------------------------------------------------------------------------------------------ */

static void a_shard_of_the_map_is_left_alone_until_it_has_a_roster_of_no_other_monitor(void **state)
{
    static const struct monitor_settings of_map = {"shard-1", {"a:1"}, 1, 0, 500, true};
    const struct membership watched = w.roster;
    (void)state;
    monitor_init(&w.monitor, &of_map, NULL, NULL, w.now_ms);
    step();
    monitor_on_register_value(&w.monitor, &(struct membership){0}, w.now_ms);
    for (int is_watched = 0; is_watched <= 1; is_watched++) {
        w.nodes[A].membership = is_watched ? watched : (struct membership){0};
        hear(A, 0);
        pass(5000);
        assert_true(monitor_is_inactive(&w.monitor));
        assert_string_equal(w.monitor.blocked_reason, "");
        assert_string_equal(monitor_client_address(&w.monitor), "a:1");
    }
    w.nodes[A].membership.group = (struct sentinel_group){0};
    hear(A, 0);
    struct status_request question;
    monitor_build_request(&w.monitor, A, &question);
    assert_false(monitor_is_inactive(&w.monitor));
    assert_true(question.invitation.since);
    assert_string_equal(w.monitor.blocked_reason, "");
}

/* --- failing over ------------------------------------------------------------------------------------------------- */

static void a_primary_is_missed_after_down_after_and_no_sooner(void **state)
{
    (void)state;
    pass(settings.down_after_ms - 1);
    assert_string_equal(monitor_primary(&w.monitor), "a:1");
    pass(1);
    assert_true(w.todo.request_votes && monitor_considers_down(&w.monitor, EPOCH));
    assert_string_equal(monitor_primary(&w.monitor), "");
    hear(A, 0);
    assert_false(monitor_considers_down(&w.monitor, EPOCH));
}

static void a_sentinel_that_stood_still_does_not_blame_the_primary(void **state)
{
    (void)state;
    w.now_ms += 60000;
    step();
    assert_false(monitor_considers_down(&w.monitor, EPOCH));
}

static void a_primary_that_serves_another_epoch_is_missed(void **state)
{
    (void)state;
    w.nodes[A].membership.config.epoch--;
    pass(settings.down_after_ms - 1);
    hear(A, 0);
    pass(1);
    assert_true(monitor_considers_down(&w.monitor, EPOCH));
}

static void members_that_have_swapped_addresses_are_corrected_in_one_swap(void **state)
{
    (void)state;
    w.nodes[A].is_serving = false;
    monitor_on_status(&w.monitor, "a:1", 0, &w.nodes[B], w.now_ms);
    monitor_on_status(&w.monitor, "b:1", 0, &w.nodes[A], w.now_ms);
    pass(settings.down_after_ms);
    assert_non_null(w.todo.swap);
    assert_int_equal(w.todo.swap->config.epoch, EPOCH);
    assert_string_equal(w.todo.swap->addresses[A], "b:1");
    assert_string_equal(w.todo.swap->addresses[B], "a:1");
    assert_string_equal(w.todo.swap->addresses[C], "c:1");
}

static void a_reported_address_counts_only_if_the_member_replies_there(void **state)
{
    struct status_request question;
    (void)state;
    w.nodes[A].is_serving = false;
    monitor_on_node_error(&w.monitor, "a:1", "connection refused");
    pass(settings.down_after_ms);
    monitor_on_address(&w.monitor, A + 1, "wrong:1", w.now_ms);
    monitor_on_address(&w.monitor, A + 1, "right:1", w.now_ms);
    monitor_build_request(&w.monitor, NODES, &question);
    assert_true(strcmp(question.target_address, "wrong:1") == 0 && !question.membership.shard);
    for (int i = 0; i < 10 && !w.todo.swap; i++) {
        monitor_on_status(&w.monitor, "wrong:1", 0, &(struct member_status){.node = A + 1}, w.now_ms);
        monitor_on_status(&w.monitor, "right:1", 0, &w.nodes[A], w.now_ms);
        if (w.monitor.call_pending)
            monitor_on_register_value(&w.monitor, &w.roster, w.now_ms);
        pass(200);
    }
    assert_non_null(w.todo.swap);
    assert_string_equal(w.todo.swap->addresses[A], "right:1");
}

/* Containers that come back may have each other's addresses. */
static void another_primary_at_the_same_address_is_not_named_to_clients(void **state)
{
    (void)state;
    w.nodes[A].node = 99;
    w.nodes[A].membership.shard = SHARD + 1;
    hear(A, 0);
    assert_string_equal(monitor_primary(&w.monitor), "");
    w.nodes[A].node = B + 1; /* of this shard, and deposed */
    w.nodes[A].membership.shard = SHARD;
    w.nodes[A].membership.config.epoch--;
    hear(A, 0);
    assert_string_equal(monitor_primary(&w.monitor), "");
}

static void only_fresh_votes_about_this_epoch_make_a_quorum(void **state)
{
    (void)state;
    monitor_on_vote(&w.monitor, OTHER_SENTINEL, EPOCH, w.now_ms);
    pass(settings.down_after_ms);
    monitor_on_vote(&w.monitor, OTHER_SENTINEL, EPOCH - 1, w.now_ms);
    pass(1500);
    assert_int_equal(w.monitor.phase, MONITOR_SDOWN);
    assert_non_null(strstr(w.monitor.blocked_reason, "1 of 3 sentinels"));
}

static void nobody_is_asked_to_promise_without_the_register(void **state)
{
    struct status_request question;
    (void)state;
    pass(settings.down_after_ms);
    monitor_on_vote(&w.monitor, OTHER_SENTINEL, EPOCH, w.now_ms);
    step();
    monitor_on_register_error(&w.monitor, "start t:1", w.now_ms);
    pass(1000);
    monitor_build_request(&w.monitor, B, &question);
    assert_int_equal(question.epoch, 0);
    assert_string_equal(w.monitor.blocked_reason, "start t:1");
}

static void the_longest_log_is_named_and_the_set_stays(void **state)
{
    (void)state;
    fail_primary();
    w.nodes[C].tail.index++;
    hear(B, EPOCH + 1);
    assert_null(w.todo.swap);
    hear(C, EPOCH + 1);
    assert_names(C, CAUSE_FAILOVER);
    assert_true(w.todo.swap->config.members[A].in_sync);
}

static void one_promise_is_enough_after_a_moment(void **state)
{
    (void)state;
    fail_primary();
    hear(B, EPOCH + 1);
    pass(150);
    assert_names(B, CAUSE_FAILOVER);
}

static void a_slow_register_is_not_blamed_on_the_members(void **state)
{
    (void)state;
    fail_primary();
    w.nodes[B].promised = EPOCH + 1;
    hear(B, EPOCH + 1);
    pass(150);
    assert_names(B, CAUSE_FAILOVER);
    for (int i = 0; i < 12; i++) {
        w.now_ms += 100;
        monitor_on_vote(&w.monitor, OTHER_SENTINEL, EPOCH, w.now_ms);
        hear(B, 0);
    }
    assert_non_null(strstr(w.monitor.blocked_reason, "waits for the sentinels' register"));
}

static void the_old_primary_is_the_last_choice(void **state)
{
    (void)state;
    fail_primary();
    w.nodes[A].tail.index++;
    hear(A, EPOCH + 1);
    pass(400); /* the others are still bound by its lease */
    hear(B, EPOCH + 1);
    pass(1);
    assert_names(B, CAUSE_FAILOVER);
}

static void an_epoch_that_another_sentinel_gathers_is_joined(void **state)
{
    struct status_request question;
    (void)state;
    w.nodes[B].promised = EPOCH + 3;
    hear(B, 0);
    fail_primary();
    monitor_build_request(&w.monitor, C, &question);
    assert_int_equal(question.epoch, EPOCH + 3);
    hear(C, EPOCH + 1);
    pass(150);
    assert_null(w.todo.swap);
}

static void restarted_machines_are_named_only_when_the_whole_set_is_back(void **state)
{
    (void)state;
    fail_primary();
    for (int i = 0; i < NODES; i++)
        w.nodes[i].incarnation++;
    w.nodes[B].tail.index++;
    hear(B, EPOCH + 1);
    hear(C, EPOCH + 1);
    pass(1000);
    assert_null(w.todo.swap);
    hear(A, EPOCH + 1);
    assert_names(B, CAUSE_UNCLEAN_FAILOVER);
    assert_false(w.todo.swap->config.members[C].in_sync);
    assert_int_equal(w.todo.swap->config.members[B].incarnation, 2);
}

static void an_empty_log_is_never_named(void **state)
{
    (void)state;
    fail_primary();
    for (int i = 0; i < NODES; i++) {
        w.nodes[i].incarnation++;
        w.nodes[i].tail = (struct log_position){0};
        hear(i, EPOCH + 1);
    }
    pass(1000);
    assert_null(w.todo.swap);
}

static void a_roster_of_other_sentinels_is_not_believed(void **state)
{
    (void)state;
    w.nodes[B].membership.config.version++;
    w.nodes[B].membership.group.registers_id++;
    hear(B, 0);
    assert_int_equal(w.monitor.membership.config.version, VERSION);
    w.nodes[B].membership.group.registers_id--;
    hear(B, 0);
    assert_int_equal(w.monitor.membership.config.version, VERSION + 1);
}

static void a_register_that_has_lost_the_roster_is_not_written(void **state)
{
    (void)state;
    pass(settings.down_after_ms);
    monitor_on_vote(&w.monitor, OTHER_SENTINEL, EPOCH, w.now_ms);
    step();
    monitor_on_register_value(&w.monitor, &(struct membership){0}, w.now_ms);
    hear(B, EPOCH + 1);
    pass(1000);
    assert_null(w.todo.swap);
    assert_non_null(strstr(w.monitor.blocked_reason, "kv sentinel release"));
}

/* --- words -------------------------------------------------------------------------------------------------------- */

/* Is there a row of this level with these words? */
static bool advises(const char *level, const char *words)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    bool found = false;
    health_check_shard(&w.monitor, &w.all, health_check_sentinels(&w.all, &fields), w.now_ms, &fields);
    assert_int_equal(fields_finish_rows(&fields, &reply), 0);
    for (const struct kv_field *row = reply.fields; row < reply.fields + reply.count; row += 3)
        found |= bytes_equal(row[1].text, bytes_of(level)) &&
                 memmem(row[2].text.data, row[2].text.len, words, strlen(words));
    buf_close(&rows);
    buf_close(&text);
    return found;
}

static void three_machines_survive_a_failure(void **state)
{
    (void)state;
    assert_true(advises("ok", "would be survived"));
    assert_false(advises("danger", "") || advises("warning", ""));
}

static void two_of_three_sentinels_on_one_machine_are_a_danger(void **state)
{
    (void)state;
    w.all.entries[2].reply.host = w.all.entries[1].reply.host;
    assert_true(advises("danger", "t:1, u:1 run on one machine"));
    assert_false(advises("ok", ""));
}

static void a_missing_sentinel_leaves_none_to_spare(void **state)
{
    (void)state;
    w.all.entries[1].reply.names[0] = '\0';
    assert_true(advises("danger", "none to spare") && advises("warning", "t:1 does not watch"));
    strcpy(w.all.entries[1].last_error, "connection refused");
    assert_true(advises("danger", "2 of 3 sentinels") && advises("warning", "t:1 does not reply"));
}

static void replicas_that_cannot_take_over_are_named(void **state)
{
    (void)state;
    w.nodes[B].membership.config.version++;
    w.nodes[B].membership.config.members[B].in_sync = false;
    w.nodes[B].tail.index = 40;
    hear(B, 0);
    assert_true(advises("warning", "b:1 is not in sync, 60 records behind") && advises("warning", "only one replica"));
    w.nodes[C].min_in_sync = 2;
    w.nodes[C].host = w.nodes[A].host;
    hear(C, 0);
    assert_true(advises("danger", "min-in-sync is 2") && advises("danger", "on the primary's machine"));
    w.nodes[C].priority = 0;
    hear(C, 0);
    assert_true(advises("danger", "no replica could take over"));
    w.monitor.nodes[C].clock_ahead_ms = -3600000;
    assert_true(advises("warning", "c:1 is 3600 s behind"));
}

static void the_chronicle_keeps_the_last_events_in_order(void **state)
{
    struct event_log *chronicle = calloc(1, sizeof *chronicle);
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    (void)state;
    for (int i = 0; i < EVENT_LOG_ENTRIES + 10; i++) /* while the clock is set back */
        event_log_add(chronicle, 5000000 - i * 1000, i % 2 ? "cache" : "other", "up", "text");
    event_log_add_rows(chronicle, bytes_of("cache"), 0, &fields);
    assert_int_equal(fields_finish_rows(&fields, &reply), 0);
    assert_int_equal(reply.count, 5 * EVENT_LOG_ENTRIES / 2);
    assert_int_equal(reply.fields[0].number, 5011);
    rows.len = 0;
    event_log_add_rows(chronicle, bytes_of(""), 5000 + EVENT_LOG_ENTRIES + 7, &fields);
    assert_int_equal(rows.len, 2 * 5 * sizeof(struct kv_field));
    buf_close(&rows);
    buf_close(&text);
    free(chronicle);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup(name, set_up)
    const struct CMUnitTest tests[] = {
        TEST(a_shard_of_the_map_is_left_alone_until_it_has_a_roster_of_no_other_monitor),
        TEST(a_primary_is_missed_after_down_after_and_no_sooner),
        TEST(a_sentinel_that_stood_still_does_not_blame_the_primary),
        TEST(a_primary_that_serves_another_epoch_is_missed),
        TEST(members_that_have_swapped_addresses_are_corrected_in_one_swap),
        TEST(a_reported_address_counts_only_if_the_member_replies_there),
        TEST(another_primary_at_the_same_address_is_not_named_to_clients),
        TEST(only_fresh_votes_about_this_epoch_make_a_quorum),
        TEST(nobody_is_asked_to_promise_without_the_register),
        TEST(the_longest_log_is_named_and_the_set_stays),
        TEST(one_promise_is_enough_after_a_moment),
        TEST(a_slow_register_is_not_blamed_on_the_members),
        TEST(the_old_primary_is_the_last_choice),
        TEST(an_epoch_that_another_sentinel_gathers_is_joined),
        TEST(restarted_machines_are_named_only_when_the_whole_set_is_back),
        TEST(an_empty_log_is_never_named),
        TEST(a_roster_of_other_sentinels_is_not_believed),
        TEST(a_register_that_has_lost_the_roster_is_not_written),
        TEST(three_machines_survive_a_failure),
        TEST(two_of_three_sentinels_on_one_machine_are_a_danger),
        TEST(a_missing_sentinel_leaves_none_to_spare),
        TEST(replicas_that_cannot_take_over_are_named),
        TEST(the_chronicle_keeps_the_last_events_in_order),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
