/* Tests the guards of one member that tests/sim/shard does not reach, and the member's log. */
#include "replica/member/member_internal.h"
#include "tests/support/member_fixture.h"

static void a_member_promises_nothing_to_another_group_of_sentinels(void **state)
{
    (void)state;
    for (int is_other = 0; is_other <= 1; is_other++) {
        struct member_status status;
        start(B, true);
        struct status_request request = {.epoch = EPOCH + 1, .membership = f.stored};
        request.membership.group.registers_id += is_other;
        member_handle_status_request(&f.member, &request, f.now_ms, &status);
        assert_int_equal(status.promised, is_other ? EPOCH : EPOCH + 1);
    }
}

static void a_promotion_fails_if_the_register_has_another_primary_in_a_later_epoch(void **state)
{
    (void)state;
    start(B, true);
    member_promote(&f.member, true, false, f.now_ms);
    ADVANCE_UNTIL(f.member.poll.kind == POLL_PROMISES);
    f.stored.config.version++;
    f.stored.config.epoch = f.member.poll.epoch + 1;
    f.stored.config.primary = C;
    assert_result(-EBUSY, "the shard has changed meanwhile");
    assert_int_equal(f.member.file.forced_epoch, 0);
}

static void a_sub_replica_is_never_promoted(void **state)
{
    (void)state;
    char buffer[ERROR_TEXT_BYTES];
    start(B, false);
    assert_null(member_check_promotion(&f.member, false, f.now_ms, buffer));
    f.member.file.is_sub = true;
    assert_non_null(member_check_promotion(&f.member, false, f.now_ms, buffer));
}

static void a_shard_is_not_released_while_its_sentinels_poll_it_and_reply(void **state)
{
    (void)state;
    char buffer[ERROR_TEXT_BYTES];
    struct member_status status;
    start(A, true);
    const struct status_request poll = {.membership = f.stored, .invitation = f.stored.group};
    assert_null(member_check_promotion(&f.member, true, f.now_ms, buffer));

    member_handle_status_request(&f.member, &poll, f.now_ms, &status);
    assert_non_null(member_check_promotion(&f.member, true, f.now_ms, buffer));
    advance(3000);
    assert_null(member_check_promotion(&f.member, true, f.now_ms, buffer));

    f.is_register_down = true;
    ADVANCE_UNTIL(register_client_is_unreachable(&f.member.register_client, f.now_ms));
    member_handle_status_request(&f.member, &poll, f.now_ms, &status);
    assert_null(member_check_promotion(&f.member, true, f.now_ms, buffer));
}

static void a_member_takes_no_role_while_it_is_loading(void **state)
{
    (void)state;
    for (uint64_t primary = A; primary <= B; primary++) {
        start(primary, true);
        f.is_loading = true;
        member_reload_log(&f.member, &(struct member_log){f.member.shard.tail, INDEX, true}, f.now_ms);
        f.register_calls[0] = true;
        advance(500);
        assert_int_equal(f.member.shard.role, ROLE_NONE);
    }
}

static void a_primary_is_busy_until_its_first_record_is_written(void **state)
{
    (void)state;
    struct member_status status;
    start(B, true);
    f.log_error = -EINPROGRESS;
    f.stored.config.version++;
    f.stored.config.epoch++;
    f.stored.config.primary = A;
    member_adopt(&f.member, &f.stored, f.now_ms);
    advance(100);
    assert_true(member_is_primary(&f.member));
    member_handle_status_request(&f.member, &(struct status_request){0}, f.now_ms, &status);
    assert_true(status.is_busy);

    f.log_error = 0;
    tick();
    assert_int_equal(f.member.shard.first_index, INDEX + 1);
}

static void only_a_copy_of_the_same_registers_version_is_adopted_without_waiting_for_the_save(void **state)
{
    (void)state;
    for (int has_reenrolled = 0; has_reenrolled <= 1; has_reenrolled++) {
        start(B, true);
        f.stored.config.version++;
        if (has_reenrolled)
            f.stored.group.since = f.stored.config.version;
        member_adopt(&f.member, &f.stored, f.now_ms);
        assert_int_equal(f.member.unsaved, has_reenrolled);
    }
}

static void a_tombstone_in_the_register_reports_that_the_data_was_discarded(void **state)
{
    (void)state;
    start(B, true);
    f.stored = (struct membership){.config.version = f.stored.config.version + 1};
    ADVANCE_UNTIL(f.member.register_client.error[0]);
    assert_non_null(strstr(f.member.register_client.error, "has discarded this shard's data"));
}

static void a_part_of_a_record_does_not_shorten_a_stretched_lease(void **state)
{
    (void)state;
    struct ack ack;
    struct append append = {.epoch = EPOCH, .heartbeat_ms = 1, .stretch_ms = 2 * SHARD_LEASE_MS};
    start(B, true);
    assert_true(member_accept_append(&f.member, &append, f.now_ms, &ack));

    append.stretch_ms = 0;
    append.part = bytes_of("x");
    assert_true(member_accept_append(&f.member, &append, f.now_ms, &ack));
    assert_int_equal(ack.lease_ms, 2 * SHARD_LEASE_MS);
}

static void a_leave_notice_removes_only_another_member_and_only_at_the_primary(void **state)
{
    (void)state;
    for (uint64_t primary = A; primary <= B; primary++)
        for (uint64_t leaving = A; leaving <= C; leaving++) {
            struct member_status status;
            start(primary, true);
            const struct status_request notice = {.leaving_node = leaving, .membership = f.stored};
            member_handle_status_request(&f.member, &notice, f.now_ms, &status);
            assert_int_equal(f.member.forgotten[0].node, primary == A && leaving != A ? leaving : 0);
            assert_int_equal(member_leave_notice(&f.member).epoch, 0); /* the sentinels may have elected another */
        }
}

static void a_new_shard_begins_above_the_epoch_of_the_log(void **state)
{
    (void)state;
    const struct member_log log = {{EPOCH, INDEX}, INDEX, true};
    const struct membership *membership = &f.member.file.membership;
    start(B, false);
    member_leave(&f.member);
    member_bootstrap(&f.member, A, "a:1", &log, f.now_ms);
    tick();
    assert_false(f.member.in_shard);

    member_finish_bootstrap(&f.member, &log, f.now_ms);
    ADVANCE_UNTIL(f.member.shard.first_index);
    assert_true(membership->shard && membership->config.count == 1 && membership->config.primary == A);
    assert_true(f.member.file.incarnation > 1);
    assert_int_equal(f.member.shard.epoch, EPOCH + 1);
    assert_log("this node is the primary of epoch 6, from index 101 on\n");
}

static void a_restarted_member_lists_its_announced_address_or_its_new_port(void **state)
{
    (void)state;
    const char *const cases[][2] = {{NULL, "a:2"}, {"", "a:2"}, {"x:9", "x:9"}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        start(B, false);
        f.member.options.announce = cases[i][0];
        f.member.options.port = 2;
        member_reload_log(&f.member, &(struct member_log){f.member.shard.tail, INDEX, true}, f.now_ms);
        assert_string_equal(f.member.file.membership.addresses[0], cases[i][1]);
    }
}

static void min_in_sync_is_kept_only_on_request_and_with_sentinels(void **state)
{
    (void)state;
    for (int is_monitored = 0; is_monitored <= 1; is_monitored++) {
        start(A, is_monitored);
        member_keep_min_in_sync(&f.member, true);
        assert_int_equal(f.member.shard.keeps_min_in_sync, is_monitored);
        member_keep_min_in_sync(&f.member, false);
        assert_false(f.member.shard.keeps_min_in_sync);
    }
}

/* --- links --- */

/* Runs ticks in which the only sentinel gives the links of A and B these penalties. */
static void rate_links(int64_t ms, uint32_t of_a, uint32_t of_b)
{
    struct member_status status;
    for (int64_t end_ms = f.now_ms + ms; f.now_ms < end_ms; tick()) {
        const struct link_ratings links = {1, 0, f.now_ms, 500, 3, {{A, of_a, true}, {B, of_b, true}, {C, 0, true}}};
        const struct status_request request = {.membership = f.stored, .invitation = f.stored.group, .links = links};
        member_handle_status_request(&f.member, &request, f.now_ms, &status);
    }
}

static void a_primary_resigns_only_while_the_sentinels_report_that_it_is_cut_off(void **state)
{
    (void)state;
    start(A, true);
    f.is_register_down = true;
    ADVANCE_UNTIL(register_client_is_unreachable(&f.member.register_client, f.now_ms));
    rate_links(100, 0, 0);
    assert_false(f.member.shard.resigns);

    f.log[0] = '\0';
    rate_links(100, LINK_PENALTY_CUT_OFF, 0);
    assert_true(f.member.shard.resigns);
    assert_log("warning: this primary cannot connect to the sentinels, although they reach it: waiting for a "
               "failover\n");

    f.is_register_down = false;
    ADVANCE_UNTIL(!register_client_is_unreachable(&f.member.register_client, f.now_ms));
    rate_links(SHARD_TICK_MS, LINK_PENALTY_CUT_OFF, 0);
    assert_false(f.member.shard.resigns);
}

static void the_hold_time_has_a_maximum_and_restarts_after_a_long_pause(void **state)
{
    enum { FIRST_MS = 60000, MAX_MS = 64 * FIRST_MS };
    (void)state;
    for (int is_long_pause = 0; is_long_pause <= 1; is_long_pause++) {
        start(A, true);
        f.member.links.hold_ms = MAX_MS;
        f.member.links.switchover_ms = f.now_ms - (is_long_pause ? 2 * MAX_MS : MAX_MS);
        f.log[0] = '\0';
        rate_links(500, LINK_PENALTY_LOSSY, 0);
        assert_int_equal(f.member.links.hold_ms, is_long_pause ? FIRST_MS : MAX_MS);
        assert_log("warning: the sentinels report packet loss at this primary: switching over to a replica\n"
                   "switching over to b:1\n");
    }
}

static void packet_loss_at_a_replica_is_logged_once(void **state)
{
    (void)state;
    start(A, true);
    f.log[0] = '\0';
    rate_links(100, 0, 0);
    assert_log("");
    rate_links(3 * SHARD_TICK_MS, 0, LINK_PENALTY_LOSSY);
    assert_log("warning: the sentinels report packet loss at b:1\nb:1 is no longer in sync\n");
}

/* --- slow registers and disks --- */

static void a_promotion_waits_for_a_slow_register_but_not_indefinitely(void **state)
{
    (void)state;
    start(B, true);
    f.is_register_slow = true;
    member_promote(&f.member, true, false, f.now_ms);
    advance(REGISTER_SLOW_DISK_MS - 100);
    assert_int_equal(f.result, PENDING);
    assert_result(-EBUSY, "the shard waits for its sentinels");
}

static void a_switchover_waits_for_a_slow_register_but_not_indefinitely(void **state)
{
    (void)state;
    start(A, true);
    f.is_register_slow = true;
    assert_true(switch_over(B));
    advance(REGISTER_SLOW_DISK_MS - 100);
    assert_int_equal(f.result, PENDING);
    assert_result(KV_UNCERTAIN, "the shard waits for its sentinels");
}

static void a_promotion_waits_for_a_promise_on_a_slow_disk_but_not_on_a_hung_one(void **state)
{
    (void)state;
    start(B, true);
    member_promote(&f.member, true, false, f.now_ms);
    ADVANCE_UNTIL(f.member.poll.kind == POLL_PROMISES);
    f.statuses[C].granted = false;
    f.statuses[C].is_busy = true;
    f.statuses[C].promised = f.member.poll.epoch;
    advance(5000);
    assert_int_equal(f.result, PENDING);

    f.statuses[C].disk_health = DISK_HUNG;
    assert_result(-EBUSY, "c:1 cannot write to its disk");
}

static void a_long_operation_sends_heartbeats_at_intervals_and_not_while_loading(void **state)
{
    (void)state;
    struct member_heartbeats heartbeats;
    start(A, true);
    f.now_ms += 2 * SHARD_TICK_MS;
    assert_true(member_report_progress(&f.member, f.now_ms, &heartbeats));
    assert_false(member_report_progress(&f.member, f.now_ms + SHARD_TICK_MS, &heartbeats));

    f.now_ms += 2 * SHARD_TICK_MS;
    f.is_loading = true;
    assert_false(member_report_progress(&f.member, f.now_ms, &heartbeats));
    f.is_loading = false;
    member_leave(&f.member);
    assert_false(member_report_progress(&f.member, f.now_ms, &heartbeats));
}

/* --- the log --- */

static void elect_a(enum epoch_cause cause)
{
    f.stored.config.version++;
    f.stored.config.epoch++;
    f.stored.config.primary = A;
    f.stored.config.cause = cause;
    f.log[0] = '\0';
    member_adopt(&f.member, &f.stored, f.now_ms);
    advance(5 * SHARD_TICK_MS);
}

#define NEW_EPOCH "this node is the primary of epoch 6, from index 101 on"
#define LOSS      "warning: acknowledged writes may be missing after index 100"

static void a_new_primary_logs_and_counts_the_cause_of_its_epoch(void **state)
{
    (void)state;
    const struct {
        enum epoch_cause cause;
        bool was_synced;
        const char *log;
    } cases[] = {
        {CAUSE_RESTART, false, NEW_EPOCH "\n"},
        {CAUSE_SWITCHOVER, false, NEW_EPOCH ", after a switchover\n"},
        {CAUSE_FAILOVER, false, NEW_EPOCH ", after a failover\n"},
        {CAUSE_UNCLEAN_FAILOVER, false, LOSS "\n" NEW_EPOCH ", after a failover\n"},
        {CAUSE_UNCLEAN_FAILOVER, true,
         LOSS ", but only if this disk has lost synced data\n" NEW_EPOCH ", after a failover\n"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        start(B, true);
        f.member.file.synced_version = cases[i].was_synced ? f.stored.config.version : 0;
        elect_a(cases[i].cause);
        assert_log(cases[i].log);
        assert_int_equal(f.member.promotions[cases[i].cause], 1);
    }
}

static void a_disk_error_is_logged_once_although_the_write_is_retried(void **state)
{
    (void)state;
    start(B, true);
    f.log_error = -EIO;
    elect_a(CAUSE_FAILOVER);
    assert_log("error: this node was elected primary, but cannot write to its log: Input/output error\n");

    start(B, false);
    f.save_error = -EIO;
    member_reload_log(&f.member, &(struct member_log){f.member.shard.tail, INDEX, true}, f.now_ms);
    advance(2000);
    assert_log("error: cannot write shard.conf: Input/output error; this node acknowledges nothing until it can\n");
}

static void a_member_logs_when_sentinels_begin_and_stop_monitoring_it(void **state)
{
    (void)state;
    start(B, false);
    assert_log("");
    start(B, true);
    assert_log("the sentinels s:1 watch this shard, under the name cache\n");

    f.stored.config.version++;
    f.stored.config.members[2].in_sync = false; /* only the primary logs this */
    member_adopt(&f.member, &f.stored, f.now_ms);
    assert_log("");

    f.stored.config.version++;
    f.stored.group = (struct sentinel_group){0};
    member_adopt(&f.member, &f.stored, f.now_ms);
    assert_log("no sentinels monitor this shard any more\n");
}

static void a_primary_logs_why_a_replica_leaves_the_in_sync_set(void **state)
{
    (void)state;
    start(A, true);
    f.log[0] = '\0';
    f.replicas[C].ack.disk_health = DISK_FAILING;
    ADVANCE_UNTIL(!f.member.shard.config.members[2].in_sync);
    assert_log("warning: c:1 is no longer in sync, because its disk is failing\n");

    f.replicas[C].ack.disk_health = DISK_HEALTHY;
    ADVANCE_UNTIL(f.member.shard.config.members[2].in_sync);
    assert_log("c:1 is in sync\n");

    f.replicas[C].address = NULL;
    ADVANCE_UNTIL(!f.member.shard.config.members[2].in_sync);
    assert_log("c:1 is no longer in sync\n");
}

static void a_primary_logs_the_state_of_the_disk_that_it_leaves(void **state)
{
    (void)state;
    for (int is_hung = 0; is_hung <= 1; is_hung++) {
        start(A, true);
        f.log[0] = '\0';
        f.log_fails = !is_hung;
        f.disk = is_hung ? DISK_HUNG : DISK_HEALTHY;
        ADVANCE_UNTIL(f.member.switchover.target);
        assert_log(is_hung ? "warning: this primary's disk is hung: switching over to a replica\n"
                           : "warning: this primary's disk is full or failing: switching over to a replica\n");
    }
}

static void a_primary_without_a_quorum_logs_that_once(void **state)
{
    (void)state;
    start(A, false);
    for (uint64_t node = B; node <= C; node++) {
        f.replicas[node].address = NULL;
        f.statuses[node].node = 0;
        member_advance_log(&f.member, f.member.shard.tail.index, f.member.shard.tail.index, f.now_ms);
        ADVANCE_UNTIL(!shard_config_find(&f.member.shard.config, node)->in_sync);
    }
    advance(500);
    f.log[0] = '\0';
    advance(4000);
    assert_log("warning: " MEMBER_NO_QUORUM_TEXT "\n");
}

#define AWAITS(members)                                                                                                \
    "warning: waiting for members: " members " may have writes that this node lacks; no client is served until all "   \
    "of them have replied, or `kv promote --force` accepts the loss\n"

static void a_restarted_primary_logs_each_set_of_missing_members_once(void **state)
{
    (void)state;
    start(A, false);
    f.replicas[B].address = f.replicas[C].address = NULL;
    f.statuses[B].node = f.statuses[C].node = 0;
    f.log[0] = '\0';
    member_reload_log(&f.member, &(struct member_log){f.member.shard.tail, f.member.shard.synced, true}, f.now_ms);
    advance(3000);
    assert_log(AWAITS("b:1, c:1"));

    f.statuses[B].node = B;
    advance(3000);
    assert_log(AWAITS("c:1"));
}

static void only_a_member_without_a_primary_is_blocked_by_the_register(void **state)
{
    (void)state;
    start(B, true);
    f.log[0] = '\0';
    f.has_primary = f.is_register_down = true;
    ADVANCE_UNTIL(register_client_is_unreachable(&f.member.register_client, f.now_ms));
    advance(100);
    assert_log("");

    f.has_primary = false;
    advance(100);
    assert_log("warning: the shard waits for its sentinels, and none of them replies: start s:1\n");
}

static void an_outdated_member_explains_that_it_waits_for_a_primary(void **state)
{
    (void)state;
    start(B, true);
    assert_string_equal(f.member.blocked_reason, "");
    f.member.file.state = DISK_OUTDATED;
    tick();
    assert_non_null(strstr(f.member.blocked_reason, "this node's data directory is outdated"));

    f.has_primary = true;
    tick();
    assert_string_equal(f.member.blocked_reason, "");
}

static void a_primary_at_min_in_sync_names_the_member_that_it_waits_for(void **state)
{
    (void)state;
    start(A, true);
    member_set_min_in_sync(&f.member, 3);
    member_keep_min_in_sync(&f.member, true);
    f.replicas[C].address = NULL;
    ADVANCE_UNTIL(f.member.blocked_reason[0]);
    assert_false(member_is_serving(&f.member, f.now_ms));
    assert_non_null(strstr(f.member.blocked_reason, "min-in-sync is 3, so the primary waits until c:1 returns"));
    assert_non_null(strstr(f.member.blocked_reason, "`kv config set min-in-sync 2`"));
}

/* --- the register's client --- */

static const struct membership three_sentinels = {
    .shard = 7, .config.version = 50, .group = {31, 1, "cache", {3, {"s:1", "t:1", "u:1"}}}};

static void reply_from(struct register_client *client, uint32_t sentinel, bool is_swap, const char *error)
{
    const struct register_reply reply = {sentinel, is_swap, error ? NULL : &three_sentinels, error};
    assert_int_equal(register_client_reply(client, &three_sentinels, &reply, f.now_ms), !error);
}

/* Returns the time from the last read to the next, and replies to that read. */
static int64_t await_read(struct register_client *client, bool is_active, bool is_polled)
{
    struct register_actions actions = {0};
    int64_t last_ms = client->read_ms;
    while (!actions.reads) {
        f.now_ms++;
        client->probed_ms = is_polled ? f.now_ms : 0;
        register_client_tick(client, &three_sentinels, is_active, f.now_ms, &actions);
    }
    for (uint32_t i = 0; i < 3; i++)
        reply_from(client, i, false, NULL);
    return f.now_ms - last_ms;
}

static uint32_t send_swap(struct register_client *client, uint64_t version, bool shrinks_to_one)
{
    struct register_actions actions = {0};
    register_client_swap(client, &three_sentinels, version, shrinks_to_one, f.now_ms, &actions);
    return actions.swaps;
}

static void the_register_is_read_more_often_while_something_is_missing(void **state)
{
    (void)state;
    f.now_ms = 100000;
    struct register_client client = {.read_ms = f.now_ms};
    assert_int_equal(await_read(&client, true, true), 60); /* the first reply */
    assert_int_equal(await_read(&client, true, true), 5000);
    assert_int_equal(await_read(&client, true, false), 1000);
    assert_int_equal(await_read(&client, false, false), 250);

    assert_int_equal(send_swap(&client, 51, false), 1);
    assert_int_equal(await_read(&client, true, true), 40);
    assert_int_equal(await_read(&client, true, true), 250);
}

static void a_swap_goes_to_the_next_sentinel_after_a_delay_or_a_failure(void **state)
{
    (void)state;
    struct register_client client = {0};
    f.now_ms = 100000;
    assert_int_equal(send_swap(&client, 51, false), 0);
    await_read(&client, true, true);
    assert_int_equal(send_swap(&client, 51, false), 1 << 0);
    assert_int_equal(send_swap(&client, 51, false), 0);
    f.now_ms += 150;
    assert_int_equal(send_swap(&client, 51, false), 1 << 1);

    reply_from(&client, 1, true, "no majority");
    assert_int_equal(client.preferred, 0);
    reply_from(&client, 0, true, "no majority");
    assert_int_equal(send_swap(&client, 51, false), 1 << 1);
}

static void a_primary_drops_its_last_replica_after_a_majority_of_replies_or_a_timeout(void **state)
{
    (void)state;
    for (int times_out = 0; times_out <= 1; times_out++) {
        struct register_client client = {0};
        f.now_ms = 100000;
        await_read(&client, true, true);
        f.now_ms++;
        assert_int_equal(send_swap(&client, 51, true), 0);
        reply_from(&client, 2, false, NULL);
        assert_int_equal(send_swap(&client, 51, true), 0);

        if (times_out)
            f.now_ms += 3000;
        else
            reply_from(&client, 1, false, NULL);
        assert_int_equal(send_swap(&client, 51, true), times_out ? 1 << 2 : 1 << 1); /* the last to reply */
    }
}

static void only_a_recent_error_of_a_sentinel_is_reported(void **state)
{
    (void)state;
    struct register_client client = {0};
    char text[ERROR_TEXT_BYTES];
    f.now_ms = 100000;
    reply_from(&client, 0, false, "no majority");
    register_client_explain(&client, &three_sentinels, f.now_ms, text);
    assert_string_equal(text, "the shard waits for its sentinels: no majority");
    register_client_explain(&client, &three_sentinels, f.now_ms + 2 * REGISTER_TIMEOUT_MS, text);
    assert_non_null(strstr(text, "none of them replies: start s:1, t:1, u:1"));
}

/* --- acknowledgements, restarts and addresses --- */

static void a_replica_acknowledges_nothing_new_while_it_saves(void **state)
{
    (void)state;
    const struct ack previous = {.matched = 1}, next = {.epoch = EPOCH, .matched = 2, .heartbeat_ms = 3};
    struct ack ack = next;
    start(B, false);
    member_limit_ack(&f.member, &previous, &ack);
    assert_true(ack.matched == 2 && ack.heartbeat_ms == 3 && ack.saved_version == 50 && !ack.is_saving);

    f.member.unsaved = true;
    for (int has_failed = 0; has_failed <= 1; has_failed++) {
        f.member.save.error = has_failed ? -EIO : 0;
        ack = next;
        member_limit_ack(&f.member, &previous, &ack);
        assert_true(ack.matched == 1 && !ack.heartbeat_ms && !ack.saved_version);
        assert_int_equal(ack.is_saving, !has_failed);
    }
}

static void sessions_begin_below_min_in_sync_only_if_no_other_member_can_take_over(void **state)
{
    (void)state;
    for (int is_monitored = 0; is_monitored <= 1; is_monitored++) {
        start(A, is_monitored);
        f.member.options.min_in_sync = 4;
        assert_int_equal(member_releasable_index(&f.member, INDEX), 0);
        f.member.rejects_writes = true;
        assert_int_equal(member_releasable_index(&f.member, INDEX), INDEX);
        f.member.shard.config.members[2].in_sync = false;
        assert_int_equal(member_releasable_index(&f.member, INDEX), is_monitored ? INDEX : 0);
    }
}

static void a_reload_adjusts_the_members_state_to_its_log(void **state)
{
    (void)state;
    const struct shard_file *file = &f.member.file;
    start(B, true);
    f.member.file.committed = (struct log_position){EPOCH, INDEX};
    f.member.file.synced_version = 50;
    member_reload_log(&f.member, &(struct member_log){{EPOCH + 1, INDEX + 1}, INDEX, true}, f.now_ms);
    assert_true(file->incarnation == 1 && file->promised == EPOCH + 1);
    assert_true(file->committed.index == INDEX && file->synced_version == 50);

    member_reload_log(&f.member, &(struct member_log){{EPOCH, INDEX - 1}, INDEX - 1, false}, f.now_ms);
    assert_true(file->incarnation > 1 && file->promised == EPOCH + 1);
    assert_true(file->committed.index == INDEX - 1 && !file->synced_version);
}

static void a_member_that_has_lost_its_log_reports_a_loss_when_elected_without_sentinels(void **state)
{
    (void)state;
    for (int has_lost = 0; has_lost <= 1; has_lost++) {
        start(B, false);
        member_reload_log(&f.member, &(struct member_log){f.member.shard.tail, INDEX, !has_lost}, f.now_ms);
        f.stored.config.members[0].incarnation = f.member.file.incarnation;
        elect_a(CAUSE_FAILOVER);
        assert_int_equal(f.member.promotions[CAUSE_UNCLEAN_FAILOVER], has_lost);
    }
}

static void only_a_forced_promotion_records_its_epoch(void **state)
{
    (void)state;
    for (int is_forced = 0; is_forced <= 1; is_forced++) {
        start(B, true);
        member_promote(&f.member, is_forced, false, f.now_ms);
        assert_result(0, "");
        assert_true(f.member.shard.first_index && !f.member.unsaved);
        assert_int_equal(f.member.file.forced_epoch, is_forced ? f.member.shard.epoch : 0);
    }
}

/* Runs the search for a second, in which C replies only at c:2. */
static void search_for_c(void)
{
    struct peer_search search;
    const struct member_status reply = {.node = C, .process = 2, .membership = f.stored};
    peer_search_init(&search, A, 1, "", f.now_ms);
    peer_search_hint(&search, "c:2", f.now_ms);
    f.log[0] = '\0';
    for (int64_t now_ms = f.now_ms; now_ms < f.now_ms + 1000; now_ms += SHARD_TICK_MS) {
        member_find_moved(&f.member, &search, now_ms);
        for (const char *address; (address = peer_search_next_probe(&search, now_ms));)
            peer_search_report(&search, 7, address, strcmp(address, "c:2") == 0 ? &reply : NULL, now_ms);
    }
}

static void a_member_corrects_the_address_of_a_disconnected_member(void **state)
{
    (void)state;
    start(A, false);
    search_for_c();
    assert_log("");

    f.replicas[C].address = NULL;
    f.member.file.is_sub = true;
    search_for_c();
    assert_log("");

    f.member.file.is_sub = false;
    search_for_c();
    assert_log("member 0000000000000003 has moved to c:2\n");
    assert_true(member_is_membership_stale(&f.member));
}

/* --- link reports --- */

static struct link_reply report_link(uint64_t sentinel, uint32_t penalty)
{
    const struct link_ratings report = {sentinel, 0, f.now_ms, 500, 2, {{A, penalty, true}, {B, 0, true}}};
    return links_handle_report(&f.member, &report);
}

static void each_sentinel_has_one_link_report(void **state)
{
    (void)state;
    start(B, true);
    f.member.file.membership.group.sentinels.count = 3;
    for (int i = 0; i < 2; i++) {
        report_link(1, 0);
        report_link(2, LINK_PENALTY_LOSSY);
        assert_false(links_is_better(&f.member, B));
    }
    report_link(3, LINK_PENALTY_LOSSY);
    assert_true(links_is_better(&f.member, B));
    report_link(2, 0);
    assert_false(links_is_better(&f.member, B));
}

static void an_unresponsive_replica_stalls_only_pending_writes_and_starts_a_link_check(void **state)
{
    (void)state;
    for (int has_write = 0; has_write <= 1; has_write++) {
        start(A, true);
        f.is_register_slow = true;
        assert_false(report_link(1, 0).wants_check);
        f.replicas[C].address = NULL;
        if (has_write)
            write_record();
        advance(3 * SHARD_HEARTBEAT_MS);
        assert_true(report_link(1, 0).wants_check);
        for (const struct shard_peer *peer = f.member.shard.peers; peer < f.member.shard.peers + 2; peer++)
            assert_int_equal(peer->stalled_share > 0, has_write && peer->node == C);
    }
}

static void a_primary_yields_only_while_the_sentinels_rate_it_worse(void **state)
{
    (void)state;
    start(A, true);
    rate_links(100, 0, 0);
    assert_true(f.member.shard.yields_until_ms <= f.now_ms);
    rate_links(100, 1, 0);
    assert_true(f.member.shard.yields_until_ms > f.now_ms);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_member_promises_nothing_to_another_group_of_sentinels),
        cmocka_unit_test(a_promotion_fails_if_the_register_has_another_primary_in_a_later_epoch),
        cmocka_unit_test(a_sub_replica_is_never_promoted),
        cmocka_unit_test(a_shard_is_not_released_while_its_sentinels_poll_it_and_reply),
        cmocka_unit_test(a_member_takes_no_role_while_it_is_loading),
        cmocka_unit_test(a_primary_is_busy_until_its_first_record_is_written),
        cmocka_unit_test(only_a_copy_of_the_same_registers_version_is_adopted_without_waiting_for_the_save),
        cmocka_unit_test(a_tombstone_in_the_register_reports_that_the_data_was_discarded),
        cmocka_unit_test(a_part_of_a_record_does_not_shorten_a_stretched_lease),
        cmocka_unit_test(a_leave_notice_removes_only_another_member_and_only_at_the_primary),
        cmocka_unit_test(a_new_shard_begins_above_the_epoch_of_the_log),
        cmocka_unit_test(a_restarted_member_lists_its_announced_address_or_its_new_port),
        cmocka_unit_test(min_in_sync_is_kept_only_on_request_and_with_sentinels),
        cmocka_unit_test(a_primary_resigns_only_while_the_sentinels_report_that_it_is_cut_off),
        cmocka_unit_test(the_hold_time_has_a_maximum_and_restarts_after_a_long_pause),
        cmocka_unit_test(packet_loss_at_a_replica_is_logged_once),
        cmocka_unit_test(a_promotion_waits_for_a_slow_register_but_not_indefinitely),
        cmocka_unit_test(a_switchover_waits_for_a_slow_register_but_not_indefinitely),
        cmocka_unit_test(a_promotion_waits_for_a_promise_on_a_slow_disk_but_not_on_a_hung_one),
        cmocka_unit_test(a_long_operation_sends_heartbeats_at_intervals_and_not_while_loading),
        cmocka_unit_test(a_new_primary_logs_and_counts_the_cause_of_its_epoch),
        cmocka_unit_test(a_disk_error_is_logged_once_although_the_write_is_retried),
        cmocka_unit_test(a_member_logs_when_sentinels_begin_and_stop_monitoring_it),
        cmocka_unit_test(a_primary_logs_why_a_replica_leaves_the_in_sync_set),
        cmocka_unit_test(a_primary_logs_the_state_of_the_disk_that_it_leaves),
        cmocka_unit_test(a_primary_without_a_quorum_logs_that_once),
        cmocka_unit_test(a_restarted_primary_logs_each_set_of_missing_members_once),
        cmocka_unit_test(only_a_member_without_a_primary_is_blocked_by_the_register),
        cmocka_unit_test(an_outdated_member_explains_that_it_waits_for_a_primary),
        cmocka_unit_test(a_primary_at_min_in_sync_names_the_member_that_it_waits_for),
        cmocka_unit_test(the_register_is_read_more_often_while_something_is_missing),
        cmocka_unit_test(a_swap_goes_to_the_next_sentinel_after_a_delay_or_a_failure),
        cmocka_unit_test(a_primary_drops_its_last_replica_after_a_majority_of_replies_or_a_timeout),
        cmocka_unit_test(only_a_recent_error_of_a_sentinel_is_reported),
        cmocka_unit_test(a_replica_acknowledges_nothing_new_while_it_saves),
        cmocka_unit_test(sessions_begin_below_min_in_sync_only_if_no_other_member_can_take_over),
        cmocka_unit_test(a_reload_adjusts_the_members_state_to_its_log),
        cmocka_unit_test(a_member_that_has_lost_its_log_reports_a_loss_when_elected_without_sentinels),
        cmocka_unit_test(only_a_forced_promotion_records_its_epoch),
        cmocka_unit_test(a_member_corrects_the_address_of_a_disconnected_member),
        cmocka_unit_test(each_sentinel_has_one_link_report),
        cmocka_unit_test(an_unresponsive_replica_stalls_only_pending_writes_and_starts_a_link_check),
        cmocka_unit_test(a_primary_yields_only_while_the_sentinels_rate_it_worse),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
