/* The further faults, admin commands and invariants of a store with the setting `members`.
 *
 * The operator removes one member at a time, alive or dead, with the real replica/member/removal.h. A removed node
 * keeps running and restarting for a while, and is then replaced by an empty one. The register `store` is a model: it
 * is linearizable, and a node's read takes a random time.
 */
#include "kvcore/base/check.h"
#include "kvcore/topology/store_register.h"
#include "tests/sim/shard/shard_internal.h"

enum { OPERATOR_MS = 100, LARGE_BYTES = 8 << 20 };

static struct {
    struct bytes value; /* of the register `store` */
    uint64_t removing;  /* the id that was recorded last, until an empty node has replaced it; 0 for none */
    int64_t replace_ms; /* that happens no sooner than this */
    uint64_t left;      /* bit i: the removed id i has left the membership */
    int64_t next_fault_ms;
} store;

void sim_members_begin(void)
{
    memset(&store, 0, sizeof store);
    store.next_fault_ms = 1500;
}

bool sim_members_are_changing(void) { return store.removing; }

/* --- a node's side --- */

static bool reaches_register(int at)
{
    int reached = 0;
    for (int i = FIRST_SENTINEL; i < FIRST_SENTINEL + sim.sentinel_count; i++)
        reached += sim.processes[i].alive && sim.cut_until_ms[at][i] <= sim.now_ms;
    return reached > sim.sentinel_count / 2;
}

/* A primary reads at once after a change of the membership. Otherwise a node reads about once a second. */
static void read_removals(int at)
{
    struct node *node = &sim.nodes[at];
    uint64_t epoch = member_is_primary(&node->member) ? node->member.shard.epoch : 0;
    uint64_t version = node->member.file.membership.config.version;
    bool has_changed = epoch != node->removals.epoch || (epoch && version != node->removals.version);
    if (!reaches_register(at))
        return;
    if (node->reads_removals && sim_maybe(700)) {
        node->removals = node->next_removals;
        node->reads_removals = false;
    } else if (!node->reads_removals && (has_changed || sim_maybe(SHARD_TICK_MS))) {
        node->next_removals = (struct removals){.value = store.value, .epoch = epoch, .version = version};
        node->reads_removals = true;
    }
}

void sim_members_on_tick(int at)
{
    struct node *node = &sim.nodes[at];
    if (!sim.has_members)
        return;
    read_removals(at);
    for (int to = 0; to < NODES; to++) {
        uint64_t replica = node->links[to].request.node;
        if (!node->links[to].id || !removal_excludes(&node->member, &node->removals, replica))
            continue;
        sim_links_close_replica(at, to);
        shard_handle_disconnect(&node->member.shard, replica, sim_clock_ms(at));
    }
    removal_forget_members(&node->member, &node->removals);
}

/* --- the operator --- */

static void remove_member(int at)
{
    struct buf next = {0};
    if (store.removing || !sim.membership->group.registers_id ||
        !shard_config_find(&sim.membership->config, sim_id_of(at)))
        return;
    sim_trace("* kv member remove n%d", at);
    store.removing = sim_id_of(at);
    store.replace_ms = sim_after(sim_below(5000));
    CHECK(store_register_add_removed(store.value, store.removing, sim_address_of(at), &next) == 0);
    store.value = sim_copy_bytes(buf_bytes(&next));
    buf_close(&next);
    if (sim_maybe(400))
        sim_end_process(at, sim_maybe(500), store.replace_ms);
}

void sim_members_replace(int at)
{
    sim_end_process(at, true, HORIZON_MS);
    sim.generations[at]++;
    sim.result->counts.new_members++;
    sim_start_empty(at, sim_primary());
}

static void continue_removal(void)
{
    int at = sim_node_of(store.removing), primary = sim_primary();
    if (primary == at)
        sim_switch_over(at, (at + 1 + (int)sim_below((unsigned)sim.node_count - 1)) % sim.node_count);
    if (!(store.left >> store.removing & 1) || sim.now_ms < store.replace_ms || sim.has_clone ||
        !sim.processes[primary].alive || !sim_node_has_started_epoch(primary))
        return;
    store.removing = 0;
    sim_discard_image(at);
    sim_members_replace(at);
    if (sim_maybe(500) && !sim_has_copies())
        sim_move(at, false);
}

static void limit_link(int at)
{
    sim.large_writes = sim_below(300);
    sim.large_bytes = 1 + sim_below(LARGE_BYTES);
    sim.link_bytes_per_ms[at] = sim_maybe(300) ? 0 : 1000 + sim_below(50000);
    sim_trace("* n%d receives %u bytes per ms; %u of 1000 writes have up to %u bytes", at, sim.link_bytes_per_ms[at],
              sim.large_writes, sim.large_bytes);
}

static void inject_fault(void)
{
    int at = (int)sim_below((unsigned)sim.node_count);
    unsigned kind = sim_below(10);
    store.next_fault_ms = sim.now_ms + sim_below(4000);
    sim.result->counts.faults++;
    if (kind < 4)
        remove_member(at);
    else if (kind < 9)
        limit_link(at);
    else if (sim.membership->group.registers_id && sim_primary() != CLONE)
        sim.result->counts.new_members += sim_add_member(sim_primary()) != NOWHERE;
}

void sim_members_tick(void)
{
    if (sim.has_members && !sim.faults_ended && sim.now_ms >= store.next_fault_ms)
        inject_fault();
    if (store.removing && sim.now_ms % OPERATOR_MS == 0)
        continue_removal();
}

/* --- invariants --- */

static void check_minimum(const struct shard_config *before, const struct shard_config *config)
{
    uint32_t count = shard_config_count_in_sync(config);
    /* The checks may not have seen the version of an unclean failover. */
    bool may_be_unclean = config->epoch != before->epoch &&
                          (config->cause == CAUSE_UNCLEAN_FAILOVER || config->version != before->version + 1);
    if (count < sim.min_in_sync && count < shard_config_count_in_sync(before) && !may_be_unclean)
        sim_fail("the in-sync set shrinks to %u members, but min-in-sync is %u", count, sim.min_in_sync);
}

void sim_members_check(const struct membership *before, const struct membership *membership)
{
    const struct shard_config *config = &membership->config;
    if (!sim.has_members || !before->group.registers_id)
        return;
    check_minimum(&before->config, config);
    for (const struct shard_member *member = config->members; member < config->members + config->count; member++)
        if (store.left >> member->node & 1)
            sim_fail("n%d is a member again after its removal", sim_node_of(member->node));
    if (store.removing && !shard_config_find(config, store.removing) && !(store.left >> store.removing & 1)) {
        store.left |= 1ull << store.removing;
        sim.result->counts.removals++;
    }
}
