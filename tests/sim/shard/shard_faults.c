/* Fault injection. Every fault of the fault phase ends with that phase at the latest. */
#include "tests/sim/shard/shard_internal.h"

static struct {
    unsigned profile, gap_ms;
    int64_t next_ms;
    int64_t kills_until_ms; /* until then, a node that promises an epoch is killed */
    bool awaits_swap;
} plan;

static int any_node(void) { return (int)sim_below((unsigned)sim.node_count); }
static int pick_node(void) { return sim_maybe(600) ? sim_primary() : any_node(); }
static int pick_sentinel(void) { return FIRST_SENTINEL + (int)sim_below((unsigned)sim.sentinel_count); }
static int pick_client(void) { return FIRST_CLIENT + (int)sim_below(CLIENTS); }
static int pick_endpoint(void)
{
    return sim_maybe(500) ? pick_node() : sim_maybe(700) ? pick_sentinel() : pick_client();
}

int64_t sim_after(int64_t ms)
{
    return sim.now_ms + ms < FAULT_PHASE_MS ? sim.now_ms + ms
           : sim.now_ms < FAULT_PHASE_MS    ? FAULT_PHASE_MS
                                            : sim.now_ms;
}

/* Returns a random end time for a fault. */
static int64_t pick_end_ms(void) { return sim_after(sim_below(sim_maybe(300) ? 100 : 2000)); }

static void extend(int64_t *until_ms, int64_t end_ms) { *until_ms = end_ms > *until_ms ? end_ms : *until_ms; }

/* --- processes and machines --- */

static void lose_unsynced(int at)
{
    struct disk_image *disk = &sim.nodes[at].disk;
    uint64_t from = sim_record_at(disk->synced)->index, to = sim_record_at(disk->tail)->index;
    disk->tail = disk->synced = sim_up_to(disk->tail, from + sim_below((unsigned)(to - from) + 1));
    disk->may_be_truncated |= !sim_has_bug(SHARD_KEEPS_INCARNATION);
    sim_trace("the log of n%d ends at index %" PRIu64, at, sim_record_at(disk->tail)->index);
    sim_check_in_sync_set();
}

void sim_end_process(int endpoint, bool has_power, int64_t start_ms)
{
    struct process *process = &sim.processes[endpoint];
    if (!process->alive)
        return;
    sim_trace("* %c%d %s", endpoint < NODES ? 'n' : 's', endpoint % NODES, has_power ? "is killed" : "loses power");
    if (endpoint < NODES) {
        sim_disk_interrupt(endpoint);
        sim_tier_close(endpoint);
    }
    if (endpoint < NODES && has_power)
        sim_links_close(endpoint);
    *process =
        (struct process){.has_power = has_power, .run = process->run + 1, .full_until_ms = process->full_until_ms};
    sim_schedule(start_ms, &(struct message){.kind = START, .to = endpoint});
    if (endpoint >= FIRST_SENTINEL)
        sim_sentinel_end(endpoint);
    else if (!has_power)
        lose_unsynced(endpoint);
}

void sim_crash(int endpoint, bool has_power) { sim_end_process(endpoint, has_power, pick_end_ms()); }

static void restart_machine(int at) { sim_crash(at, false); }

static void stop(int endpoint, int64_t end_ms)
{
    sim_trace("* %s is stopped until %" PRId64, sim_address_of(endpoint), end_ms);
    if (endpoint < NODES && sim.processes[endpoint].stopped_until_ms <= sim.now_ms)
        sim.nodes[endpoint].old_clock_ms = sim_clock_ms(endpoint);
    extend(&sim.processes[endpoint].stopped_until_ms, end_ms);
}

static void fill(int endpoint)
{
    extend(&sim.processes[endpoint].full_until_ms, pick_end_ms());
    sim_trace("* the disk of %s is full until %" PRId64, sim_address_of(endpoint),
              sim.processes[endpoint].full_until_ms);
}

void sim_cut_off(int endpoint, int first, int end, int64_t end_ms)
{
    sim_trace("* endpoint %d is cut off from endpoints %d to %d until %" PRId64, endpoint, first, end - 1, end_ms);
    for (int i = first; i < end; i++) {
        extend(&sim.cut_until_ms[endpoint][i], end_ms);
        extend(&sim.cut_until_ms[i][endpoint], end_ms);
    }
}

/* --- kinds of faults --- */

static void kill_node(void) { sim_crash(pick_node(), true); }
static void restart_node(void) { restart_machine(pick_node()); }
static void fill_node(void) { fill(pick_node()); }
static void kill_sentinel(void) { sim_crash(pick_sentinel(), sim_maybe(500)); }
static void stop_sentinel(void) { stop(pick_sentinel(), pick_end_ms()); }
static void fill_sentinel(void) { fill(pick_sentinel()); }
static void isolate_sentinel(void)
{
    sim_cut_off(pick_sentinel(), sim_maybe(500) ? 0 : FIRST_SENTINEL, ENDPOINTS, pick_end_ms());
}

/* Keeps a mount idle until shortly before `end_ms`. The mount then sends a request to the node that it used last. */
static void idle_mount_until(int64_t end_ms)
{
    sim.clients[CLIENTS - 1 - sim_below(MOUNTS)].idle_until_ms = end_ms - 100 - sim_below(200);
}

/* Returns the first endpoint that can still reach an isolated node: either all clients can, or only the mounts. In the
 * second case no uncommitted write blocks the mounts' reads. */
static int pick_partition_end(void) { return sim_maybe(600) ? FIRST_MOUNT : FIRST_CLIENT; }

static void isolate_node(void)
{
    int64_t end_ms = pick_end_ms();
    sim_cut_off(pick_node(), 0, sim_maybe(800) ? pick_partition_end() : ENDPOINTS, end_ms);
    idle_mount_until(end_ms);
}

static void stop_node(void)
{
    int at = pick_node();
    int64_t end_ms = pick_end_ms();
    stop(at, end_ms);
    idle_mount_until(end_ms);
    if (sim_maybe(400)) /* after the node resumes, only clients can reach it */
        sim_cut_off(at, 0, pick_partition_end(), sim_after(end_ms - sim.now_ms + 300));
}

/* Stops the primary until it has been replaced. When it resumes, only mounts can reach it, and a request from a mount
 * is waiting. */
static void stop_primary_for_long(void)
{
    int64_t end_ms = sim_after(sim.settings.down_after_ms + 700 + sim_below(700));
    stop(sim_primary(), end_ms);
    sim_cut_off(sim_primary(), 0, FIRST_MOUNT, sim_after(end_ms - sim.now_ms + 100));
    idle_mount_until(end_ms);
}

static void cut_one_way(void)
{
    int endpoint = pick_endpoint(), other = pick_endpoint();
    bool is_inbound = sim_maybe(500), to_all = sim_maybe(400);
    int64_t end_ms = pick_end_ms();
    sim_trace("* endpoint %d cannot %s %d%s until %" PRId64, endpoint, is_inbound ? "receive from" : "send to", other,
              to_all ? " or any other" : "", end_ms);
    for (int i = 0; i < ENDPOINTS; i++)
        if (to_all || i == other)
            extend(is_inbound ? &sim.cut_until_ms[i][endpoint] : &sim.cut_until_ms[endpoint][i], end_ms);
}

/* Makes the sentinels consider a healthy primary down. Around the time of their failover, replicas are killed, and the
 * primary may be cut off from the replicas but not from clients, so that two nodes might reply. */
static void raise_false_alarm(void)
{
    unsigned down_ms = sim.settings.down_after_ms;
    sim_cut_off(sim_primary(), FIRST_SENTINEL, FIRST_CLIENT, sim_after(down_ms + sim_below(2000)));
    if (sim_maybe(400))
        plan.kills_until_ms = sim_after(down_ms + 2000);
    if (sim_maybe(700))
        sim_schedule(sim_after(down_ms - 100 + sim_below(400)), &(struct message){.kind = ISOLATE});
    for (int i = 0; i < sim.node_count; i++)
        if (i != sim_primary() && sim_maybe(400))
            sim_schedule(sim_after(down_ms + sim_below(700)), &(struct message){.kind = KILL, .to = i});
}

void sim_faults_on_promise(int at)
{
    if (sim.now_ms < plan.kills_until_ms)
        sim_schedule(sim.now_ms + 1 + sim_below(30), &(struct message){.kind = KILL, .to = at});
}

static void restart_set(void)
{
    const struct shard_config *config = &sim.membership->config;
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync)
            restart_machine(sim_node_of(config->members[i].node));
}

/* Leaves the primary alone in the in-sync set, and may then cut its power. */
static void kill_replicas(void)
{
    for (int i = 0; i < sim.node_count; i++)
        if (i != sim_primary())
            sim_crash(i, true);
    if (sim_maybe(500))
        sim_schedule(sim_after(200 + sim_below(500)), &(struct message){.kind = RESTART, .to = sim_primary()});
}

static void switch_over(void) { sim_switch_over(sim_primary(), any_node()); }

/* Without sentinels and with min-in-sync 1, a promotion would always need --force. */
static void promote(void)
{
    if (sim.membership->group.registers_id || sim.min_in_sync > 1)
        sim_promote(any_node(), false);
}

static void replace_primary_manually(void)
{
    sim_cut_off(sim_primary(), 0, pick_partition_end(), sim_after(500 + sim_below(2000)));
    sim_schedule(sim_after(sim_below(1000)), &(struct message){.kind = PROMOTE});
}

/* A new member is on the same side of any partition as its primary. */
static void add_member(int at)
{
    int added = sim_add_member(at);
    for (int i = 0; added != NOWHERE && i < NODES; i++)
        sim.cut_until_ms[added][i] = sim.cut_until_ms[i][added] = i == at || i == added ? 0 : sim.cut_until_ms[at][i];
}

static void reconfigure(int at)
{
    unsigned kind = sim_below(3);
    if (kind == 0)
        add_member(at);
    else if (kind == 1)
        sim_forget_members(at);
    else
        sim_set_min_in_sync(at, 1 + sim_below(3));
}

static void reconfigure_any(void) { reconfigure(pick_node()); }

/* Splits the nodes into two sides, on both of which the operator tries to restore service. */
static void split_shard(void)
{
    unsigned side = 1u << sim_primary(), duration_ms = 2000 + sim_below(5000);
    while (sim_maybe(300))
        side |= 1u << any_node();
    for (int a = 0; a < sim.node_count; a++)
        for (int b = 0; b < sim.node_count; b++)
            if ((side >> a & 1) && !(side >> b & 1))
                sim_cut_off(a, b, b + 1, sim_after(duration_ms));
    if (sim_maybe(500))
        reconfigure(sim_primary());
    for (int i = 0; i < 3; i++) {
        int at = pick_node();
        sim_schedule(sim_after(sim_below(duration_ms)), &(struct message){.kind = RECONFIGURE, .to = at});
        sim_schedule(sim_after(sim_below(duration_ms / 2)), &(struct message){.kind = PROMOTE});
    }
}

/* Stops a node to take a disk image, which is later restored or started as a clone. */
static void take_image(void)
{
    int at = pick_node();
    if (at == CLONE)
        return;
    sim_end_process(at, true, sim_after(sim_below(300)));
    sim_take_image(at);
    sim_schedule(sim.now_ms + 500 + sim_below(2500), &(struct message){.kind = USE_IMAGE, .flag = sim_maybe(400)});
}

static void swap_addresses(void)
{
    int a = pick_node(), b = any_node();
    if (sim_has_copies())
        return;
    sim_crash(a, true);
    sim_crash(b, true);
    sim_swap_addresses(a, b);
}

static void move_node(void)
{
    int at = pick_node();
    if (sim_has_copies())
        return;
    sim_crash(at, true);
    sim_move(at, sim_maybe(500));
}

/* The latency lasts until the next fault of this kind, or the end of the fault phase. */
static void add_latency(void)
{
    int at = any_node();
    memset(sim.latency_ms, 0, sizeof sim.latency_ms);
    sim.latency_ms[at] = sim_below(FAR_MS_MAX);
    sim_trace("* n%d has a round-trip time of %u ms", at, 2 * sim.latency_ms[at]);
}

static void fail_network(void)
{
    int at = pick_node();
    enum network_fault_kind kind = sim_below(NETWORK_FAULT_KINDS);
    sim_network_fail(at, kind, sim_after(sim_below(8000)));
}

static void slow_down_link(void)
{
    int at = any_node();
    sim.transfer_until_ms[at] = pick_end_ms();
    sim_trace("* n%d receives a large record until %" PRId64, at, sim.transfer_until_ms[at]);
}

static int pick_disk(void) { return sim.sentinel_count && sim_maybe(300) ? pick_sentinel() : pick_node(); }
static unsigned pick_sync_ms(void) { return 20 + sim_below(sim_maybe(700) ? 400 : 2000); }
static void slow_down_disks(void) { sim_disks_slow_down(pick_sync_ms(), sim_after(sim_below(8000))); }
static void hang_disk(void) { sim_disk_hang(pick_disk(), sim_after(sim_below(2 * DISK_HUNG_MS))); }
static void fail_disk(void) { sim_disk_fail(pick_node(), sim_after(sim_below(5000))); }
static void limit_disk(void) { sim_disk_limit(pick_node(), sim_below(100), sim_after(sim_below(5000))); }

static void slow_down_disk(void)
{
    int endpoint = pick_disk();
    sim_disk_slow_down(endpoint, pick_sync_ms(), true, sim_after(sim_below(8000)));
    sim_trace("* a sync of %s takes up to %u ms", sim_address_of(endpoint), sim.disks[endpoint].sync_ms);
}

static void arm_sentinel_power_loss(void)
{
    int endpoint = pick_sentinel();
    if (sim.processes[endpoint].alive)
        sim_sentinel_arm_power_loss(endpoint);
}

static void kill_majority(void)
{
    int first = pick_sentinel(), count = sim_maybe(300) ? sim.sentinel_count : sim.sentinel_count / 2 + 1;
    for (int i = 0; i < count; i++)
        sim_end_process(FIRST_SENTINEL + (first + i) % sim.sentinel_count, sim_maybe(500), sim_after(sim_below(3000)));
}

static void wipe(int endpoint)
{
    if (!sim_sentinels_are_complete())
        return;
    sim_end_process(endpoint, true, sim_after(sim_below(300)));
    sim_trace("* %s has lost its disk", sim_address_of(endpoint));
    sim_sentinel_lose_disk(endpoint);
}

static void lose_disk(void) { wipe(pick_sentinel()); }

/* Changes the membership while a minority of the sentinels is cut off. One sentinel of the majority then loses its
 * disk, and the others are stopped. */
static void lose_deciding_disk(void)
{
    int64_t end_ms = sim_after(300 + sim_below(500));
    for (int i = sim.sentinel_count / 2 + 1; i < sim.sentinel_count; i++)
        sim_cut_off(FIRST_SENTINEL + i, 0, ENDPOINTS, end_ms);
    sim_crash(any_node(), true);
    sim_schedule(end_ms, &(struct message){.kind = WIPE, .to = FIRST_SENTINEL});
}

static void await_swap(void)
{
    plan.awaits_swap = true;
    sim_crash(any_node(), true);
}

/* Delays the compare-and-swap that readmits a member, stops that member, and may kill the primary. The swap then
 * arrives when it is obsolete. */
void sim_faults_on_swap(int at, const struct shard_config *wanted)
{
    for (uint32_t i = 0; plan.awaits_swap && !sim.faults_ended && i < wanted->count; i++) {
        if (!wanted->members[i].in_sync || sim.membership->config.members[i].in_sync)
            continue;
        plan.awaits_swap = false;
        sim.swaps_held_until_ms = sim_after(200 + sim_below(1000));
        sim_trace("* swaps are delayed until %" PRId64, sim.swaps_held_until_ms);
        stop(sim_node_of(wanted->members[i].node), sim_after(sim.swaps_held_until_ms - sim.now_ms + 100));
        if (sim_maybe(500))
            sim_schedule(sim_after(sim_below(50)), &(struct message){.kind = KILL, .to = at});
    }
}

/* Either cuts a mount off, so that it misses recalls, or keeps it idle until its session has ended and isolates the
 * primary just as the mount returns. */
static void disconnect_mount(void)
{
    int endpoint = FIRST_MOUNT + (int)sim_below(MOUNTS);
    int64_t back_ms = sim_after(sim.mount_lease_ms + 200 + sim_below(300));
    if (sim_maybe(400)) {
        sim_cut_off(endpoint, 0, FIRST_CLIENT, pick_end_ms());
        return;
    }
    sim.clients[endpoint - FIRST_CLIENT].idle_until_ms = back_ms;
    sim_schedule(back_ms, &(struct message){.kind = ISOLATE});
}

/* The weight of each fault in each profile. The profiles are: everything, processes, machines, false alarms, sentinels,
 * switchovers, the network, failovers, disk images, addresses and latency, no sentinels, slow disks. */
static const struct {
    void (*cause)(void);
    unsigned weights[SHARD_PROFILES];
} kinds[] = {
    {kill_node, {4, 20, 4, 2, 4, 4, 4, 10, 4, 3, 10, 4}},
    {restart_node, {3, 1, 12, 1, 2, 2, 1, 6, 3, 1, 4, 3}},
    {stop_node, {4, 4, 1, 6, 2, 3, 3, 10, 1, 2, 6, 4}},
    {fill_node, {2, 2, 2, 1, 1, 2, 1, 1, 1, 1, 2, 2}},
    {isolate_node, {3, 3, 2, 4, 2, 3, 8, 10, 3, 2, 6, 3}},
    {cut_one_way, {4, 4, 2, 2, 4, 4, 16, 1, 1, 2, 4, 4}},
    {raise_false_alarm, {3, 2, 1, 20, 2, 2, 3, 4, 1, 1, 0, 3}},
    {restart_set, {1, 0, 7, 0, 0, 0, 0, 0, 2, 0, 2, 1}},
    {kill_replicas, {1, 3, 8, 0, 1, 1, 1, 0, 3, 0, 2, 1}},
    {switch_over, {3, 2, 2, 1, 6, 30, 2, 1, 2, 2, 6, 3}},
    {kill_sentinel, {2, 2, 1, 1, 8, 1, 1, 1, 1, 1, 0, 2}},
    {arm_sentinel_power_loss, {1, 0, 1, 0, 6, 1, 0, 0, 0, 0, 0, 1}},
    {stop_sentinel, {2, 4, 1, 2, 4, 2, 2, 1, 0, 0, 0, 2}},
    {fill_sentinel, {1, 1, 0, 0, 4, 1, 0, 0, 0, 0, 0, 1}},
    {isolate_sentinel, {1, 2, 0, 1, 6, 1, 4, 0, 0, 0, 0, 1}},
    {kill_majority, {1, 1, 1, 0, 3, 1, 0, 0, 0, 0, 0, 1}},
    {lose_disk, {1, 0, 0, 0, 6, 0, 1, 0, 0, 0, 0, 1}},
    {disconnect_mount, {2, 1, 1, 2, 0, 2, 12, 2, 0, 0, 1, 2}},
    {stop_primary_for_long, {1, 0, 0, 1, 0, 1, 0, 10, 0, 0, 0, 1}},
    {await_swap, {2, 10, 1, 1, 1, 1, 1, 1, 0, 0, 0, 2}},
    {lose_deciding_disk, {1, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 1}},
    {promote, {1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 4, 1}},
    {replace_primary_manually, {1, 0, 0, 0, 0, 0, 0, 1, 0, 0, 10, 1}},
    {reconfigure_any, {[SHARD_PROFILE_NO_SENTINELS] = 8}},
    {split_shard, {[SHARD_PROFILE_NO_SENTINELS] = 12}},
    {take_image, {1, 0, 1, 0, 0, 0, 0, 0, 16, 0, 0, 1}},
    {swap_addresses, {1, 0, 0, 0, 0, 0, 0, 0, 0, 8, 2, 1}},
    {move_node, {1, 0, 0, 0, 0, 0, 0, 0, 0, 8, 2, 1}},
    {add_latency, {1, 0, 0, 0, 0, 0, 2, 0, 0, 6, 2, 1}},
    {fail_network, {2, 0, 1, 1, 0, 1, 10, 1, 0, 4, 2, 1}},
    {slow_down_link, {1, 0, 0, 0, 0, 0, 2, 0, 0, 6, 2, 1}},
    {slow_down_disks, {1, 1, 1, 1, 1, 1, 0, 1, 1, 0, 3, 10}},
    {slow_down_disk, {1, 1, 1, 1, 1, 1, 0, 1, 1, 0, 3, 6}},
    {hang_disk, {1, 1, 1, 1, 1, 1, 0, 1, 1, 0, 2, 8}},
    {limit_disk, {1, 0, 1, 0, 0, 1, 0, 1, 0, 0, 1, 5}},
    {fail_disk, {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 8}},
};

enum { KINDS = sizeof kinds / sizeof *kinds };

/* In a quarter of the runs, faults start before the registers are bootstrapped and the shard is enrolled. */
void sim_faults_begin(unsigned profile)
{
    plan.profile = profile;
    plan.awaits_swap = false;
    plan.kills_until_ms = 0;
    plan.gap_ms = 300 + sim_below(1500);
    plan.next_ms = sim_maybe(250) ? sim_below(100) : 1500;
}

void sim_faults_tick(void)
{
    unsigned sum = 0, kind = 0;
    if (sim.now_ms < plan.next_ms)
        return;
    plan.next_ms = sim.now_ms + 1 + sim_below(sim_maybe(400) ? 200 : plan.gap_ms);
    for (unsigned i = 0; i < KINDS; i++)
        sum += kinds[i].weights[plan.profile];
    for (unsigned drawn = sim_below(sum); drawn >= kinds[kind].weights[plan.profile]; kind++)
        drawn -= kinds[kind].weights[plan.profile];
    sim.result->counts.faults++;
    kinds[kind].cause();
}

void sim_on_planned_fault(const struct message *message)
{
    if (message->kind == KILL) {
        sim_end_process(message->to, true, sim_after(sim_below(50)));
    } else if (message->kind == RESTART) {
        restart_machine(message->to);
    } else if (message->kind == USE_IMAGE) {
        sim_use_image(message->flag);
    } else if (message->kind == PROMOTE) {
        promote();
    } else if (message->kind == RECONFIGURE) {
        reconfigure(message->to);
    } else if (message->kind == ISOLATE) {
        sim_cut_off(sim_primary(), 0, pick_partition_end(), sim_after(400 + sim_below(1600)));
    } else {
        wipe(message->to);
        for (int i = 1; i <= sim.sentinel_count / 2; i++)
            stop(FIRST_SENTINEL + i, pick_end_ms());
    }
}

/* Cuts one direction between `endpoint` and all other endpoints. */
static void cut_permanently(int endpoint, bool is_inbound)
{
    sim_trace("* endpoint %d cannot %s any other", endpoint, is_inbound ? "receive from" : "send to");
    for (int i = 0; i < ENDPOINTS; i++)
        *(is_inbound ? &sim.cut_until_ms[i][endpoint] : &sim.cut_until_ms[endpoint][i]) = HORIZON_MS;
}

static void fail_permanently(int endpoint, unsigned kind)
{
    if (kind < 2)
        sim_end_process(endpoint, kind, HORIZON_MS);
    else if (kind == 2)
        stop(endpoint, HORIZON_MS);
    else if (kind == 3)
        sim_cut_off(endpoint, 0, ENDPOINTS, HORIZON_MS);
    else
        cut_permanently(endpoint, kind == 4);
}

/* Fails a node, a sentinel, a machine that hosts one of each, or one link. A machine that can send but not receive gets
 * a longer limit: its primary's heartbeats delay the promises, and a swap may then wait for its sentinel.
 * So does a shard in which several restarted members have yet to renew their incarnations, by two swaps each. */
int sim_single_failure(void)
{
    unsigned kind = sim_below(6), victim = sim_below(10);
    int at = pick_node(), other = sim_maybe(500) ? any_node() : pick_sentinel();
    int renewals = 0;
    for (int i = 0; i < sim.node_count; i++)
        renewals += sim.nodes[i].member.file.next_incarnation != 0;
    if (victim < 7)
        fail_permanently(at, kind);
    if (victim >= 3 && victim < 8)
        fail_permanently(pick_sentinel(), kind);
    if (victim >= 8)
        sim_cut_off(at, other, other + 1, HORIZON_MS);
    return (kind == 4 && victim >= 3 && victim < 7) || renewals > 2 ? 1500 : 1000;
}
