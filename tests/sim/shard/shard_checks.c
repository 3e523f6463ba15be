/* The invariants of a simulated shard, checked with access to the state of every node. */
#include "tests/sim/shard/shard_internal.h"

#include <stdio.h>

static const struct shard_file *file_of(int at)
{
    return sim.processes[at].alive ? &sim.nodes[at].member.file : &sim.nodes[at].disk.file;
}

static bool has_incarnation(int at, const struct shard_member *member)
{
    const struct shard_file *file = file_of(at);
    return file->node == member->node &&
           (file->incarnation == member->incarnation || file->next_incarnation == member->incarnation);
}

int sim_holder_of(const struct shard_member *member)
{
    int original = sim_node_of(member->node);
    return sim.has_clone && has_incarnation(CLONE, member) && !has_incarnation(original, member) ? CLONE : original;
}

int sim_primary(void)
{
    return sim_holder_of(shard_config_find(&sim.membership->config, sim.membership->config.primary));
}

static bool has_all_records(const struct shard_member *member)
{
    int at = sim_holder_of(member);
    const struct disk_image *disk = &sim.nodes[at].disk;
    bool has_started = sim.processes[at].alive && sim.nodes[at].member.in_shard;
    return member->in_sync && has_incarnation(at, member) && !disk->is_rolled_back &&
           (has_started || !(disk->may_be_truncated || disk->is_file_copy));
}

void sim_check_in_sync_set(void)
{
    const struct shard_config *config = &sim.membership->config;
    for (const struct shard_member *member = config->members; member < config->members + config->count; member++)
        if (has_all_records(member) && !sim_holds(sim.nodes[sim_holder_of(member)].disk.tail, sim.top))
            sim_fail("n%d is in sync but lacks (%" PRIu64 ", %" PRIu64 "), which was committed or returned to a client",
                     sim_holder_of(member), sim_record_at(sim.top)->epoch, sim_record_at(sim.top)->index);
}

void sim_check_commit(int at)
{
    struct node *node = &sim.nodes[at];
    uint64_t committed = node->member.shard.committed, epoch = node->member.shard.epoch;
    if (epoch == node->last_epoch && committed && committed < node->last_committed)
        sim_fail("the commit index of n%d fell from %" PRIu64 " to %" PRIu64, at, node->last_committed, committed);
    if (member_releasable_index(&node->member, 0))
        sim_expose(sim_up_to(node->disk.tail, committed), "a commit");
    node->last_epoch = epoch;
    node->last_committed = committed;
    if (node->disk.is_old && node->primary_link.is_accepted && sim_holds(node->disk.tail, sim.top))
        node->disk.is_old = node->disk.is_rolled_back = false;
}

void sim_check_truncation(int at, uint32_t common)
{
    const struct sim_record *known = sim_record_at(sim.nodes[at].knows_committed);
    if (!sim_holds(common, sim.nodes[at].knows_committed) && !sim.is_forced)
        sim_fail("n%d discards the committed record (%" PRIu64 ", %" PRIu64 ")", at, known->epoch, known->index);
    sim.nodes[at].knows_committed = sim_common(sim.nodes[at].knows_committed, common);
}

/* An outdated primary discards the records of its own epochs, so none of them may be an acknowledged write. */
void sim_check_step_down(int at)
{
    const struct node *node = &sim.nodes[at];
    const struct sim_record *written = sim_record_at(sim_record_at(sim.top)->last_write);
    if (node->member.file.state != DISK_OUTDATED)
        return;
    if (written->author == at && written->epoch == node->member.shard.epoch)
        sim_fail("n%d discards the acknowledged write at index %" PRIu64, at, written->index);
    sim.may_lose |= sim.unclean_epoch != 0;
}

void sim_expose(uint32_t record, const char *how)
{
    const struct sim_record *exposed = sim_record_at(record);
    if (sim_holds(sim.top, record) || exposed->epoch < sim.unclean_epoch) /* a deposed primary may reply late */
        return;
    if (!sim_holds(record, sim.top))
        sim_fail("%s exposes (%" PRIu64 ", %" PRIu64 "), which diverges from the log exposed earlier", how,
                 exposed->epoch, exposed->index);
    sim.top = record;
    sim.may_lose = false;
    sim_check_in_sync_set();
}

void sim_check_primary(int at)
{
    const struct node *node = &sim.nodes[at];
    uint64_t epoch = node->member.shard.epoch;
    if (sim.membership->config.epoch == epoch && !node->disk.is_rolled_back && !sim_holds(node->disk.tail, sim.top))
        sim_fail("the new primary of epoch %" PRIu64 " lacks (%" PRIu64 ", %" PRIu64 "), which was committed", epoch,
                 sim_record_at(sim.top)->epoch, sim_record_at(sim.top)->index);
    for (int i = 0; i < NODES; i++)
        if (i != at && sim.processes[i].alive && sim.nodes[i].member.shard.epoch < epoch && sim_node_serves(i))
            sim_fail("n%d starts epoch %" PRIu64 " while n%d has a lease", at, epoch, i);
}

void sim_check_read(const struct waiter *waiter)
{
    if (waiter->record < waiter->floor && sim_record_at(waiter->floor)->epoch >= sim.unclean_epoch)
        sim_fail("a read is served at index %" PRIu64 ", but %" PRIu64 " had been seen before it started",
                 sim_record_at(waiter->record)->index, sim_record_at(waiter->floor)->index);
}

void sim_check_reply(const struct client *client, uint32_t record)
{
    if (client->reads ? record < client->floor : record <= client->floor)
        sim_fail("a %s returns index %" PRIu64 ", but %" PRIu64 " had been seen before it started",
                 client->reads ? "read" : "write", sim_record_at(record)->index, sim_record_at(client->floor)->index);
    for (uint32_t other = record; !client->reads && other > client->floor;) {
        other = sim_record_at(other)->parent;
        if (sim_record_at(other)->client == sim_record_at(record)->client && sim_record_at(other)->op == client->op)
            sim_fail("the write at index %" PRIu64 " was executed twice", sim_record_at(record)->index);
    }
    if (!sim_holds(sim.top, record))
        return; /* an unclean failover lost the record while the reply was in flight */
    sim.seen = record > sim.seen ? record : sim.seen;
    if (!client->reads && record > sim.written)
        sim.written = record;
}

/* --- memberships --- */

static void trace_membership(const struct shard_config *config)
{
    static const char *const causes[] = {"restart", "switchover", "failover", "unclean failover"};
    char set[256] = "";
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync)
            snprintf(set + strlen(set), sizeof set - strlen(set), " n%d.%" PRIu64, sim_node_of(config->members[i].node),
                     config->members[i].incarnation);
    sim_trace("version %" PRIu64 ": epoch %" PRIu64 " (%s), primary n%d, in sync%s", config->version, config->epoch,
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

/* A primary that is alone in the in-sync set syncs before it commits, so even an unclean failover then loses nothing.
 * The exceptions are `kv promote` and an election without sentinels, which may leave the new primary alone in the set
 * with unsynced records, and a shard of one member, which has the durability of a standalone node. */
static void check_unclean_failover(const struct shard_config *before, const struct shard_config *config)
{
    for (const struct shard_member *member = before->members; member < before->members + before->count; member++) {
        if (has_all_records(member) && before->cause != CAUSE_UNCLEAN_FAILOVER && !sim.is_durability_synced)
            sim_fail("epoch %" PRIu64 " starts with an unclean failover, although n%d has all records", config->epoch,
                     sim_node_of(member->node));
    }
    int primary = sim_holder_of(shard_config_find(config, config->primary));
    if (sim.nodes[primary].member.options.syncs_writes && !sim.is_forced && !sim.result->counts.images &&
        !sim_holds(sim.nodes[primary].disk.tail, sim.written))
        sim_fail("n%d is elected without an acknowledged write, although its log counts as synced", primary);
    if (sim.nodes[primary].disk.is_old && !sim.is_forced &&
        has_incarnation(primary, shard_config_find(config, config->primary)))
        sim_fail("n%d is elected with an old image of its disk", primary);
    sim.may_lose |= shard_config_count_in_sync(before) > 1 || before->count == 1 || sim.was_promoted;
    if (!sim.may_lose)
        return;
    sim.unclean_epoch = config->epoch;
    forget_beyond(sim.nodes[primary].disk.tail);
}

static void check_epoch(const struct shard_config *before, const struct shard_config *config, bool is_stored)
{
    bool is_another = config->primary != before->primary;
    if (config->epoch < before->epoch || (is_another && config->epoch == before->epoch))
        sim_fail("epoch %" PRIu64 " of n%d follows epoch %" PRIu64 " of n%d", config->epoch,
                 sim_node_of(config->primary), before->epoch, sim_node_of(before->primary));
    if (config->epoch == before->epoch)
        return;
    sim.result->counts.primaries += is_another;
    if (is_another && config->cause != CAUSE_SWITCHOVER && is_stored && !sim.was_promoted &&
        !sim.nodes[sim_node_of(config->primary)].priority)
        sim_fail("n%d is elected, although its priority is 0", sim_node_of(config->primary));
    const struct shard_member *primary = shard_config_find(config, config->primary);
    if (is_another && is_stored && config->cause == CAUSE_FAILOVER && shard_config_count_in_sync(config) == 1 &&
        has_all_records(primary) && !sim_holds(sim.nodes[sim_holder_of(primary)].disk.synced, sim.top))
        sim_fail("n%d is elected alone, but has not synced all committed records", sim_holder_of(primary));
    if (config->cause == CAUSE_UNCLEAN_FAILOVER)
        check_unclean_failover(before, config);
    else if (is_another && !is_stored && shard_config_count_in_sync(config) == 1)
        sim.may_lose = true; /* until the new primary commits, which it does only after a sync or with a replica */
}

void sim_check_membership(const struct membership *membership, bool is_stored)
{
    const struct shard_config *before = &sim.membership->config;
    if (!shard_config_is_newer(&membership->config, before) &&
        !(is_stored && membership->config.version > before->version))
        return;
    if (sim.traces)
        trace_membership(&membership->config);
    check_epoch(before, &membership->config, is_stored);
    sim_members_check(sim.membership, membership);
    sim.membership = membership;
    sim_check_in_sync_set();
}
