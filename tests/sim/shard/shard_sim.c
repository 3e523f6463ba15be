/* Makes a world from a seed, and runs it: storm, calm and trial. */
#include "kvcore/base/check.h"
#include "tests/sim/shard/shard_internal.h"

#include <stdio.h>

enum {
    CLIENT_TICK_MS = 20,
    LOOK_MS = 100,          /* period of looking whether all is well */
    EVENTS_MAX_A_MS = 20000 /* more are a loop without end */
};

const struct shard_flaw_info *shard_flaw_info(enum shard_flaw flaw)
{
    static const struct shard_flaw_info infos[] = {{"SOUND", "", "", 1},
#define X(symbol, rule, seed, text) {#symbol, rule, text, seed},
                                                   SHARD_FLAW_LIST(X)
#undef X
    };
    return &infos[flaw];
}

/* --- events --- */

static void start(int place)
{
    struct process *process = &sim.processes[place];
    if (process->alive || (place == CLONE && !sim.has_clone))
        return;
    process->alive = true;
    process->run++;
    process->stopped_until_ms = 0;
    if (place >= FIRST_SENTINEL) {
        sim_sentinel_start(place);
        return;
    }
    sim_node_start(place);
    sim_schedule(sim.now_ms + 1 + sim_below(SHARD_TICK_MS),
                 &(struct message){.kind = TICK, .to = place, .run = process->run});
}

/* The kernel answers for a process that is gone. */
static void refuse(const struct message *message)
{
    struct message reply = {.from = message->to,
                            .to = message->from,
                            .run = message->reply_run,
                            .op = message->op,
                            .sent_ms = message->sent_ms,
                            .target = message->target};
    if (message->kind == QUESTION) {
        reply.kind = STANDING;
    } else if (message->kind == GET || message->kind == SWAP) {
        reply.kind = VALUE;
    } else if (message->kind == REQUEST) {
        reply.kind = MOVED;
    } else {
        return;
    }
    sim_send(reply);
}

static void deliver_to_process(const struct message *message)
{
    const struct process *process = &sim.processes[message->to];
    if (!process->alive || message->run != process->run) {
        if (process->alive || process->has_power)
            refuse(message);
    } else if (process->stopped_until_ms > sim.now_ms) {
        sim_schedule(process->stopped_until_ms, message);
    } else if (message->to >= FIRST_SENTINEL) {
        sim_on_sentinel(message->to, message);
    } else {
        if (message->kind == TICK)
            sim_schedule(sim.now_ms + SHARD_TICK_MS, message);
        sim_on_node(message->to, message);
    }
}

static void deliver(const struct message *message)
{
    if (message->kind == START) {
        start(message->to);
    } else if (message->kind >= KILL && message->kind <= WIPE) {
        if (!sim.calm)
            sim_on_planned_fault(message);
    } else if (message->to < FIRST_CLIENT) {
        deliver_to_process(message);
    } else {
        if (message->kind == TICK)
            sim_schedule(sim.now_ms + CLIENT_TICK_MS, message);
        sim_on_client(message->to, message);
    }
}

static bool has_failed(void) { return sim.result->violation[0]; }

void sim_pass_a_millisecond(void)
{
    struct message message;
    if (sim.now_ms % LOOK_MS == 0 && sim.sentinel_count)
        sim_sentinels_replace();
    for (unsigned count = 0; !has_failed() && sim_next(&message); count++) {
        deliver(&message);
        if (count == EVENTS_MAX_A_MS)
            sim_fail("time stands still at place %d", message.to);
    }
    sim.now_ms++;
}

/* --- the beginning --- */

static void choose_settings(unsigned theme, bool are_default)
{
    sim.node_count = sim_maybe(500) ? 3 : 4 + (int)sim_below(2);
    sim.sentinel_count = sim_maybe(500) ? 3 : 4 + (int)sim_below(2);
    if (theme == SHARD_THEME_NO_SENTINELS)
        sim.sentinel_count = 0;
    sim.min_in_sync = !sim.sentinel_count || sim_maybe(200) ? 2 : 1;
    sim.times = (struct shard_times){SHARD_LEASE_MS, SHARD_TIMEOUT_MS};
    sim.settings = (struct monitor_settings){.name = SIM_NAME, .down_after_ms = DOWN_AFTER_MS_DEFAULT, .node_count = 1};
    snprintf(sim.settings.nodes[0], MEMBER_ADDRESS_BYTES, "%s", sim_name_of((int)sim_below(3)));
    sim.term_ms = 300 + sim_below(2000);
    if (are_default)
        return;
    sim.times = (struct shard_times){.lease_ms = 150 + sim_below(900), .timeout_ms = 150 + sim_below(300)};
    sim.settings.down_after_ms = DOWN_AFTER_MS_MIN + sim_below(sim_maybe(700) ? 200 : 800);
    sim.settings.quorum = sim_below((unsigned)sim.sentinel_count + 1);
}

static void choose_network(void)
{
    sim.loss = sim_maybe(500) ? 0 : sim_below(60);
    sim.repeats = sim_below(60);
    sim.slow = sim_maybe(200) ? 0 : sim_below(100);
    sim.slowest_ms = sim_maybe(500) ? 300 : 2000;
    for (int i = 0; i < PLACES; i++)
        sim.clock_rate[i] = 1 + ((int)sim_below(61) - 30) / 1000.0;
}

/* A shard without a home, whose members have one record of epoch 1. Node 0 is to lead epoch 2. */
static void found_shard(void)
{
    struct membership roster = {.shard = 1, .config = {.version = 1, .epoch = 2, .primary = sim_id_of(0)}};
    bool ranks = sim_maybe(500);
    for (int i = 0; i < sim.node_count; i++) {
        CHECK(membership_set_address(&roster, sim_id_of(i), 1, sim_address_of(i)));
        roster.config.members[i].in_sync = true;
    }
    sim.roster = sim_keep(&roster);
    sim.top = sim_add_record((struct record){.epoch = 1});
    for (int i = 0; i < sim.node_count; i++) {
        uint32_t priority = ranks ? 50 * (1 + sim_below(3)) : SHARD_PRIORITY_DEFAULT;
        sim.nodes[i].disk = (struct disk_image){
            .tail = sim.top, .synced = sim.top, .file = {.node = sim_id_of(i), .incarnation = 1, .membership = roster}};
        sim.nodes[i].priority = ranks && i == 2 && sim_maybe(300) ? 0 : priority;
    }
}

static void start_all(void)
{
    sim_sentinels_open();
    for (int i = 0; i < sim.node_count; i++)
        start(i);
    for (int i = 0; i < sim.sentinel_count; i++)
        start(FIRST_SENTINEL + i);
    for (int i = 0; i < CLIENTS; i++) {
        sim.clients[i].idle = true;
        sim_schedule(sim_below(CLIENT_TICK_MS), &(struct message){.kind = TICK, .to = FIRST_CLIENT + i});
    }
}

/* --- storm, calm and trial --- */

static void run_storm(unsigned theme)
{
    sim_faults_begin(theme);
    sim_operator_begin();
    while (!has_failed() && sim.now_ms < STORM_MS) {
        sim_faults_tick();
        sim_pass_a_millisecond();
    }
}

/* What is not well yet; NULL: nothing. */
static const char *find_ailment(void)
{
    const struct shard_config *config = &sim.roster->config;
    if (sim.has_clone)
        return "the clone is still there";
    for (int i = 0; i < sim.node_count; i++) {
        const struct shard_member *member = shard_config_find(config, sim_id_of(i));
        if (!member || !member->in_sync || member->incarnation != sim.nodes[i].member.file.incarnation ||
            !sim.processes[i].alive)
            return "a node is not in sync";
        if (strcmp(membership_address(sim.nodes[sim_primary()].roster, member->node), sim_address_of(i)) != 0)
            return "the roster has an old address";
    }
    for (int i = 0; i < CLIENTS; i++)
        if (sim.clients[i].answered_ms < sim.now_ms - 500)
            return "a client has no answers";
    if (!sim.sentinel_count)
        return NULL;
    if (!sim_sentinels_are_whole())
        return "a sentinel is no member";
    return sim_sentinels_agree() ? NULL : "a sentinel does not name the primary";
}

/* A shard in which only a node of priority 0 has everything waits for a person, by design. So that priority ends. */
static void run_calm(void)
{
    sim_say("all faults end");
    sim.calm = true;
    sim.loss = sim.repeats = sim.slow = 0;
    sim_sentinels_calm();
    memset(sim.latency_ms, 0, sizeof sim.latency_ms);
    for (struct node *node = sim.nodes; node < sim.nodes + NODES; node++)
        node->member.options.priority = node->priority = node->priority ? node->priority : 200;
    while (!has_failed() && (sim.now_ms < STORM_MS + STEADY_MS || sim.now_ms % LOOK_MS || find_ailment())) {
        if (sim.now_ms == STORM_MS + SETTLE_MS)
            sim_fail("long after the last fault %s", find_ailment());
        if (sim.now_ms % LOOK_MS == 0)
            sim_operator_repair();
        sim_pass_a_millisecond();
    }
}

void shard_world_run(uint64_t seed, enum shard_flaw flaw, bool tells, struct shard_result *ret_result)
{
    *ret_result = (struct shard_result){0};
    sim_reset(seed);
    sim.flaw = flaw;
    sim.tells = tells;
    sim.result = ret_result;
    unsigned theme = (unsigned)(seed % SHARD_THEMES);
    bool are_default = sim_maybe(theme < SHARD_THEME_DISKS ? 400 : 700);
    choose_settings(theme, are_default);
    choose_network();
    sim_say("%d nodes, %d sentinels, quorum %u, down-after %u ms, lease %" PRId64 " ms, silent %" PRId64
            " ms; per mille %u lost, %u late by up to %u ms",
            sim.node_count, sim.sentinel_count, sim.settings.quorum, sim.settings.down_after_ms, sim.times.lease_ms,
            sim.times.timeout_ms, sim.loss, sim.slow, sim.slowest_ms);
    found_shard();
    start_all();
    run_storm(theme);
    if (!has_failed())
        run_calm();
    if (!has_failed() && are_default)
        sim_run_trial(theme);
    ret_result->counts.virtual_ms = (uint64_t)sim.now_ms;
    sim_sentinels_close();
}
