/* The faults of a storm. Each ends by itself, and hosts are cut off so seldom that no mount loses its session. Lost and
 * late messages are in cluster_conns.c and cluster_operator.c. */
#include "tests/sim/cluster/cluster_internal.h"

enum { CUT_MS = 800, CUT_PAUSE_MS = 1500 };

/* Mostly one that is in a move. */
static struct sim_shard *victim(void)
{
    if (universe.map->migration_count && sim_below(3)) {
        const struct map_migration *move = &universe.map->migrations[sim_below(universe.map->migration_count)];
        return universe.shards[sim_below(2) ? move->from : move->to];
    }
    return universe.shards[universe.map->shards[sim_below(universe.map->shard_count)].number];
}

static void cut(struct host *host, const char *kind, unsigned number)
{
    if (universe.now_ms < universe.next_cut_ms)
        return;
    host->cut_until_ms = universe.now_ms + sim_below(CUT_MS);
    universe.next_cut_ms = host->cut_until_ms + CUT_PAUSE_MS;
    universe_say("%s %u is cut off until %" PRId64, kind, number, host->cut_until_ms);
}

static void on_fail_over(void *subject, uint64_t number, struct bytes bytes)
{
    struct sim_shard *shard = subject;
    (void)number, (void)bytes;
    if (shard->primary && universe.is_stormy)
        sim_shard_fail_over(shard);
}

static void stall(struct sim_shard *shard, unsigned length_ms)
{
    shard->stalled_until_ms = universe.now_ms + length_ms;
    universe_say("shard %u commits nothing until %" PRId64, shard->number, shard->stalled_until_ms);
}

static void strike(struct sim_shard *shard)
{
    unsigned choice = sim_below(12), length_ms = 1 + sim_below(150), user = sim_below(SIM_USERS);
    universe.result.counts.faults += choice > 5;
    if (choice < 2) {
        sim_shard_fail_over(shard);
    } else if (choice < 5) { /* so that the failover loses much */
        stall(shard, length_ms);
        sim_later(length_ms - 1, on_fail_over, shard);
    } else if (choice == 5) {
        sim_shard_resume(shard);
    } else if (choice == 6) {
        stall(shard, 3 * length_ms);
    } else if (choice == 7) {
        cut(&shard->host, "shard", shard->number);
    } else if (choice == 8) {
        cut(&universe.users[user].host, "user", user);
    } else if (choice == 9) {
        universe.register_silent_until_ms = universe.now_ms + 5 * length_ms;
        universe_say("the register is silent until %" PRId64, universe.register_silent_until_ms);
    } else {
        lines_break(shard->primary);
    }
}

static void on_fault(void *subject, uint64_t number, struct bytes bytes)
{
    struct sim_shard *shard = victim();
    (void)subject, (void)number, (void)bytes;
    if (!universe.is_stormy)
        return;
    if (shard->primary && sim_below(5) == 0)
        taking_begin(shard->primary);
    else if (shard->primary)
        strike(shard);
    faults_start();
}

void faults_start(void) { sim_later(1 + sim_below(2 * universe.fault_ms), on_fault, NULL); }
