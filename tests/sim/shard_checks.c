/* What has to hold in a simulated shard at each moment, judged by somebody who sees everything. */
#include "tests/sim/shard_parts.h"

#include <stdio.h>

static bool is_whole(const struct shard_member *member)
{
    return member->in_sync && member->incarnation == sim.nodes[sim_node_of(member->node)].incarnation;
}

void sim_check_set(void)
{
    const struct shard_config *config = &sim.roster->config;
    for (const struct shard_member *member = config->members; member < config->members + config->count; member++)
        if (is_whole(member) && !sim_holds(sim.nodes[sim_node_of(member->node)].tail, sim.top))
            sim_fail("n%d is in sync, and lacks (%" PRIu64 ", %" PRIu64 "), which was committed or answered",
                     sim_node_of(member->node), sim_record_at(sim.top)->epoch, sim_record_at(sim.top)->index);
}

void sim_expose(uint32_t record, const char *how)
{
    const struct record *exposed = sim_record_at(record);
    if (sim_holds(sim.top, record) || exposed->epoch < sim.salvaged_epoch) /* a deposed primary may be late */
        return;
    if (!sim_holds(record, sim.top))
        sim_fail("%s shows (%" PRIu64 ", %" PRIu64 "), which is not in the log that was shown before", how,
                 exposed->epoch, exposed->index);
    sim.top = record;
    sim.may_lose = false;
    sim_check_set();
}

void sim_check_primary(int at)
{
    const struct node *node = &sim.nodes[at];
    if (sim.roster->config.epoch == node->shard.epoch && !sim_holds(node->tail, sim.top))
        sim_fail("the new primary of epoch %" PRIu64 " lacks (%" PRIu64 ", %" PRIu64 "), which was committed",
                 node->shard.epoch, sim_record_at(sim.top)->epoch, sim_record_at(sim.top)->index);
    for (int i = 0; i < sim.node_count; i++)
        if (sim.processes[i].alive && sim.nodes[i].shard.epoch < node->shard.epoch && sim_node_serves(i))
            sim_fail("n%d begins epoch %" PRIu64 " while n%d has a lease", at, node->shard.epoch, i);
}

void sim_check_read(const struct waiter *waiter)
{
    if (waiter->record < waiter->floor && sim_record_at(waiter->floor)->epoch >= sim.salvaged_epoch)
        sim_fail("a read is answered with index %" PRIu64 ", but %" PRIu64 " had been seen before it began",
                 sim_record_at(waiter->record)->index, sim_record_at(waiter->floor)->index);
}

void sim_check_answer(const struct client *client, uint32_t record)
{
    if (client->reads ? record < client->floor : record <= client->floor)
        sim_fail("a %s gives index %" PRIu64 ", but %" PRIu64 " had been seen before it began",
                 client->reads ? "read" : "write", sim_record_at(record)->index, sim_record_at(client->floor)->index);
    for (uint32_t other = record; !client->reads && other > client->floor;) {
        other = sim_record_at(other)->parent;
        if (sim_record_at(other)->client == sim_record_at(record)->client && sim_record_at(other)->op == client->op)
            sim_fail("the write of index %" PRIu64 " was made before", sim_record_at(record)->index);
    }
    if (!sim_holds(sim.top, record))
        return; /* a salvage has lost it while the answer was on its way */
    sim.seen = record > sim.seen ? record : sim.seen;
    if (!client->reads && record > sim.written)
        sim.written = record;
}

/* --- rosters --- */

static void say_roster(const struct shard_config *config)
{
    static const char *const causes[] = {"renewed", "handed over", "failed over", "salvaged"};
    char set[128] = "";
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync)
            snprintf(set + strlen(set), sizeof set - strlen(set), " n%d.%" PRIu64, sim_node_of(config->members[i].node),
                     config->members[i].incarnation);
    sim_say("version %" PRIu64 ": epoch %" PRIu64 " (%s), primary n%d, in sync%s", config->version, config->epoch,
            causes[config->cause], sim_node_of(config->primary), set);
}

static void forget_beyond(uint32_t tail)
{
    sim.top = sim_common(sim.top, tail);
    sim.seen = sim_record_at(sim_common(sim.seen, tail))->last_write;
    sim.written = sim_record_at(sim_common(sim.written, tail))->last_write;
    for (int i = 0; i < CLIENTS; i++)
        sim.clients[i].floor = sim_record_at(sim_common(sim.clients[i].floor, tail))->last_write;
}

/* A set of one has synced all that it has committed, so even its salvage loses nothing. */
static void check_salvage(const struct shard_config *before, const struct shard_config *config)
{
    unsigned in_sync = 0;
    for (const struct shard_member *member = before->members; member < before->members + before->count; member++) {
        in_sync += member->in_sync;
        if (is_whole(member) && before->cause != SHARD_SALVAGED)
            sim_fail("epoch %" PRIu64 " is salvaged, although n%d has everything", config->epoch,
                     sim_node_of(member->node));
    }
    sim.may_lose |= in_sync > 1;
    if (!sim.may_lose)
        return;
    sim.salvaged_epoch = config->epoch;
    forget_beyond(sim.nodes[sim_node_of(config->primary)].tail);
}

static void check_epoch(const struct shard_config *before, const struct shard_config *config)
{
    bool is_another = config->primary != before->primary;
    if (config->epoch < before->epoch || (is_another && config->epoch == before->epoch))
        sim_fail("epoch %" PRIu64 " of n%d follows epoch %" PRIu64 " of n%d", config->epoch,
                 sim_node_of(config->primary), before->epoch, sim_node_of(before->primary));
    if (config->epoch == before->epoch)
        return;
    sim.result->counts.primaries += is_another;
    if (is_another && config->cause != SHARD_HANDED && !sim.nodes[sim_node_of(config->primary)].priority)
        sim_fail("n%d is named, although its priority is 0", sim_node_of(config->primary));
    if (config->cause == SHARD_SALVAGED)
        check_salvage(before, config);
}

void sim_check_roster(const struct roster *roster)
{
    const struct shard_config *before = &sim.roster->config;
    if (roster->config.version == before->version && roster != sim.roster)
        sim_fail("there are two rosters of version %" PRIu64, before->version);
    if (roster->config.version <= before->version)
        return;
    if (sim.tells)
        say_roster(&roster->config);
    check_epoch(before, &roster->config);
    sim.roster = roster;
    sim_check_set();
}
