/* Failover checks for a healthy store with the setting `members` and much data: a short disturbance stops the writes
 * for little longer than it lasts, and slow members keep serving.
 */
#include "tests/sim/shard/shard_internal.h"

enum { LOAD_MS = 6000, RESTART_MS = 100, FAULT_MS = 1000, RESUME_MS = 1500 };
enum { SLOW_MS = 8000, SLOW_PAUSE_MS = 4000, STRETCHED_FAILOVER_MS = 3500, CALM_FAILOVER_MS = 1000, EPOCHS_MAX = 2 };

static bool is_running(void) { return !sim.result->violation[0]; }

static int next_node(int at) { return (at + 1) % sim.node_count; }

/* Returns the endpoint after the last one that the node's machine has: the node itself, and perhaps a sentinel. */
static int machine_end(int at) { return at < sim.sentinel_count ? FIRST_SENTINEL + at + 1 : at + 1; }

static void end_machine(int at, bool has_power, int64_t start_ms)
{
    for (int endpoint = at; endpoint < machine_end(at); endpoint += FIRST_SENTINEL)
        sim_end_process(endpoint, has_power, start_ms);
}

/* As in a rolling upgrade. */
static void network_fails_during_a_restart(void)
{
    int primary = sim_primary();
    end_machine(next_node(primary), true, sim.now_ms + RESTART_MS);
    sim_count_writes(FAULT_MS + sim_below(FAULT_MS), RESUME_MS);
    for (int endpoint = primary; endpoint < machine_end(primary); endpoint += FIRST_SENTINEL)
        sim_cut_off(endpoint, 0, ENDPOINTS, sim.now_ms + FAULT_MS);
    sim_count_writes(LOAD_MS, RESUME_MS);
}

/* The failover must follow once the member has loaded its data. */
static void primary_dies_during_a_restart(void)
{
    end_machine(next_node(sim_primary()), true, sim.now_ms + RESTART_MS);
    sim_count_writes(FAULT_MS, RESUME_MS);
    end_machine(sim_primary(), sim_maybe(500), HORIZON_MS);
    sim_count_writes(LOAD_MS + RESUME_MS, LOAD_MS);
}

/* The primary's last records reach only the replicas with a worse priority. */
static void primary_dies_beside_a_preferred_replica(void)
{
    int primary = sim_primary(), preferred = next_node(primary);
    sim.nodes[preferred].member.options.priority = 1;
    sim_cut_off(primary, preferred, preferred + 1, HORIZON_MS);
    sim_count_writes(SHARD_HEARTBEAT_MS, RESUME_MS);
    end_machine(primary, true, HORIZON_MS);
    sim_count_writes(2 * RESUME_MS, CALM_FAILOVER_MS);
}

/* --- slow members --- */

static bool has_stretched_promise(void)
{
    for (int at = 0; at < sim.node_count; at++)
        if (sim.nodes[at].member.shard.promised_lease_ms > sim.times.lease_ms && at != sim_primary())
            return true;
    return false;
}

void sim_end_stretch(void)
{
    struct stretch *stretch = &sim.nodes[sim_primary()].member.shard.stretch;
    stretch->since_ms -= STRETCH_PERIOD_MS; /* waiting for the period would take most of a run */
    stretch->age_max_ms = 0;
    for (int64_t end_ms = sim.now_ms + 2 * STRETCH_MS_MAX; is_running() && has_stretched_promise();) {
        if (sim.now_ms >= end_ms)
            sim_fail("the lease stays stretched in calm conditions");
        sim_count_writes(100, RESUME_MS);
    }
}

static void expect_few_epochs(uint64_t before, const char *fault)
{
    if (sim.membership->config.epoch > before + EPOCHS_MAX)
        sim_fail("%s has caused %" PRIu64 " new epochs", fault, sim.membership->config.epoch - before);
}

static void expect_failover(int64_t limit_ms)
{
    end_machine(sim_primary(), sim_maybe(500), HORIZON_MS);
    sim_count_writes(limit_ms + RESUME_MS, limit_ms);
}

/* Each machine runs for a tenth of a second, and then stalls for 0.2 to 0.4 s. */
static void all_members_stall(void)
{
    uint64_t epoch = sim.membership->config.epoch;
    int64_t next_ms[NODES] = {0};
    sim.load_ms = 0;
    for (int64_t start_ms = sim.now_ms; is_running() && sim.now_ms < start_ms + SLOW_MS; sim_advance_1ms())
        for (int at = 0; at < sim.node_count; at++) {
            if (sim.now_ms < next_ms[at])
                continue;
            int64_t resume_ms = sim.now_ms + 200 + sim_below(200);
            for (int endpoint = at; endpoint < machine_end(at); endpoint += FIRST_SENTINEL)
                sim.processes[endpoint].stopped_until_ms = resume_ms;
            next_ms[at] = resume_ms + sim_below(200);
        }
    expect_few_epochs(epoch, "the stalls of all members");
    sim_count_writes(RESUME_MS + FAULT_MS, SLOW_PAUSE_MS);
    if (sim_maybe(500)) {
        expect_failover(STRETCHED_FAILOVER_MS);
        return;
    }
    sim_end_stretch();
    expect_failover(CALM_FAILOVER_MS);
}

/* Sets the value that repeated stalls of 2 s would cause, and runs until the replicas have promised it. */
static void stretch_to_maximum(void)
{
    stretch_set(&sim.nodes[sim_primary()].member.shard.stretch, STRETCH_MS_MAX, sim_clock_ms(sim_primary()));
    sim_count_writes(FAULT_MS + sim_below(SHARD_HEARTBEAT_MS), RESUME_MS);
    if (!has_stretched_promise())
        sim_fail("no replica promises the stretched lease");
}

static void primary_dies_with_longest_lease(void)
{
    stretch_to_maximum();
    expect_failover(STRETCHED_FAILOVER_MS);
}

/* A sentinel waits only briefly for a better candidate, and long leases may end further apart than that. It may
 * therefore elect the member with the full disk, which must then switch over. min-in-sync keeps that member in the
 * in-sync set, and it has the best priority. */
static void full_disk_with_longest_lease(void)
{
    int primary = sim_primary(), full = next_node(primary);
    stretch_to_maximum();
    member_set_min_in_sync(&sim.nodes[primary].member, (uint32_t)sim.node_count);
    sim.nodes[full].member.options.priority = 1;
    sim_disk_limit(full, RESERVED_RECORDS - 1, HORIZON_MS);
    sim_count_writes(RESUME_MS, RESUME_MS);
    end_machine(primary, true, HORIZON_MS);
    sim_count_writes(STRETCHED_FAILOVER_MS + 1, STRETCHED_FAILOVER_MS);
    if (sim_primary() == full)
        sim_fail("n%d stays the primary, although its disk is full", full);
    sim_count_writes(RESUME_MS, CALM_FAILOVER_MS);
}

/* The round trip between any two machines takes 300 ms. */
static void members_are_distant(void)
{
    uint64_t epoch = sim.membership->config.epoch;
    sim.load_ms = 0;
    for (int endpoint = 0; endpoint < FIRST_CLIENT; endpoint++)
        sim.latency_ms[endpoint] = 75;
    sim_count_writes(SLOW_MS, SLOW_MS);
    sim_count_writes(SLOW_MS, RESUME_MS);
    expect_few_epochs(epoch, "the distance");
}

void sim_run_outage_check(void)
{
    static void (*const checks[])(void) = {network_fails_during_a_restart,
                                           primary_dies_during_a_restart,
                                           primary_dies_beside_a_preferred_replica,
                                           all_members_stall,
                                           primary_dies_with_longest_lease,
                                           full_disk_with_longest_lease,
                                           members_are_distant};
    sim.load_ms = LOAD_MS;
    sim.keeps_logs = true; /* a full sync would be a second fault */
    checks[sim_below(sizeof checks / sizeof *checks)]();
}
