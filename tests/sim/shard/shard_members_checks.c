/* Failover checks for a healthy store with the setting `members`: a replica that returns over a limited link, and
 * machines that are rolled back together with their sentinels.
 */
#include "tests/sim/shard/shard_internal.h"

enum { WRITE_WAIT_MS = 500, BACKLOG_MS = 1500, JOIN_MS = 15000, PARTITION_MS = 4000, SETTLE_MS = 6000 };
enum { EPOCHS_MAX = 3 };

static bool is_running(void) { return !sim.result->violation[0]; }

static void pass(int64_t ms)
{
    for (int64_t end_ms = sim.now_ms + ms; is_running() && sim.now_ms < end_ms;)
        sim_advance_1ms();
}

static int next_node(int at) { return (at + 1) % sim.node_count; }

static bool is_in_sync(int at)
{
    const struct shard_member *member = shard_config_find(&sim.membership->config, sim_id_of(at));
    return member && member->in_sync;
}

static void expect_write(const char *fault)
{
    int64_t start_ms = sim.now_ms;
    while (is_running() && sim.written_ms <= start_ms) {
        if (sim.now_ms - start_ms == SETTLE_MS)
            sim_fail("no write has succeeded %d ms after %s", SETTLE_MS, fault);
        sim_advance_1ms();
    }
}

/* --- joining --- */

static uint64_t count_bytes(uint32_t tail, uint32_t first)
{
    uint64_t bytes = 0;
    for (; tail > first; tail = sim_record_at(tail)->parent)
        bytes += sim_record_at(tail)->bytes;
    return bytes;
}

/* The backlog takes up to 6 s. Meanwhile a rare write takes up to 1 s on the link. */
static void replica_returns_over_a_limited_link(void)
{
    const struct node *primary = &sim.nodes[sim_primary()];
    int at = next_node(sim_primary());
    sim_end_process(at, sim_maybe(500), sim.now_ms + BACKLOG_MS);
    sim.large_writes = 100 + sim_below(900);
    sim.large_bytes = 1 << (20 + sim_below(9));
    pass(BACKLOG_MS);
    uint64_t bytes = count_bytes(primary->disk.tail, sim.nodes[at].disk.tail), last = 0;
    sim.link_bytes_per_ms[at] = 1000 + (unsigned)(bytes / (500 + sim_below(5500)));
    sim.large_writes = 10;
    sim.large_bytes = 1 + (sim.link_bytes_per_ms[at] < 1 << 20 ? sim.link_bytes_per_ms[at] : 1 << 20) * 1000;
    sim_trace("* n%d returns, and receives %" PRIu64 " bytes at %u per ms", at, bytes, sim.link_bytes_per_ms[at]);
    sim.result->counts.joins++;
    const struct shard *shard = &primary->member.shard;
    for (int64_t end_ms = sim.now_ms + JOIN_MS; is_running() && (!is_in_sync(at) || shard->committed < last);) {
        const struct shard_member *proposed = shard_config_find(&shard->proposed, sim_id_of(at));
        const struct sim_record *oldest = sim_record_at(sim_up_to(primary->disk.tail, shard->committed + 1));
        if (!is_in_sync(at) && !(shard->proposed.version && proposed && proposed->in_sync))
            last = shard->tail.index;
        if (oldest->index > shard->committed && sim.now_ms - oldest->written_ms > WRITE_WAIT_MS)
            sim_fail("a write has waited %d ms for the joining replica n%d", WRITE_WAIT_MS, at);
        if (sim.now_ms == end_ms)
            sim_fail("n%d does not join while clients write", at);
        sim_advance_1ms();
    }
}

/* --- rollbacks --- */

static void take_snapshot(int at)
{
    sim.has_renewed = false;
    sim_take_image(at);
    sim_sentinel_take_snapshot(FIRST_SENTINEL + at);
}

static void stop_machine(int at, bool has_power, int64_t start_ms)
{
    sim_end_process(at, has_power, start_ms);
    sim_end_process(FIRST_SENTINEL + at, has_power, start_ms);
}

static void roll_back(int at, bool reboots)
{
    stop_machine(at, true, sim.now_ms + 1 + sim_below(300));
    sim_restore_image(reboots ? IMAGE_LIVE : IMAGE_STOPPED, HORIZON_MS);
    sim_sentinel_roll_back(FIRST_SENTINEL + at);
    sim.may_lose = false;
    sim.nodes[at].disk.is_rolled_back = true;
    sim.result->counts.rollbacks++;
}

static void one_machine_is_rolled_back(void)
{
    int at = (int)sim_below((unsigned)sim.sentinel_count);
    take_snapshot(at);
    if (sim_maybe(500))
        sim_switch_over(sim_primary(), next_node(sim_primary()));
    pass(BACKLOG_MS);
    roll_back(at, sim_maybe(500));
    expect_write("the rollback of one machine");
    pass(BACKLOG_MS);
}

/* Either switches over, or lets the primary start an epoch without a takeover, as after an abandoned failover. */
static void start_epoch(int other)
{
    struct member *member = &sim.nodes[sim_primary()].member;
    const struct ack rejection = {.epoch = member->shard.epoch, .promised = member->shard.epoch + 1};
    if (sim_maybe(600))
        sim_switch_over(sim_primary(), other);
    else
        member_handle_ack(member, &(struct sync_request){.node = sim_id_of(other)}, &rejection,
                          sim_clock_ms(sim_primary()));
}

/* The primary and one replica continue without the third machine. Then one of the two goes down for SETTLE_MS, the
 * other is rolled back, and the third is reachable again. Returns the last write that was acknowledged before. */
static uint32_t roll_back_beside_partition(bool is_primary, bool reboots, unsigned epochs)
{
    int primary = sim_primary(), replica = next_node(primary), third = next_node(replica);
    take_snapshot(is_primary ? primary : replica);
    pass(sim_below(500));
    for (int endpoint = third; endpoint < FIRST_CLIENT; endpoint += FIRST_SENTINEL)
        sim_cut_off(endpoint, 0, ENDPOINTS, sim.now_ms + PARTITION_MS);
    pass(PARTITION_MS / 2);
    for (unsigned i = 0; i < EPOCHS_MAX; i++) { /* the sentinels will use these epochs again after the rollback */
        if (i < epochs)
            start_epoch(sim_primary() == primary ? replica : primary);
        pass(PARTITION_MS / 2 / EPOCHS_MAX);
    }
    stop_machine(is_primary ? replica : primary, sim_maybe(500), sim.now_ms + SETTLE_MS);
    roll_back(is_primary ? primary : replica, reboots);
    return sim.written;
}

static void rollback_is_reported_later(void)
{
    bool is_primary = sim_maybe(300);
    uint32_t written = roll_back_beside_partition(is_primary, sim_maybe(500), sim_below(EPOCHS_MAX + 1));
    sim.is_forked = true;
    pass(2 * SETTLE_MS);
    sim.is_forked = false;
    for (int i = 0; i < sim.sentinel_count; i++) {
        int primary = sim_sentinel_approved_primary(FIRST_SENTINEL + i);
        if (primary != NOWHERE && !sim_holds(sim.nodes[primary].disk.tail, written))
            sim_fail("the health check of s%d passes, although n%d has lost acknowledged writes", i, primary);
    }
}

void sim_run_members_check(void)
{
    unsigned kind = sim_below(sim.node_count == 3 ? 4 : 2);
    if (kind == 0)
        replica_returns_over_a_limited_link();
    else if (kind == 1)
        one_machine_is_rolled_back();
    else
        rollback_is_reported_later();
}
