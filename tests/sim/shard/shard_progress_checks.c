/* Failover checks that a healthy majority makes progress, and that load does not change the primary. */
#include "tests/sim/shard/shard_internal.h"

enum { SETTLE_MS = 8000, RATE_MS = 2000, RESUME_MS = 3000, RECOVER_MS = 10000, OBSERVE_MS = 5000 };

uint64_t sim_count_writes(int64_t ms, int64_t pause_ms)
{
    uint64_t first = sim.result->counts.writes, last = first;
    for (int64_t last_ms = sim.now_ms, end_ms = sim.now_ms + ms; !sim.result->violation[0] && sim.now_ms < end_ms;) {
        sim_advance_1ms();
        last_ms = sim.result->counts.writes > last ? sim.now_ms : last_ms;
        last = sim.result->counts.writes;
        if (sim.now_ms - last_ms > pause_ms)
            sim_fail("no write for %" PRId64 " ms, although a majority is healthy", pause_ms);
    }
    return last - first;
}

static int any_replica(void)
{
    return (sim_primary() + 1 + (int)sim_below((unsigned)sim.node_count - 1)) % sim.node_count;
}

static void one_hosts_network_fails(void)
{
    enum network_fault_kind kind = sim_below(NETWORK_FAULT_KINDS);
    uint64_t before = sim_count_writes(RATE_MS, RESUME_MS);
    sim_network_fail(sim_maybe(700) ? sim_primary() : any_replica(), kind, HORIZON_MS);
    int slack = kind == NETWORK_LOSS ? 2 : 1; /* random loss misses the targets in a few runs of a thousand */
    sim_count_writes(slack * RECOVER_MS, slack * RESUME_MS);
    uint64_t primaries = sim.result->counts.primaries, after = sim_count_writes(RATE_MS, RESUME_MS);
    if (2 * after < before)
        sim_fail("after one host's network fault, %" PRIu64 " of %" PRIu64 " writes remain", after, before);
    if (sim.result->counts.primaries != primaries)
        sim_fail("the primary still changes long after one host's network fault");
}

/* The sentinels still reach every node. */
static void primary_loses_its_replicas(void)
{
    sim_cut_off(sim_primary(), 0, NODES, HORIZON_MS);
    sim_count_writes(OBSERVE_MS, RESUME_MS);
}

static void primary_is_loaded(void)
{
    uint64_t primaries = sim.result->counts.primaries;
    for (int64_t end_ms = sim.now_ms + OBSERVE_MS; !sim.result->violation[0] && sim.now_ms < end_ms;) {
        int64_t busy_ms = sim_below(200);
        sim.processes[sim_primary()].stopped_until_ms = sim.now_ms + busy_ms;
        sim_count_writes(busy_ms + 100 + sim_below(200), RESUME_MS);
    }
    if (sim.result->counts.primaries != primaries)
        sim_fail("a loaded primary was replaced");
}

static void one_machine_returns_late(void)
{
    uint64_t divergences = sim.result->counts.divergences;
    int missing = (int)sim_below((unsigned)sim.node_count);
    sim_count_writes(RATE_MS, RESUME_MS); /* the members record that their logs are synced */
    for (int i = 0; i < sim.node_count; i++)
        sim_end_process(i, false, sim.now_ms + (i == missing ? RECOVER_MS : 1 + sim_below(300)));
    sim_count_writes(RECOVER_MS + OBSERVE_MS, RECOVER_MS - RATE_MS);
    if (sim.result->counts.divergences != divergences ||
        shard_config_count_in_sync(&sim.membership->config) < (uint32_t)sim.node_count)
        sim_fail("n%d does not rejoin by itself after a power failure", missing);
}

static bool has_penalty(int at)
{
    for (int i = 0; i < SENTINELS_MAX; i++) {
        const struct received_report *entry = &sim.nodes[at].member.links.reports[i];
        for (uint32_t k = 0; sim_clock_ms(at) - entry->recv_ms < RATE_MS && k < entry->report.count; k++)
            if (entry->report.ratings[k].penalty)
                return true;
    }
    return false;
}

void sim_await_clean_links(void)
{
    for (int64_t end_ms = sim.now_ms + SETTLE_MS; !sim.result->violation[0] && has_penalty(sim_primary());) {
        if (sim.now_ms >= end_ms)
            sim_fail("a healthy link keeps its penalty");
        sim_count_writes(200, RESUME_MS);
    }
}

void sim_run_progress_check(void)
{
    for (int i = 0; i < NODES; i++)
        sim.nodes[i].member.links.hold_ms = 0; /* a hold time from the fault phase would outlast the run */
    if (sim.nodes[sim_primary()].member.options.syncs_writes)
        one_machine_returns_late();
    else if (sim_maybe(800))
        one_hosts_network_fails();
    else if (sim_maybe(500))
        primary_loses_its_replicas();
    else
        primary_is_loaded();
}
