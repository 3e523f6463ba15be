/* Failover checks for a healthy store with the setting `members` and much data: a short disturbance stops the writes
 * for little longer than it lasts.
 */
#include "tests/sim/shard/shard_internal.h"

enum { LOAD_MS = 6000, RESTART_MS = 100, FAULT_MS = 1000, RESUME_MS = 1500 };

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

void sim_run_outage_check(void)
{
    static void (*const checks[])(void) = {network_fails_during_a_restart, primary_dies_during_a_restart};
    sim.load_ms = LOAD_MS;
    checks[sim_below(sizeof checks / sizeof *checks)]();
}
