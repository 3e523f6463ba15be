/* Builds a shard from a seed, and runs the three phases. */
#include "kvcore/base/check.h"
#include "tests/sim/shard/shard_internal.h"

#include <stdio.h>

enum {
    CLIENT_TICK_MS = 20,
    LOAD_MS_MAX = 1500,       /* in the fault phase */
    POLL_MS = 100,            /* the interval between health checks */
    EVENTS_PER_MS_MAX = 20000 /* more events indicate an endless loop */
};

const struct shard_bug_info *shard_bug_info(enum shard_bug bug)
{
    static const struct shard_bug_info infos[] = {{"NO_BUG", "", "", 1},
#define X(symbol, rule, seed, text) {#symbol, rule, text, seed},
                                                  SHARD_BUG_LIST(X)
#undef X
    };
    return &infos[bug];
}

/* --- events --- */

static void start(int endpoint)
{
    struct process *process = &sim.processes[endpoint];
    if (process->alive || (endpoint == CLONE && !sim.has_clone))
        return;
    process->alive = true;
    process->run++;
    process->stopped_until_ms = 0;
    if (endpoint >= FIRST_SENTINEL) {
        sim_sentinel_start(endpoint);
        return;
    }
    sim_node_start(endpoint);
    sim_schedule(sim.now_ms + 1 + sim_below(SHARD_TICK_MS),
                 &(struct message){.kind = TICK, .to = endpoint, .run = process->run});
}

/* Simulates the kernel refusing a connection to a dead process. */
static void refuse(const struct message *message)
{
    struct message reply = {.from = message->to,
                            .to = message->from,
                            .run = message->reply_run,
                            .op = message->op,
                            .sent_ms = message->sent_ms,
                            .target = message->target};
    if (message->kind == STATUS_REQUEST) {
        reply.kind = STATUS_REPLY;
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
    } else if (message->kind == DISK_DONE && sim.disks[message->to].hung_until_ms > sim.now_ms) {
        sim_schedule(sim.disks[message->to].hung_until_ms, message);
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
        if (!sim.faults_ended)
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

void sim_advance_1ms(void)
{
    struct message message;
    if (sim.now_ms % POLL_MS == 0 && sim.sentinel_count)
        sim_sentinels_replace();
    if (sim.has_bucket && !has_failed())
        sim_tiers_tick();
    for (unsigned count = 0; !has_failed() && sim_next(&message); count++) {
        deliver(&message);
        if (count == EVENTS_PER_MS_MAX)
            sim_fail("endless loop of events at endpoint %d", message.to);
    }
    sim.now_ms++;
}

/* --- setup --- */

static void choose_settings(unsigned profile, bool are_default)
{
    sim.node_count = sim_maybe(500) ? 3 : 4 + (int)sim_below(2);
    sim.sentinel_count = sim_maybe(500) ? 3 : 4 + (int)sim_below(2);
    if (profile == SHARD_PROFILE_NO_SENTINELS)
        sim.sentinel_count = 0;
    sim.min_in_sync = !sim.sentinel_count || sim_maybe(200) ? 2 : 1;
    sim.times = (struct shard_times){SHARD_LEASE_MS, SHARD_TIMEOUT_MS};
    sim.settings = (struct monitor_settings){.name = SIM_NAME, .down_after_ms = DOWN_AFTER_MS_DEFAULT, .node_count = 1};
    snprintf(sim.settings.nodes[0], MEMBER_ADDRESS_BYTES, "%s", sim_name_of((int)sim_below(3)));
    sim.is_durability_synced = sim_maybe(profile == SHARD_PROFILE_SLOW_DISKS                        ? 500
                                         : profile == SHARD_PROFILE_MACHINES || !sim.sentinel_count ? 300
                                                                                                    : 0);
    sim.mount_lease_ms = 300 + sim_below(2000);
    if (are_default)
        return;
    sim.times = (struct shard_times){.lease_ms = 150 + sim_below(900), .timeout_ms = 150 + sim_below(300)};
    sim.settings.down_after_ms = DOWN_AFTER_MS_MIN + sim_below(sim_maybe(700) ? 200 : 800);
    sim.settings.quorum = sim_below((unsigned)sim.sentinel_count + 1);
    if (sim_maybe(sim.sentinel_count ? 150 : 400)) { /* the failover checks need a third member */
        sim.node_count = 2;
        snprintf(sim.settings.nodes[0], MEMBER_ADDRESS_BYTES, "%s", sim_name_of((int)sim_below(2)));
    }
}

static void use_members(void)
{
    sim.has_members = true;
    sim.node_count = sim.node_count < 3 ? 3 : sim.node_count;
    sim.sentinel_count = sim.node_count < 5 ? 3 : 5;
    sim.min_in_sync = sim.node_count == 5 && sim_maybe(300) ? 3 : 2;
    if (sim.settings.quorum > (uint32_t)sim.sentinel_count)
        sim.settings.quorum = 0;
}

static void choose_network(void)
{
    sim.loss = sim_maybe(500) ? 0 : sim_below(60);
    sim.repeats = sim_below(60);
    sim.slow = sim_maybe(200) ? 0 : sim_below(100);
    sim.slowest_ms = sim_maybe(500) ? 300 : 2000;
    for (int i = 0; i < ENDPOINTS; i++)
        sim.clock_rate[i] = 1 + ((int)sim_below(61) - 30) / 1000.0;
}

/* Creates a shard without a sentinel group, whose members have one record of epoch 1. Node 0 is the primary of epoch
 * 2. */
static void bootstrap_shard(void)
{
    struct membership membership = {.shard = 1, .config = {.version = 1, .epoch = 2, .primary = sim_id_of(0)}};
    bool ranks = sim_maybe(500);
    for (int i = 0; i < sim.node_count; i++) {
        CHECK(membership_set_address(&membership, sim_id_of(i), 1, sim_address_of(i)));
        membership.config.members[i].in_sync = true;
    }
    quorum_set_default(&membership, sim.min_in_sync);
    sim.membership = sim_intern(&membership);
    sim.top = sim_add_record((struct sim_record){.epoch = 1});
    for (int i = 0; i < sim.node_count; i++) {
        uint32_t priority = ranks ? 50 * (1 + sim_below(3)) : SHARD_PRIORITY_DEFAULT;
        sim.nodes[i].disk =
            (struct disk_image){.tail = sim.top,
                                .synced = sim.top,
                                .file = {.node = sim_id_of(i), .incarnation = 1, .membership = membership}};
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

/* --- phases --- */

static void run_fault_phase(unsigned profile)
{
    sim_faults_begin(profile);
    sim_members_begin();
    sim_operator_begin();
    while (!has_failed() && sim.now_ms < FAULT_PHASE_MS) {
        sim_faults_tick();
        sim_members_tick();
        sim_advance_1ms();
    }
}

/* Returns the reason why the shard has not recovered yet, or NULL if it has. */
static const char *find_problem(void)
{
    const struct shard_config *config = &sim.membership->config;
    if (sim.has_clone)
        return "the clone still exists";
    for (int i = 0; i < sim.node_count; i++) {
        const struct shard_member *member = shard_config_find(config, sim_id_of(i));
        if (!member || !member->in_sync || member->incarnation != sim.nodes[i].member.file.incarnation ||
            !sim.processes[i].alive)
            return "a node is not in sync";
        if (sim.nodes[i].disk_monitor.health != DISK_HEALTHY)
            return "a disk has not recovered";
        if (strcmp(membership_address(sim.nodes[sim_primary()].membership, member->node), sim_address_of(i)) != 0)
            return "the membership has an old address";
    }
    if (sim.has_members && (config->count > (uint32_t)sim.node_count || sim_members_are_changing()))
        return "a member has not been removed";
    for (int i = 0; i < CLIENTS; i++)
        if (sim.clients[i].completed_ms < sim.now_ms - 500)
            return "a client gets no replies";
    if (!sim.sentinel_count)
        return sim.membership->next_quorum.size ? "the quorum is still changing" : NULL;
    for (int i = 0; i < sim.sentinel_count; i++)
        if (sim.disks[FIRST_SENTINEL + i].slow_job_end_ms > sim.now_ms)
            return "a sentinel still waits for a slow sync";
    if (!sim_sentinels_are_complete())
        return "a sentinel is not a member";
    return sim_sentinels_agree() ? NULL : "a sentinel does not report the primary";
}

/* By design, a shard waits for the operator if only a node of priority 0 has all records. This phase therefore raises
 * that priority. */
static void run_recovery_phase(void)
{
    sim_trace("all faults end");
    sim.faults_ended = true;
    sim.loss = sim.repeats = sim.slow = 0;
    sim_sentinels_end_faults();
    for (int i = 0; i < sim.node_count; i++)
        if (sim.nodes[i].min_in_sync)
            sim_set_min_in_sync(i, sim.min_in_sync);
    memset(sim.latency_ms, 0, sizeof sim.latency_ms);
    memset(sim.link_bytes_per_ms, 0, sizeof sim.link_bytes_per_ms);
    sim.large_writes = sim.load_ms = 0;
    for (struct node *node = sim.nodes; node < sim.nodes + NODES; node++)
        node->member.options.priority = node->priority = node->priority ? node->priority : 200;
    while (!has_failed() && (sim.now_ms < FAULT_PHASE_MS + STEADY_MS || sim.now_ms % POLL_MS || find_problem())) {
        if (sim.now_ms == FAULT_PHASE_MS + RECOVERY_MS)
            sim_fail("the shard does not recover: %s", find_problem());
        if (sim.now_ms % POLL_MS == 0)
            sim_operator_repair();
        sim_members_tick();
        sim_advance_1ms();
    }
}

void shard_sim_run(uint64_t seed, enum shard_bug bug, bool traces, struct shard_result *ret_result)
{
    *ret_result = (struct shard_result){0};
    sim_reset(seed);
    sim.bug = bug;
    sim.traces = traces;
    sim.result = ret_result;
    unsigned profile = (unsigned)(seed % SHARD_PROFILES);
    bool are_default = sim_maybe(profile < SHARD_PROFILE_DISKS ? 400 : 700);
    choose_settings(profile, are_default);
    if (seed >= SHARD_MEMBERS_SEED && seed / SHARD_PROFILES % 2 && sim.sentinel_count)
        use_members();
    choose_network();
    sim_trace("%d nodes, %d sentinels, quorum %u, down-after %u ms, lease %" PRId64 " ms, timeout %" PRId64
              " ms; per mille %u lost, %u delayed by up to %u ms",
              sim.node_count, sim.sentinel_count, sim.settings.quorum, sim.settings.down_after_ms, sim.times.lease_ms,
              sim.times.timeout_ms, sim.loss, sim.slow, sim.slowest_ms);
    bootstrap_shard();
    if (!sim.sentinel_count && sim_maybe(300))
        sim.nodes[0].min_in_sync = 1 + sim_below(3);
    if (shard_seed_has_bucket(seed))
        sim_tiers_open(true);
    start_all();
    if (sim.has_members && sim_maybe(500))
        sim.load_ms = sim_below(LOAD_MS_MAX);
    run_fault_phase(profile);
    if (!has_failed())
        run_recovery_phase();
    if (!has_failed() && sim.has_bucket)
        sim_run_bucket_check();
    else if (!has_failed() && are_default)
        sim_run_failover_check(profile);
    ret_result->counts.virtual_ms = (uint64_t)sim.now_ms;
    if (sim.has_bucket)
        sim_tiers_close();
    sim_sentinels_close();
}

void shard_sim_run_script(const struct shard_script *script, uint64_t seed, enum shard_bug bug,
                          struct shard_result *ret_result)
{
    *ret_result = (struct shard_result){0};
    sim_reset(seed);
    sim.bug = bug;
    sim.result = ret_result;
    choose_settings(0, true);
    sim.node_count = 3;
    sim.sentinel_count = script->sentinel_count;
    sim.min_in_sync = sim.sentinel_count ? 1 : 2;
    if (script->has_members)
        use_members();
    choose_network();
    sim.loss = sim.repeats = sim.slow = 0;
    bootstrap_shard();
    start_all();
    sim_faults_begin(0);
    sim_members_begin();
    sim_operator_begin();
    script->run();
    run_recovery_phase();
    if (sim.has_bucket) {
        sim_run_bucket_check();
        sim_tiers_close();
    }
    sim_sentinels_close();
}
