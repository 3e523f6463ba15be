/* A node reads and changes the register through its sentinels, as replica/membership_register.c does. */
#include "tests/sim/shard_parts.h"

enum {
    PATIENCE_MS = 1500,
    HEDGE_MS = 150,
    READ_MS = 5000,
    READ_SOON_MS = 250,
    READ_START_MS = 60,
    MISSED_MS = 1000,
    ALONE_MS = 3000,
};

static const struct sentinel_list *sentinels_of(int at) { return &sim.nodes[at].roster->home.sentinels; }

static void ask(int at, uint32_t i, struct call *call, struct message message)
{
    struct consulting *consulting = &sim.nodes[at].consulting;
    *call = (struct call){++consulting->ops, sim_clock_ms(at)};
    consulting->asked_ms = consulting->asked_ms ? consulting->asked_ms : call->sent_ms;
    message.from = at;
    message.to = sim_place_at(sentinels_of(at)->addresses[i]);
    message.op = call->op;
    message.record = sim.processes[at].run; /* the answer is for this run */
    message.offer = sim.nodes[at].roster;
    sim_send(message);
}

void sim_consult_get(int at)
{
    struct consulting *consulting = &sim.nodes[at].consulting;
    consulting->read_ms = sim_clock_ms(at);
    for (uint32_t i = 0; i < sentinels_of(at)->count; i++)
        if (!consulting->gets[i].op)
            ask(at, i, &consulting->gets[i], (struct message){.kind = GET});
}

static uint32_t count_in_sync(const struct shard_config *config)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < config->count; i++)
        count += config->members[i].in_sync;
    return count;
}

/* Before a primary is left alone in the set, it wants to hear from a majority of the sentinels. */
static bool waits_to_go_alone(int at, const struct shard_config *config)
{
    const struct shard *shard = &sim.nodes[at].shard;
    struct consulting *consulting = &sim.nodes[at].consulting;
    uint32_t heard = 0;
    if (shard->role != SHARD_LEADS || count_in_sync(config) > 1 || count_in_sync(&shard->config) == 1)
        return false;
    if (consulting->alone_version != config->version) {
        consulting->alone_version = config->version;
        consulting->alone_ms = sim_clock_ms(at);
    }
    for (uint32_t i = 0; i < sentinels_of(at)->count; i++)
        heard += consulting->answered_ms[i] >= consulting->alone_ms;
    if (heard > sentinels_of(at)->count / 2 || sim_clock_ms(at) - consulting->alone_ms >= ALONE_MS)
        return false;
    sim_consult_get(at);
    return true;
}

void sim_consult_swap(int at, uint64_t expected, const struct roster *roster)
{
    struct consulting *consulting = &sim.nodes[at].consulting;
    uint32_t count = sentinels_of(at)->count;
    bool is_early =
        roster->config.version == consulting->swap_version && sim_clock_ms(at) - consulting->swap_ms < HEDGE_MS;
    if (waits_to_go_alone(at, &roster->config) || !consulting->heard_ms ||
        (is_early && consulting->swaps[consulting->swap_at].op))
        return;
    for (uint32_t step = 0; step < count; step++) {
        uint32_t i = (consulting->preferred + step) % count;
        if (consulting->swaps[i].op)
            continue;
        sim_faults_on_swap(at, &roster->config);
        ask(at, i, &consulting->swaps[i], (struct message){.kind = SWAP, .number = expected, .roster = roster});
        consulting->swap_at = i;
        consulting->swap_version = roster->config.version;
        consulting->swap_ms = sim_clock_ms(at);
        return;
    }
}

/* `roster` NULL: the call has failed. */
static void end_call(int at, uint32_t i, struct call *call, const struct roster *roster)
{
    struct node *node = &sim.nodes[at];
    struct consulting *consulting = &node->consulting;
    call->op = 0;
    if (!roster || roster->shard != node->roster->shard || roster->config.version < node->roster->home.since) {
        if (i == consulting->preferred)
            consulting->preferred = (i + 1) % sentinels_of(at)->count;
        return;
    }
    if (consulting->asked_ms)
        consulting->preferred = i;
    consulting->asked_ms = 0;
    consulting->heard_ms = consulting->answered_ms[i] = sim_clock_ms(at);
    sim_node_adopt(at, roster);
    if (node->shard.role == SHARD_WAITS)
        sim_node_confirm(at);
}

void sim_consult_take(int at, const struct message *message)
{
    struct consulting *consulting = &sim.nodes[at].consulting;
    for (uint32_t i = 0; i < SENTINELS; i++) {
        if (consulting->gets[i].op == message->op)
            end_call(at, i, &consulting->gets[i], message->roster);
        if (consulting->swaps[i].op == message->op)
            end_call(at, i, &consulting->swaps[i], message->roster);
    }
}

bool sim_misses_register(int at)
{
    int64_t asked_ms = sim.nodes[at].consulting.asked_ms;
    return asked_ms && sim_clock_ms(at) - asked_ms >= MISSED_MS;
}

void sim_consult(int at)
{
    struct node *node = &sim.nodes[at];
    struct consulting *consulting = &node->consulting;
    int64_t now_ms = sim_clock_ms(at);
    for (uint32_t i = 0; i < SENTINELS; i++) {
        if (consulting->gets[i].op && now_ms - consulting->gets[i].sent_ms >= PATIENCE_MS)
            end_call(at, i, &consulting->gets[i], NULL);
        if (consulting->swaps[i].op && now_ms - consulting->swaps[i].sent_ms >= PATIENCE_MS)
            end_call(at, i, &consulting->swaps[i], NULL);
    }
    bool is_at_work = node->shard.role == SHARD_LEADS ? sim_node_serves(at) : now_ms - node->fed_ms < MISSED_MS;
    int64_t period_ms = is_at_work && !consulting->asked_ms ? READ_MS : READ_SOON_MS;
    if (!consulting->heard_ms && !sim_misses_register(at))
        period_ms = READ_START_MS;
    if (now_ms - consulting->read_ms >= period_ms)
        sim_consult_get(at);
}
