/* Scripted fault phases, for sequences that random faults produce only once in many thousand runs. Each script starts
 * with a healthy shard of three nodes whose primary is n0, and the usual recovery phase follows it.
 */
#include "tests/sim/shard/shard_bucket.h"

/* Advances the time until the condition holds, which must happen within the fault phase. */
#define AWAIT(condition)                                                                                               \
    while (!(condition) && advance_or_fail(#condition))                                                                \
    continue

static bool advance_or_fail(const char *condition)
{
    if (sim.now_ms >= FAULT_PHASE_MS)
        sim_fail("the script timed out waiting for %s", condition);
    sim_advance_1ms();
    return !sim.result->violation[0];
}

static void pass(int64_t ms)
{
    int64_t end_ms = sim.now_ms + ms;
    AWAIT(sim.now_ms >= end_ms);
}

static void kill_node(int at) { sim_end_process(at, true, FAULT_PHASE_MS); }
static void start_node(int at) { sim_schedule(sim.now_ms, &(struct message){.kind = START, .to = at}); }
static const struct shard_member *entry_of(int at) { return shard_config_find(&sim.membership->config, sim_id_of(at)); }
static bool is_in_sync(int at) { return entry_of(at) && entry_of(at)->in_sync; }

static void await_writes(void)
{
    int64_t start_ms = sim.now_ms;
    AWAIT(sim.written_ms > start_ms + 300 && (!sim.sentinel_count || sim_sentinels_agree()));
}

static int most_recent_replica(void)
{
    return log_position_is_after(sim.nodes[2].member.shard.tail, sim.nodes[1].member.shard.tail) ? 2 : 1;
}

/* Runs a `kv promote` that must fail. If it succeeds, the invariants report the second primary or the lost write. */
static void attempt_promotion(int at)
{
    sim_promote(at, false);
    if (!member_is_promoting(&sim.nodes[at].member))
        sim_fail("the script cannot start a promotion at n%d", at);
    AWAIT(!member_is_promoting(&sim.nodes[at].member));
}

/* The primary removes n2 from the membership, because n1 connects from the address of n2. */
static void displace_n2(void)
{
    await_writes();
    kill_node(1);
    kill_node(2);
    sim_swap_addresses(1, 2);
    start_node(1);
    AWAIT(!entry_of(2) && is_in_sync(1));
}

/* The connection closes between the acknowledgement that qualifies n2 and the tick that would admit it. */
static void disconnect_before_admission(void)
{
    const struct link *link = &sim.nodes[0].links[2];
    displace_n2();
    start_node(2);
    AWAIT(link->id && link->ack.matched >= sim.nodes[0].member.shard.committed);
    sim_on_node(0, &(struct message){.kind = DISCONNECT, .from = 2, .op = link->id, .reply_run = link->run});
    kill_node(2);
    pass(SHARD_TICK_MS + 1);
    kill_node(0);
}

/* The promise of a failed `kv promote` must not delay an election that has already waited longer for a member. */
static void restart_after_failed_promotion(void)
{
    struct member_status status;
    await_writes();
    sim_end_process(0, false, FAULT_PHASE_MS);
    kill_node(2);
    pass(2 * SHARD_LEASE_MS);
    const struct status_request request = {.epoch = 2 * ELECTION_PROMOTION_EPOCHS, .membership = *sim.membership};
    member_handle_status_request(&sim.nodes[1].member, &request, sim_clock_ms(1), &status);
    start_node(0);
    pass(4000);
    start_node(2);
    pass(2000);
    if (sim.membership->config.epoch <= request.epoch)
        sim_fail("the election still waits for a promotion that has failed");
}

/* Both members end up outdated, so the shard needs `kv promote --force`. n2 is not outdated, but is no member. */
static void outdate_all_members(void)
{
    displace_n2();
    kill_node(1);
    await_writes();
    sim_take_image(0);
    uint64_t incarnation = entry_of(0)->incarnation;
    sim_end_process(0, true, sim.now_ms + 1);
    AWAIT(entry_of(0)->incarnation != incarnation);
    sim_restore_image(IMAGE_FILES, sim.now_ms + 1);
    AWAIT(sim.nodes[0].member.file.state == DISK_OUTDATED);
    sim_cut_off(1, FIRST_CLIENT, ENDPOINTS, FAULT_PHASE_MS); /* a write at n1 would make the logs diverge */
    start_node(1);
    AWAIT(sim.nodes[1].member.file.state == DISK_OUTDATED);
}

/* Cuts the power as if no periodic sync had run since `synced`. */
static void lose_records_after(int at, uint32_t synced)
{
    sim_end_process(at, false, sim.now_ms + 1);
    sim.nodes[at].disk.tail = sim.nodes[at].disk.synced = synced;
}

/* The second member of the in-sync set loses power as soon as the first has rebooted and elected it. */
static void cut_power_in_turn(void)
{
    await_writes();
    kill_node(1);
    AWAIT(!is_in_sync(1));
    uint32_t synced = sim.top;
    await_writes();
    lose_records_after(0, synced);
    AWAIT(sim_primary() == 2);
    lose_records_after(2, synced);
    AWAIT(sim.membership->config.cause == CAUSE_UNCLEAN_FAILOVER);
}

/* The winner of an election is isolated before it can announce that. The old primary returns and commits writes, which
 * the winner must not overtake by restarting. */
static void restart_isolated_winner(void)
{
    await_writes();
    sim_cut_off(0, 1, 3, sim.now_ms + 4000);
    pass(2 * SHARD_LEASE_MS);
    int winner = most_recent_replica();
    sim_promote(winner, false);
    AWAIT(member_is_primary(&sim.nodes[winner].member));
    sim_cut_off(winner, 0, ENDPOINTS, FAULT_PHASE_MS);
    AWAIT(sim_node_serves(0));
    await_writes();
    sim_end_process(winner, false, sim.now_ms + 1);
}

/* The restarted primary waits for n2, so it serves nothing, and must not block the promotion of n1. */
static void promote_beside_waiting_primary(void)
{
    await_writes();
    sim_end_process(2, false, FAULT_PHASE_MS);
    lose_records_after(0, sim.top);
    lose_records_after(1, sim.top);
    AWAIT(sim.nodes[0].member.poll.awaited[0]);
    pass(SHARD_LEASE_MS);
    sim.is_forced = true;
    sim_promote(1, true);
    AWAIT(sim_node_serves(1));
}

/* n1 and n2 are isolated after they have saved the joint change that adds n3. n0 and n3 complete that change, lower
 * min-in-sync and commit writes. n1 and n2 are enough for an election among the old voters, but not among the new. */
static void promote_during_joint_change(void)
{
    const struct node *primary = &sim.nodes[0];
    await_writes();
    sim_set_min_in_sync(0, 3);
    AWAIT(sim.membership->quorum.size == 3);
    sim_disk_slow_down(0, 20, false, FAULT_PHASE_MS); /* so that the script sees each save before it ends */
    sim_add_member(0);
    AWAIT(__builtin_popcount(primary->saving.file.membership.quorum.voters) == 4);
    for (int at = 1; at <= 2; at++) {
        sim_cut_off(at, 0, 1, FAULT_PHASE_MS);
        sim_cut_off(at, 3, ENDPOINTS, FAULT_PHASE_MS);
    }
    sim_set_min_in_sync(0, 2);
    await_writes();
    pass(2 * SHARD_LEASE_MS);
    attempt_promotion(most_recent_replica());
}

/* n1 is isolated with a clone of the primary, which has the former address of n2. The clone's request to its original
 * has not timed out yet. Its vote would elect n1, while n0 and n2 commit writes. */
static void promote_beside_unverified_clone(void)
{
    await_writes();
    sim_take_image(0);
    await_writes();
    kill_node(2);
    sim_swap_addresses(2, CLONE);
    for (int at = 0; at <= 2; at += 2) {
        sim_cut_off(at, 1, 2, FAULT_PHASE_MS);
        sim_cut_off(at, CLONE, CLONE + 1, FAULT_PHASE_MS);
    }
    start_node(2);
    await_writes();
    sim_start_clone(IMAGE_STOPPED);
    pass(2 * SHARD_LEASE_MS);
    attempt_promotion(1);
    sim_end_process(CLONE, true, HORIZON_MS);
}

/* Both replicas stop, and the primary fails before they are back. */
static void lose_replicas_then_primary(void)
{
    await_writes();
    kill_node(2); /* first, because its priority may be 0 */
    AWAIT(!is_in_sync(2));
    kill_node(1);
    pass(3000);
    sim_end_process(0, false, FAULT_PHASE_MS);
    start_node(1);
    start_node(2);
    await_writes();
}

/* The only in-sync replica reboots, so the primary must replace its incarnation. */
static void reboot_last_replica(void)
{
    await_writes();
    kill_node(2);
    AWAIT(!is_in_sync(2));
    sim_end_process(1, false, sim.now_ms + 2000);
    pass(2000);
    await_writes();
}

/* Stops n2 and creates a log that takes seconds on the link of node `at`. */
static void prepare_slow_transfer(int at)
{
    sim.large_writes = 1000;
    sim.large_bytes = 1 << 20;
    await_writes();
    kill_node(2);
    AWAIT(!is_in_sync(2));
    uint64_t bytes = 0;
    sim.large_writes = 0;
    for (uint32_t record = sim.nodes[0].disk.tail; record; record = sim_record_at(record)->parent)
        bytes += sim_record_at(record)->bytes;
    sim.link_bytes_per_ms[at] = 1 + (unsigned)(bytes / 4000);
}

/* An election would abort a full sync. */
static void await_writes_in_same_epoch(void)
{
    uint64_t epoch = sim.membership->config.epoch;
    await_writes();
    if (sim.membership->config.epoch != epoch)
        sim_fail("an election has interrupted the transfer to the new member");
}

/* The only in-sync replica loses its disk, and the empty node needs seconds to catch up. */
static void replace_last_replica(void)
{
    prepare_slow_transfer(1);
    sim_members_replace(1);
    await_writes_in_same_epoch();
}

/* The two in-sync members lose only their link to each other, while the third needs seconds to catch up. */
static void cut_link_at_minimum(void)
{
    prepare_slow_transfer(2);
    sim_members_replace(2);
    AWAIT(sim.nodes[2].primary_link.is_accepted);
    sim_cut_off(0, 1, 2, FAULT_PHASE_MS);
    await_writes_in_same_epoch();
}

/* The primary's machine dies while that of n2 reboots cleanly. Both time out, and n2 keeps its incarnation. */
static void lose_primary_during_reboot(void)
{
    await_writes();
    int64_t boot_ms = sim.now_ms + 5000;
    for (int endpoint = 2; endpoint < FIRST_CLIENT; endpoint += FIRST_SENTINEL) {
        sim_end_process(endpoint, true, boot_ms);
        sim_cut_off(endpoint, 0, ENDPOINTS, boot_ms);
    }
    AWAIT(!is_in_sync(2));
    for (int endpoint = 0; endpoint < FIRST_CLIENT; endpoint += FIRST_SENTINEL)
        sim_end_process(endpoint, false, FAULT_PHASE_MS);
    AWAIT(sim.written_ms > boot_ms);
}

/* The primary's machine dies, while that of n2 hangs. Its process is then killed and restarted. */
static void lose_primary_during_hang(void)
{
    await_writes();
    int64_t restart_ms = sim.now_ms + 3000;
    for (int endpoint = 0; endpoint < FIRST_CLIENT; endpoint += FIRST_SENTINEL) {
        sim_end_process(endpoint, false, FAULT_PHASE_MS);
        sim_end_process(endpoint + 2, true, restart_ms);
        sim_cut_off(endpoint + 2, 0, ENDPOINTS, restart_ms);
    }
    AWAIT(sim.written_ms > restart_ms);
}

/* --- with a bucket --- */

static void fill_bucket(void)
{
    sim_tiers_open(false);
    await_writes();
    AWAIT(sim_bucket_count() >= 10 && sim_sentinels_agree());
}

/* The former primary lists the bucket again and again, while the next one uploads. */
static void isolate_listing_primary(void)
{
    fill_bucket();
    int64_t isolation_ms = sim.now_ms + sim.mount_lease_ms + 2000;
    sim_tiers_plan_isolation(isolation_ms);
    pass(isolation_ms - sim.now_ms);
    sim.nodes[0].wants_sync = true;
    for (int i = 0; i < 30; i++) {
        sim_tiers_skip(TIER_LISTING_PERIOD_MS);
        pass(100);
    }
}

/* The uploads take effect after the next primary's first listing. */
static void kill_uploading_primary(void)
{
    fill_bucket();
    sim_bucket_hang(0, sim.now_ms + 4000);
    pass(1000);
    kill_node(0);
    pass(3000);
}

/* No replica receives the primary's last extents. The next primary lists their objects before its first commit. */
static void kill_primary_ahead_of_replicas(void)
{
    fill_bucket();
    for (int round = 0; round < 2; round++) {
        int primary = sim_primary();
        for (int at = 0; at < sim.node_count; at++)
            sim.transfer_until_ms[at] = sim.now_ms + 2500;
        pass(400);
        sim_end_process(primary, true, sim.now_ms + 2000);
        pass(3500);
    }
}

const struct shard_script shard_scripts[] = {
    {"a new member disconnects before its admission", 0, disconnect_before_admission, SHARD_NO_BUG, false},
    {"the primary reboots after a failed promotion", 0, restart_after_failed_promotion, SHARD_NO_BUG, false},
    {"all members are outdated, but a former member is not", 3, outdate_all_members, SHARD_NO_BUG, false},
    {"the in-sync members lose power in turn", 0, cut_power_in_turn, SHARD_NO_BUG, false},
    {"a promoted member restarts in isolation", 0, restart_isolated_winner, SHARD_NO_BUG, false},
    {"a replica is promoted while the restarted primary waits for a member", 0, promote_beside_waiting_primary,
     SHARD_NO_BUG, false},
    {"a replica is promoted by the old voters of a joint change", 0, promote_during_joint_change,
     SHARD_ELECTS_BY_OLD_QUORUM, false},
    {"a replica is promoted beside an unverified clone of the primary", 0, promote_beside_unverified_clone,
     SHARD_VOTES_UNVERIFIED, false},
    {"both replicas stop, and then the primary fails", 3, lose_replicas_then_primary, SHARD_NO_BUG, true},
    {"the last in-sync replica reboots", 3, reboot_last_replica, SHARD_NO_BUG, true},
    {"an empty node replaces the last in-sync replica", 3, replace_last_replica, SHARD_NO_BUG, true},
    {"the link between the two in-sync members breaks", 3, cut_link_at_minimum, SHARD_NO_BUG, true},
    {"the primary's machine dies while another reboots", 3, lose_primary_during_reboot, SHARD_NO_BUG, true},
    {"the primary's machine dies while another hangs", 3, lose_primary_during_hang, SHARD_NO_BUG, true},
    {"an isolated primary keeps listing the bucket", 3, isolate_listing_primary, SHARD_LISTS_UNLEASED, true},
    {"the primary is killed during its uploads", 3, kill_uploading_primary, SHARD_LISTS_ONCE, true},
    {"the primary is killed before its extents are committed", 3, kill_primary_ahead_of_replicas,
     SHARD_SKIPS_FIRST_COMMIT, true},
    {0},
};
