/* Tests one shard member with a scripted host. tests/sim/shard checks that whole shards lose no write; these tests
 * check the choices that a simulation accepts either way, and the failures that it does not produce.
 */
#include "kvcore/base/error.h"
#include "replica/member/member.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>

#include <cmocka.h>

enum { A = 1, B, C }; /* A is the member under test */
enum { EPOCH = 5, INDEX = 100, PENDING = 1 /* no admin command has ended */ };

static const char *const addresses[] = {"", "a:1", "b:1", "c:1"};

static struct {
    struct member member;
    int64_t now_ms;
    /* The script: */
    struct member_replica replicas[C + 1]; /* connected if the address is set */
    struct member_status statuses[C + 1];  /* the node replies to status requests if the id is set */
    uint64_t lag;                          /* of C, in records */
    int64_t round_trip_ms;
    uint64_t last_write;
    enum disk_health disk;
    int save_error, log_error;
    bool log_fails, is_register_down, has_primary;
    /* Calls in flight: */
    member_on_status *queries[C + 1];
    bool register_calls[2]; /* a read and a swap */
    /* The effects: */
    struct membership stored; /* in the register */
    bool is_paused;
    int result;
    char text[ERROR_TEXT_BYTES];
} f;

/* --- the host --- */

static void ignore(struct member_host *host) { (void)host; }
static void ignore_log(struct member_host *host, enum log_level level, const char *text)
{
    (void)host, (void)level, (void)text;
}
static bool is_loading(const struct member_host *host) { return (void)host, false; }
static bool has_primary(const struct member_host *host) { return (void)host, f.has_primary; }
static uint64_t last_write(const struct member_host *host) { return (void)host, f.last_write; }
static enum disk_health disk_health(const struct member_host *host) { return (void)host, f.disk; }
static void pause_clients(struct member_host *host, bool paused) { (void)host, f.is_paused = paused; }

static int become_primary(struct member_host *host, bool may_lose_writes, uint64_t *ret_index)
{
    (void)host, (void)may_lose_writes;
    *ret_index = f.member.shard.tail.index + 1;
    return f.log_error;
}

static bool query(struct member_host *host, const char *address, const struct status_request *request,
                  uint32_t timeout_ms, member_on_status *on_status)
{
    (void)host, (void)request, (void)timeout_ms;
    int node = A + address[0] - 'a';
    if (!on_status || f.queries[node])
        return false;
    f.queries[node] = on_status;
    return true;
}

static bool call_register(struct member_host *host, uint32_t sentinel, uint64_t expected,
                          const struct membership *value)
{
    (void)host, (void)sentinel;
    if (f.is_register_down)
        return false;
    if (value && expected == f.stored.config.version)
        f.stored = *value;
    f.register_calls[value != NULL] = true;
    return true;
}

static void admin_done(struct member_host *host, int error, const char *text)
{
    (void)host;
    f.result = error;
    snprintf(f.text, sizeof f.text, "%s", text ? text : "");
}

static bool find_replica(const struct member_host *host, uint64_t node, struct member_replica *ret_replica)
{
    (void)host;
    *ret_replica = f.replicas[node];
    return ret_replica->address;
}

static struct member_host host = {.save_committed = ignore,
                                  .sync = ignore,
                                  .become_primary = become_primary,
                                  .step_down = ignore,
                                  .membership_changed = ignore,
                                  .heartbeat = ignore,
                                  .pause_clients = pause_clients,
                                  .query = query,
                                  .call_register = call_register,
                                  .admin_done = admin_done,
                                  .log = ignore_log,
                                  .is_loading = is_loading,
                                  .has_primary = has_primary,
                                  .last_write = last_write,
                                  .disk_health = disk_health,
                                  .find_replica = find_replica};

/* --- the script --- */

static void acknowledge(uint64_t node)
{
    struct member_replica *replica = &f.replicas[node];
    replica->ack.epoch = f.member.shard.epoch;
    replica->ack.matched = f.member.shard.tail.index - (node == C ? f.lag : 0);
    replica->ack_ms = f.now_ms;
    replica->ack.heartbeat_ms = f.now_ms - f.round_trip_ms;
    member_handle_ack(&f.member, &(struct sync_request){.node = node, .incarnation = 1}, &replica->ack, f.now_ms);
}

/* Completes the calls in flight, and runs one tick. */
static void tick(void)
{
    struct shard_file file;
    f.now_ms += SHARD_TICK_MS;
    if (member_begin_save(&f.member, &file))
        member_end_save(&f.member, &file, f.save_error, f.now_ms);
    for (uint64_t node = A; node <= C; node++) {
        member_on_status *on_status = f.queries[node];
        f.queries[node] = NULL;
        if (on_status)
            on_status(&f.member, f.statuses[node].node ? &f.statuses[node] : NULL, f.now_ms);
        if (f.replicas[node].address)
            acknowledge(node);
    }
    for (int is_swap = 0; is_swap <= 1; is_swap++) {
        const struct membership value = f.stored;
        if (!f.register_calls[is_swap])
            continue;
        f.register_calls[is_swap] = false;
        member_handle_register_reply(&f.member, &(struct register_reply){.is_swap = is_swap, .membership = &value},
                                     f.now_ms);
    }
    member_tick(&f.member, f.log_fails, f.now_ms);
}

static void advance(int64_t ms)
{
    for (int64_t end_ms = f.now_ms + ms; f.now_ms < end_ms;)
        tick();
}

#define ADVANCE_UNTIL(condition)                                                                                       \
    for (int ticks = 0; !(condition); tick())                                                                          \
    assert_true(ticks++ < 1000)

/* All three members are in sync. If A is not the primary, the primary is unreachable. */
static void start(uint64_t primary, bool is_monitored)
{
    const struct member_options options = {.port = 1, .min_in_sync = 2, .times = {SHARD_LEASE_MS, SHARD_TIMEOUT_MS}};
    const struct member_log log = {{EPOCH - (primary == A), INDEX}, INDEX, true};
    memset(&f, 0, sizeof f);
    f.now_ms = 100000;
    f.result = PENDING;
    f.stored = (struct membership){
        .shard = 7,
        .config = {50, EPOCH, primary, 3, {{A, 1, true}, {B, 1, true}, {C, 1, true}}, CAUSE_RESTART, 0},
        .addresses = {"a:1", "b:1", "c:1"}};
    if (is_monitored)
        f.stored.group = (struct sentinel_group){31, 1, "cache", {1, {"s:1"}}};
    for (uint64_t node = B; node <= C; node++) {
        if (primary == A)
            f.replicas[node] =
                (struct member_replica){.address = addresses[node], .blocked_reason = "", .priority = 100};
        if (node != primary)
            f.statuses[node] = (struct member_status){
                .node = node, .incarnation = 1, .granted = true, .tail = log.tail, .membership = f.stored};
    }
    member_init(&f.member, &host, &options, 1, 0, f.now_ms);
    f.member.file = (struct shard_file){.node = A, .incarnation = 1, .promised = EPOCH};
    member_join(&f.member, &f.stored, &log, f.now_ms);
    advance(700);
    assert_int_equal(member_is_serving(&f.member, f.now_ms), primary == A);
}

static void assert_result(int error, const char *words)
{
    ADVANCE_UNTIL(f.result != PENDING);
    if (f.result != error || !strstr(f.text, words))
        fail_msg("expected %d \"%s\", but got %d \"%s\"", error, words, f.result, f.text);
    assert_false(f.is_paused);
    f.result = PENDING;
}

static bool switch_over(uint64_t node) { return member_switch_over(&f.member, node, f.now_ms); }

static void write_record(void)
{
    f.last_write = f.member.shard.tail.index + 1;
    member_advance_log(&f.member, f.last_write, f.last_write, f.now_ms);
}

/* --- switchover --- */

static void a_switchover_never_goes_to_a_worse_disk(void **state)
{
    (void)state;
    for (enum disk_health own = DISK_HEALTHY; own <= DISK_HUNG; own++)
        for (enum disk_health other = DISK_HEALTHY; other <= DISK_HUNG; other++)
            for (int is_named = 0; is_named <= 1; is_named++) {
                start(A, true);
                f.disk = own;
                f.replicas[B].ack.disk_health = f.replicas[C].ack.disk_health = other;
                assert_int_equal(switch_over(is_named ? B : 0), other <= own);
                assert_int_equal(f.is_paused, other <= own);
            }
}

static void the_target_has_the_best_disk_then_priority_then_log(void **state)
{
    (void)state;
    static const struct member_replica ranking[] = {
        {.priority = 1, .ack.matched = 2}, {.priority = 1, .ack.matched = 1},
        {.priority = 2, .ack.matched = 3}, {.priority = 1, .ack = {.matched = 4, .disk_health = DISK_FULL}},
        {.priority = 0, .ack.matched = 5},
    };
    for (size_t i = 0; i + 1 < sizeof ranking / sizeof ranking[0]; i++)
        for (uint64_t better = B; better <= C; better++) {
            start(A, false);
            f.disk = DISK_FULL;
            for (uint64_t node = B; node <= C; node++) {
                f.replicas[node].priority = ranking[i + (node != better)].priority;
                f.replicas[node].ack = ranking[i + (node != better)].ack;
            }
            assert_true(switch_over(0));
            assert_int_equal(f.member.switchover.target, better);
        }
}

static void only_a_connected_replica_that_is_in_sync_takes_over(void **state)
{
    (void)state;
    start(A, false);
    f.replicas[B].blocked_reason = "unreachable";
    f.replicas[C].address = NULL;
    assert_false(switch_over(0));
    ADVANCE_UNTIL(!f.member.shard.config.members[C - 1].in_sync);
    f.replicas[C].address = addresses[C];
    assert_false(switch_over(C));
    f.replicas[B].blocked_reason = "";
    f.replicas[B].priority = 0;
    assert_false(switch_over(0));
    assert_true(switch_over(B)); /* the operator's choice overrides the priority */
    assert_false(switch_over(B));
    assert_result(0, "b:1");
    assert_false(switch_over(B));
}

static void a_primary_steps_down_only_after_all_writes_are_committed(void **state)
{
    (void)state;
    start(A, false);
    f.lag = 1;
    write_record();
    assert_true(switch_over(B));
    advance(SHARD_TIMEOUT_MS / 2);
    assert_true(member_is_primary(&f.member));
    f.lag = 0;
    assert_result(0, "b:1");
}

static void a_primary_does_not_step_down_for_a_target_that_may_be_paused(void **state)
{
    (void)state;
    start(A, false);
    f.now_ms++;
    assert_true(switch_over(B));
    for (int i = 0; i < 3; i++)
        acknowledge(C);
    acknowledge(B);
    assert_true(member_is_primary(&f.member)); /* the last replies get one step to be sent */
    acknowledge(C);
    assert_false(member_is_primary(&f.member));
}

static void clients_resume_if_a_switchover_cannot_complete(void **state)
{
    (void)state;
    enum { UNCONFIRMED, DISCONNECTED, BLOCKED, HUNG, NO_REGISTER, FAULTS };
    static const char *const words[] = {"does not reply", "does not reply", "no route", "disk is hung",
                                        "its sentinels"};
    for (int fault = 0; fault < FAULTS; fault++) {
        start(A, fault == NO_REGISTER);
        f.is_register_down = true;
        assert_true(switch_over(B));
        f.replicas[B].is_unconfirmed = fault == UNCONFIRMED;
        f.replicas[B].address = fault == DISCONNECTED ? NULL : addresses[B];
        f.replicas[B].blocked_reason = fault == BLOCKED ? "no route" : "";
        f.disk = fault == HUNG ? DISK_HUNG : DISK_HEALTHY;
        assert_result(-EBUSY, words[fault]);
        assert_true(member_is_serving(&f.member, f.now_ms));
    }
}

static void a_switchover_is_uncertain_until_another_process_has_the_membership(void **state)
{
    (void)state;
    enum { NO_REPLY, OTHER_SHARD, NOT_SAVED, FAULTS };
    for (int fault = 0; fault < FAULTS; fault++) {
        start(A, false);
        f.statuses[B].node = fault == NO_REPLY ? 0 : B;
        f.statuses[B].membership.shard += fault == OTHER_SHARD;
        f.save_error = fault == NOT_SAVED ? -EIO : 0;
        assert_true(switch_over(B));
        assert_result(KV_UNCERTAIN, fault == NOT_SAVED ? "could not be saved" : "keep this node running");
        assert_false(member_is_primary(&f.member));
    }
}

static void a_primary_serves_again_if_its_switchover_loses_the_swap(void **state)
{
    (void)state;
    start(A, true);
    assert_true(switch_over(B));
    ADVANCE_UNTIL(!f.register_calls[0]);
    f.stored = f.member.file.membership;
    f.stored.config.version++;
    assert_result(-EBUSY, "changed meanwhile");
    ADVANCE_UNTIL(member_is_serving(&f.member, f.now_ms));
    assert_true(f.member.shard.epoch > EPOCH);
}

static void a_monitored_primary_leaves_a_bad_disk_only_for_a_better_one(void **state)
{
    (void)state;
    for (enum disk_health own = DISK_HEALTHY; own <= DISK_HUNG; own++)
        for (enum disk_health other = DISK_HEALTHY; other <= DISK_HUNG; other++)
            for (int is_monitored = 0; is_monitored <= 1; is_monitored++) {
                start(A, is_monitored);
                f.disk = own;
                f.replicas[B].ack.disk_health = f.replicas[C].ack.disk_health = other;
                tick();
                assert_int_equal(f.is_paused, is_monitored && other < own);
            }
}

static void a_hung_primary_stays_if_min_in_sync_needs_it(void **state)
{
    (void)state;
    start(A, true);
    member_set_min_in_sync(&f.member, 3);
    f.disk = DISK_HUNG;
    advance(5000);
    assert_int_equal(f.stored.config.primary, A);
    f.disk = DISK_FULL;
    assert_result(0, "b:1");
}

/* Advances while the sentinel reaches all members, and reports these penalties. */
static void report_links(int64_t ms, uint32_t own, uint32_t others)
{
    struct member_status status;
    for (int64_t end_ms = f.now_ms + ms; f.now_ms < end_ms; tick()) {
        const struct status_request request = {
            .membership = f.stored,
            .invitation = f.stored.group,
            .links = {.sentinel = 1,
                      .reached_ms = f.now_ms,
                      .down_after_ms = 500,
                      .count = 3,
                      .ratings = {{A, own, true}, {B, others, true}, {C, others, true}}}};
        member_handle_status_request(&f.member, &request, f.now_ms, &status);
    }
}

static void switch_back(void)
{
    assert_int_not_equal(f.stored.config.primary, A);
    f.stored.config.version++;
    f.stored.config.epoch++;
    f.stored.config.primary = A;
}

static void loss_on_all_links_changes_nothing(void **state)
{
    (void)state;
    start(A, true);
    uint64_t version = f.stored.config.version;
    report_links(5000, 2 * LINK_PENALTY_LOSSY, LINK_PENALTY_LOSSY);
    assert_int_equal(f.stored.config.version, version);
}

static void loss_that_ends_with_each_switchover_doubles_the_hold_time(void **state)
{
    (void)state;
    start(A, true);
    report_links(1000, LINK_PENALTY_LOSSY, 0);
    for (int64_t hold_ms = 60000; hold_ms <= 120000; hold_ms *= 2) {
        report_links(10000, 0, 0);
        switch_back();
        report_links(hold_ms - 12000, LINK_PENALTY_LOSSY, 0);
        assert_int_equal(f.stored.config.primary, A);
        report_links(2000, LINK_PENALTY_LOSSY, 0);
    }
    report_links(10000, LINK_PENALTY_LOSSY, 0); /* this time the loss continues */
    switch_back();
    report_links(1000, LINK_PENALTY_LOSSY, 0);
    assert_int_not_equal(f.stored.config.primary, A);
}

static void shared_or_later_loss_does_not_end_the_hold_time(void **state)
{
    (void)state;
    start(A, true);
    report_links(1000, LINK_PENALTY_LOSSY, 0);
    report_links(12000, LINK_PENALTY_LOSSY, LINK_PENALTY_LOSSY);
    report_links(1000, LINK_PENALTY_LOSSY, 0);
    switch_back();
    report_links(10000, LINK_PENALTY_LOSSY, 0);
    assert_int_equal(f.stored.config.primary, A);
}

static void slow_replicas_cause_no_second_failover(void **state)
{
    (void)state;
    for (int is_second = 0; is_second <= 1; is_second++) {
        start(A, true);
        f.member.shard.config.cause = is_second ? CAUSE_FAILOVER : CAUSE_RESTART;
        write_record();
        f.round_trip_ms = SHARD_TIMEOUT_MS;
        report_links(1500, 0, 0);
        assert_int_equal(shard_config_count_in_sync(&f.stored.config), is_second ? 1 : 2);
    }
}

static void an_unconfirmed_primary_keeps_a_candidate_until_a_failover_is_overdue(void **state)
{
    (void)state;
    start(A, true);
    report_links(100, 0, 0);
    f.replicas[B].address = f.replicas[C].address = NULL;
    member_advance_log(&f.member, f.member.shard.tail.index, f.member.shard.tail.index, f.now_ms);
    advance(3400);
    assert_int_equal(shard_config_count_in_sync(&f.stored.config), 2);
    advance(600);
    assert_int_equal(shard_config_count_in_sync(&f.stored.config), 1);
}

static void rejected_writes_cause_a_switchover_after_a_second_and_once_a_minute(void **state)
{
    (void)state;
    start(A, true);
    f.log_fails = f.replicas[B].is_unconfirmed = true;
    advance(DISK_ERROR_MS);
    assert_false(f.is_paused);
    tick();
    assert_true(f.is_paused);
    int64_t first_ms = f.now_ms;
    assert_result(-EBUSY, "does not reply");
    advance(first_ms + 59900 - f.now_ms);
    assert_int_equal(f.result, PENDING);
    ADVANCE_UNTIL(f.is_paused);
}

/* --- promotion --- */

/* Runs `kv promote` at A, until C has been asked for its promise. */
static void request_promises(bool is_monitored)
{
    start(B, is_monitored);
    member_promote(&f.member, false, false, f.now_ms);
    ADVANCE_UNTIL(f.member.poll.kind == POLL_PROMISES);
}

static void assert_not_promoted(const char *words)
{
    assert_result(-EBUSY, words);
    assert_int_not_equal(f.member.file.membership.config.primary, A);
}

static void a_promotion_needs_the_promise_of_every_member_that_replies(void **state)
{
    (void)state;
    request_promises(false);
    assert_result(0, "");
    assert_true(member_is_primary(&f.member));
    request_promises(false);
    f.statuses[C].granted = false;
    assert_not_promoted("c:1 still receives heartbeats");
    request_promises(false);
    f.statuses[C].granted = false;
    f.statuses[C].disk_health = DISK_FAILING;
    assert_not_promoted("c:1 cannot write to its disk");
}

static void a_promotion_fails_if_a_member_gets_writes_before_it_promises(void **state)
{
    (void)state;
    request_promises(false);
    f.statuses[C].tail.index++;
    assert_not_promoted("c:1 has more recent writes");
}

static void a_promotion_fails_if_the_primary_renews_its_lease(void **state)
{
    (void)state;
    const struct append heartbeat = {.epoch = EPOCH, .heartbeat_ms = 1};
    struct ack ack;
    request_promises(false);
    assert_false(member_accept_append(&f.member, &heartbeat, f.now_ms, &ack)); /* it has voted for itself */
    request_promises(true);
    for (int i = 0; i < 100; i++, tick())
        assert_true(member_accept_append(&f.member, &heartbeat, f.now_ms, &ack));
    assert_not_promoted("receives heartbeats from the primary");
}

static void a_promotion_yields_to_one_with_a_higher_epoch(void **state)
{
    (void)state;
    struct member_status status;
    request_promises(false);
    member_handle_status_request(&f.member, &(struct status_request){.epoch = 1 << 21, .membership = f.stored},
                                 f.now_ms, &status);
    assert_not_promoted("another member is being promoted");
}

static void with_sentinels_the_register_decides_a_promotion(void **state)
{
    (void)state;
    request_promises(true);
    assert_result(0, "");
    assert_int_equal(f.stored.config.primary, A);
    request_promises(true);
    f.is_register_down = true;
    assert_not_promoted("waits for its sentinels");
    request_promises(true);
    f.stored.config.version++;
    assert_not_promoted("changed meanwhile");
    request_promises(true);
    f.save_error = -EIO;
    f.statuses[C].disk_health = DISK_FULL; /* otherwise C is the better choice */
    assert_not_promoted("cannot promise");
}

static void a_promotion_that_is_not_on_disk_is_uncertain(void **state)
{
    (void)state;
    for (int is_log = 0; is_log <= 1; is_log++) {
        request_promises(false);
        ADVANCE_UNTIL(member_is_primary(&f.member));
        *(is_log ? &f.log_error : &f.save_error) = -EIO;
        assert_result(KV_UNCERTAIN, "cannot write to its disk");
        assert_int_equal(f.member.shard.first_index, 0);
        f.log_error = f.save_error = 0;
        ADVANCE_UNTIL(f.member.shard.first_index);
    }
}

static void a_node_that_turns_out_to_be_a_copy_is_not_promoted(void **state)
{
    (void)state;
    char text[ERROR_TEXT_BYTES];
    request_promises(false);
    f.statuses[C].membership.config.version++;
    f.statuses[C].membership.config.members[A - 1].incarnation++;
    assert_not_promoted("turned out to be a copy");
    assert_non_null(member_check_promotion(&f.member, false, f.now_ms, text));
}

static void a_node_without_the_shards_data_is_not_promoted(void **state)
{
    (void)state;
    char text[ERROR_TEXT_BYTES];
    start(B, false);
    assert_null(member_check_promotion(&f.member, false, f.now_ms, text));
    f.member.file.is_foreign = true;
    assert_non_null(member_check_promotion(&f.member, false, f.now_ms, text));
}

static void a_member_that_replies_at_two_addresses_counts_once(void **state)
{
    (void)state;
    start(B, false);
    member_set_min_in_sync(&f.member, 1);
    f.statuses[B] = f.statuses[C];
    member_promote(&f.member, false, false, f.now_ms);
    assert_not_promoted("1 of 3 members are missing");
}

/* --- epochs and leases --- */

static void a_primary_steps_down_for_records_of_a_later_epoch(void **state)
{
    (void)state;
    struct ack ack;
    start(A, false);
    assert_false(member_accept_append(&f.member, &(struct append){.epoch = EPOCH}, f.now_ms, &ack));
    assert_true(member_accept_append(&f.member, &(struct append){.epoch = EPOCH + 1}, f.now_ms, &ack));
    assert_false(member_is_primary(&f.member));
}

static void a_membership_that_is_being_saved_does_not_replace_a_newer_one(void **state)
{
    (void)state;
    struct shard_file file;
    start(A, false);
    assert_true(switch_over(B));
    ADVANCE_UNTIL(!member_is_primary(&f.member));
    assert_true(member_begin_save(&f.member, &file));
    f.stored.config.primary = C;
    f.stored.config.epoch += ELECTION_PROMOTION_EPOCHS;
    f.stored.config.version++;
    member_adopt(&f.member, &f.stored, f.now_ms);
    member_end_save(&f.member, &file, 0, f.now_ms);
    assert_true(f.member.unsaved);
    assert_true(member_begin_save(&f.member, &file));
    assert_int_equal(file.membership.config.primary, C);
}

static void a_busy_replica_extends_only_a_promise_that_is_on_disk(void **state)
{
    (void)state;
    struct member_heartbeats heartbeats;
    struct ack ack;
    start(B, false);
    f.has_primary = true;
    assert_true(
        member_accept_append(&f.member, &(struct append){.epoch = EPOCH + 1, .heartbeat_ms = 1}, f.now_ms, &ack));
    for (int is_saved = 0; is_saved <= 1; is_saved++, tick()) {
        assert_false(member_report_progress(&f.member, f.now_ms, &heartbeats));
        f.now_ms += 2 * SHARD_TICK_MS;
        assert_true(member_report_progress(&f.member, f.now_ms, &heartbeats));
        assert_int_equal(heartbeats.to_primary_ms > 0, is_saved);
    }
}

static void a_busy_primary_that_reaches_no_replica_does_not_block_a_failover(void **state)
{
    (void)state;
    struct member_heartbeats heartbeats;
    for (int is_isolated = 0; is_isolated <= 1; is_isolated++) {
        start(A, true);
        f.is_register_down = true;
        if (is_isolated)
            f.replicas[B].address = f.replicas[C].address = NULL;
        advance(SHARD_TIMEOUT_MS);
        assert_true(member_report_progress(&f.member, f.now_ms + 1000, &heartbeats));
        assert_int_equal(heartbeats.to_replicas_ms == 0, is_isolated);
    }
}

static void many_restarts_do_not_make_a_member_a_copy_of_itself(void **state)
{
    (void)state;
    for (uint64_t is_foreign = 0; is_foreign <= 1; is_foreign++) {
        uint64_t incarnations[UNLISTED_MAX + 1];
        start(B, false);
        for (int i = 0; i <= UNLISTED_MAX; i++, tick()) {
            member_reload_log(&f.member, &(struct member_log){.is_complete = false}, f.now_ms);
            incarnations[i] = f.member.file.incarnation;
        }
        f.stored.config.version++;
        f.stored.config.members[A - 1].incarnation = is_foreign ? incarnations[1] + 1 : incarnations[0];
        member_adopt(&f.member, &f.stored, f.now_ms);
        assert_int_equal(f.member.file.state, is_foreign ? DISK_SUPERSEDED : DISK_CURRENT);
    }
}

static void a_late_failure_of_the_register_is_ignored_after_leaving_the_sentinels(void **state)
{
    (void)state;
    start(A, true);
    member_promote(&f.member, false, true, f.now_ms);
    assert_result(0, "no sentinels monitor");
    member_handle_register_reply(&f.member, &(struct register_reply){.error = "no majority"}, f.now_ms);
    assert_string_equal(f.member.register_client.error, "");
    ADVANCE_UNTIL(member_is_serving(&f.member, f.now_ms));
}

/* --- committed records --- */

static void a_replica_discards_committed_records_only_by_force(void **state)
{
    (void)state;
    for (int is_forced_at_primary = 0; is_forced_at_primary <= 1; is_forced_at_primary++) {
        struct sync_reply reply = {
            .mode = SYNC_TRUNCATE, .common = {EPOCH, 90}, .forced_epoch = EPOCH, .has_forced_epoch = true};
        start(B, false);
        member_finish_append(&f.member, &(struct append){.epoch = EPOCH, .committed = 90});
        assert_null(member_accept_primary(&f.member, &reply, f.now_ms));
        reply.common = (struct log_position){EPOCH, 89};
        assert_non_null(member_accept_primary(&f.member, &reply, f.now_ms));
        reply.common = (struct log_position){EPOCH - 1, 90};
        assert_non_null(member_accept_primary(&f.member, &reply, f.now_ms));
        if (is_forced_at_primary)
            reply.forced_epoch++;
        else
            member_allow_truncation(&f.member);
        assert_null(member_accept_primary(&f.member, &reply, f.now_ms));
    }
}

static void a_replica_discards_unacknowledged_records_if_writes_are_synced(void **state)
{
    struct sync_reply reply = {.mode = SYNC_TRUNCATE, .common = {EPOCH, 80}, .has_forced_epoch = true};
    (void)state;
    start(B, false);
    member_finish_append(&f.member,
                         &(struct append){.epoch = EPOCH, .committed = 90, .synced_version = 1, .acknowledged = 80});
    assert_null(member_accept_primary(&f.member, &reply, f.now_ms));
    reply.common.index--;
    assert_non_null(member_accept_primary(&f.member, &reply, f.now_ms));
}

static void a_primary_that_lacks_committed_records_steps_down_unless_it_has_writes(void **state)
{
    (void)state;
    for (int has_writes = 0; has_writes <= 1; has_writes++) {
        struct sync_request replica = {.node = B, .address = "b:1", .committed = {EPOCH - 1, INDEX}};
        start(A, false);
        if (has_writes)
            write_record();
        tick();
        assert_null(member_check_replica(&f.member, &replica, f.now_ms));
        replica.committed.index++;
        assert_non_null(member_check_replica(&f.member, &replica, f.now_ms));
        assert_int_equal(member_is_primary(&f.member), has_writes);
    }
}

static void a_replica_gets_another_address_only_after_it_has_timed_out(void **state)
{
    (void)state;
    const struct sync_request clone = {.node = B, .address = "d:1"};
    start(A, false);
    assert_non_null(member_check_replica(&f.member, &clone, f.now_ms + SHARD_TIMEOUT_MS - 1));
    assert_null(member_check_replica(&f.member, &clone, f.now_ms + SHARD_TIMEOUT_MS));
}

static void a_record_is_synced_only_once_every_in_sync_member_has_synced_it(void **state)
{
    (void)state;
    start(A, false);
    f.replicas[B].ack.synced = 90;
    f.replicas[C].ack.synced = 80;
    assert_int_equal(member_synced_by_all(&f.member, 70), 70);
    assert_int_equal(member_synced_by_all(&f.member, INDEX), 80);
    f.replicas[C].address = NULL;
    assert_int_equal(member_synced_by_all(&f.member, INDEX), 0);
    ADVANCE_UNTIL(!f.member.shard.config.members[C - 1].in_sync);
    assert_int_equal(member_synced_by_all(&f.member, INDEX), 90);
}

/* --- quorums --- */

static bool requests_vote(uint64_t epoch, uint64_t candidate)
{
    const struct status_request request = {.epoch = epoch, .candidate = candidate, .membership = f.stored};
    struct member_status status;
    member_handle_status_request(&f.member, &request, f.now_ms, &status);
    advance(100);
    member_handle_status_request(&f.member, &request, f.now_ms, &status);
    return status.granted;
}

static void a_member_votes_for_one_candidate_in_a_range_of_epochs(void **state)
{
    (void)state;
    uint64_t epoch = EPOCH + ELECTION_PROMOTION_EPOCHS;
    start(B, false);
    assert_true(requests_vote(epoch, C));
    assert_false(requests_vote(epoch, B));
    assert_false(requests_vote(epoch + ELECTION_STEP_EPOCHS, B));
    assert_true(requests_vote(epoch + ELECTION_PROMOTION_EPOCHS, B));
}

static void a_shard_enrolls_only_after_its_quorum_has_saved_the_change(void **state)
{
    (void)state;
    const struct status_request request = {.invitation = {31, 1, "cache", {1, {"s:1"}}}};
    struct member_status status;
    start(A, false);
    for (int has_saved = 0; has_saved <= 1; has_saved++) {
        f.replicas[B].ack.saved_version = has_saved ? f.member.shard.config.version : 0;
        for (int i = 0; i < 3; i++) {
            member_handle_status_request(&f.member, &request, f.now_ms, &status);
            advance(100);
        }
        assert_int_equal(member_is_monitored(&f.member), has_saved);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_switchover_never_goes_to_a_worse_disk),
        cmocka_unit_test(the_target_has_the_best_disk_then_priority_then_log),
        cmocka_unit_test(only_a_connected_replica_that_is_in_sync_takes_over),
        cmocka_unit_test(a_primary_steps_down_only_after_all_writes_are_committed),
        cmocka_unit_test(a_primary_does_not_step_down_for_a_target_that_may_be_paused),
        cmocka_unit_test(clients_resume_if_a_switchover_cannot_complete),
        cmocka_unit_test(a_switchover_is_uncertain_until_another_process_has_the_membership),
        cmocka_unit_test(a_primary_serves_again_if_its_switchover_loses_the_swap),
        cmocka_unit_test(a_monitored_primary_leaves_a_bad_disk_only_for_a_better_one),
        cmocka_unit_test(a_member_votes_for_one_candidate_in_a_range_of_epochs),
        cmocka_unit_test(a_shard_enrolls_only_after_its_quorum_has_saved_the_change),
        cmocka_unit_test(a_hung_primary_stays_if_min_in_sync_needs_it),
        cmocka_unit_test(loss_on_all_links_changes_nothing),
        cmocka_unit_test(loss_that_ends_with_each_switchover_doubles_the_hold_time),
        cmocka_unit_test(shared_or_later_loss_does_not_end_the_hold_time),
        cmocka_unit_test(slow_replicas_cause_no_second_failover),
        cmocka_unit_test(an_unconfirmed_primary_keeps_a_candidate_until_a_failover_is_overdue),
        cmocka_unit_test(rejected_writes_cause_a_switchover_after_a_second_and_once_a_minute),
        cmocka_unit_test(a_promotion_needs_the_promise_of_every_member_that_replies),
        cmocka_unit_test(a_promotion_fails_if_a_member_gets_writes_before_it_promises),
        cmocka_unit_test(a_promotion_fails_if_the_primary_renews_its_lease),
        cmocka_unit_test(a_promotion_yields_to_one_with_a_higher_epoch),
        cmocka_unit_test(with_sentinels_the_register_decides_a_promotion),
        cmocka_unit_test(a_promotion_that_is_not_on_disk_is_uncertain),
        cmocka_unit_test(a_node_that_turns_out_to_be_a_copy_is_not_promoted),
        cmocka_unit_test(a_node_without_the_shards_data_is_not_promoted),
        cmocka_unit_test(a_member_that_replies_at_two_addresses_counts_once),
        cmocka_unit_test(a_replica_discards_committed_records_only_by_force),
        cmocka_unit_test(a_replica_discards_unacknowledged_records_if_writes_are_synced),
        cmocka_unit_test(a_primary_that_lacks_committed_records_steps_down_unless_it_has_writes),
        cmocka_unit_test(a_replica_gets_another_address_only_after_it_has_timed_out),
        cmocka_unit_test(a_record_is_synced_only_once_every_in_sync_member_has_synced_it),
        cmocka_unit_test(a_primary_steps_down_for_records_of_a_later_epoch),
        cmocka_unit_test(a_membership_that_is_being_saved_does_not_replace_a_newer_one),
        cmocka_unit_test(a_busy_replica_extends_only_a_promise_that_is_on_disk),
        cmocka_unit_test(a_busy_primary_that_reaches_no_replica_does_not_block_a_failover),
        cmocka_unit_test(many_restarts_do_not_make_a_member_a_copy_of_itself),
        cmocka_unit_test(a_late_failure_of_the_register_is_ignored_after_leaving_the_sentinels),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
