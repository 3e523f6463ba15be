/* The faults of the storm. None of them outlasts it. */
#include "tests/sim/shard/shard_internal.h"

static struct {
    unsigned theme, gap_ms;
    int64_t next_ms;
    int64_t kills_until_ms; /* whoever promises is killed */
    bool awaits_swap;
} plan;

static int any_node(void) { return (int)sim_below((unsigned)sim.node_count); }
static int a_node(void) { return sim_maybe(600) ? sim_primary() : any_node(); }
static int a_sentinel(void) { return FIRST_SENTINEL + (int)sim_below((unsigned)sim.sentinel_count); }
static int a_client(void) { return FIRST_CLIENT + (int)sim_below(CLIENTS); }
static int a_place(void) { return sim_maybe(500) ? a_node() : sim_maybe(700) ? a_sentinel() : a_client(); }

int64_t sim_after(int64_t ms)
{
    return sim.now_ms + ms < STORM_MS ? sim.now_ms + ms : sim.now_ms < STORM_MS ? STORM_MS : sim.now_ms;
}

/* The end of a fault, short or long. */
static int64_t an_end(void) { return sim_after(sim_below(sim_maybe(300) ? 100 : 2000)); }

static void extend(int64_t *until_ms, int64_t end_ms) { *until_ms = end_ms > *until_ms ? end_ms : *until_ms; }

/* --- processes and machines --- */

static void lose_unsynced(int at)
{
    struct disk_image *disk = &sim.nodes[at].disk;
    uint64_t from = sim_record_at(disk->synced)->index, to = sim_record_at(disk->tail)->index;
    disk->tail = disk->synced = sim_up_to(disk->tail, from + sim_below((unsigned)(to - from) + 1));
    disk->is_cut |= !sim_flawed(SHARD_KEEPS_INCARNATION);
    sim_say("the log of n%d ends at index %" PRIu64, at, sim_record_at(disk->tail)->index);
    sim_check_set();
}

void sim_end_process(int place, bool has_power, int64_t start_ms)
{
    struct process *process = &sim.processes[place];
    if (!process->alive)
        return;
    sim_say("* %c%d %s", place < NODES ? 'n' : 's', place % NODES, has_power ? "is killed" : "loses power");
    if (place < NODES && has_power)
        sim_links_close(place);
    *process =
        (struct process){.has_power = has_power, .run = process->run + 1, .full_until_ms = process->full_until_ms};
    sim_schedule(start_ms, &(struct message){.kind = START, .to = place});
    if (place >= FIRST_SENTINEL)
        sim_sentinel_end(place);
    else if (!has_power)
        lose_unsynced(place);
}

void sim_crash(int place, bool has_power) { sim_end_process(place, has_power, an_end()); }

static void restart_machine(int at) { sim_crash(at, false); }

static void stop(int place, int64_t end_ms)
{
    sim_say("* %s is stopped until %" PRId64, sim_address_of(place), end_ms);
    if (place < NODES && sim.processes[place].stopped_until_ms <= sim.now_ms)
        sim.nodes[place].old_clock_ms = sim_clock_ms(place);
    extend(&sim.processes[place].stopped_until_ms, end_ms);
}

static void fill(int place)
{
    extend(&sim.processes[place].full_until_ms, an_end());
    sim_say("* the disk of %s is full until %" PRId64, sim_address_of(place), sim.processes[place].full_until_ms);
}

void sim_cut_off(int place, int first, int end, int64_t end_ms)
{
    sim_say("* place %d is cut off from the places %d to %d until %" PRId64, place, first, end - 1, end_ms);
    for (int i = first; i < end; i++) {
        extend(&sim.cut_until_ms[place][i], end_ms);
        extend(&sim.cut_until_ms[i][place], end_ms);
    }
}

/* --- the kinds --- */

static void kill_node(void) { sim_crash(a_node(), true); }
static void restart_node(void) { restart_machine(a_node()); }
static void fill_node(void) { fill(a_node()); }
static void kill_sentinel(void) { sim_crash(a_sentinel(), sim_maybe(500)); }
static void stop_sentinel(void) { stop(a_sentinel(), an_end()); }
static void fill_sentinel(void) { fill(a_sentinel()); }
static void isolate_sentinel(void) { sim_cut_off(a_sentinel(), sim_maybe(500) ? 0 : FIRST_SENTINEL, PLACES, an_end()); }

/* A mount is idle until shortly before this time, and then asks the node that it knows. */
static void send_reader_away(int64_t end_ms)
{
    sim.clients[CLIENTS - 1 - sim_below(MOUNTS)].away_until_ms = end_ms - 100 - sim_below(200);
}

/* Where a node is cut off, all clients may still reach it, or mounts alone. Then no write that it cannot commit holds
 * their reads up. */
static int a_border(void) { return sim_maybe(600) ? FIRST_MOUNT : FIRST_CLIENT; }

static void isolate_node(void)
{
    int64_t end_ms = an_end();
    sim_cut_off(a_node(), 0, sim_maybe(800) ? a_border() : PLACES, end_ms);
    send_reader_away(end_ms);
}

static void stop_node(void)
{
    int at = a_node();
    int64_t end_ms = an_end();
    stop(at, end_ms);
    send_reader_away(end_ms);
    if (sim_maybe(400)) /* when it goes on, only clients reach it */
        sim_cut_off(at, 0, a_border(), sim_after(end_ms - sim.now_ms + 300));
}

/* The primary is replaced meanwhile. When it goes on, only mounts reach it, and a request of one is waiting. */
static void stop_primary_for_long(void)
{
    int64_t end_ms = sim_after(sim.settings.down_after_ms + 700 + sim_below(700));
    stop(sim_primary(), end_ms);
    sim_cut_off(sim_primary(), 0, FIRST_MOUNT, sim_after(end_ms - sim.now_ms + 100));
    send_reader_away(end_ms);
}

static void cut_one_way(void)
{
    int place = a_place(), other = a_place();
    bool is_deaf = sim_maybe(500), to_all = sim_maybe(400);
    int64_t end_ms = an_end();
    sim_say("* place %d cannot %s %d%s until %" PRId64, place, is_deaf ? "hear" : "reach", other,
            to_all ? " or any other" : "", end_ms);
    for (int i = 0; i < PLACES; i++)
        if (to_all || i == other)
            extend(is_deaf ? &sim.cut_until_ms[i][place] : &sim.cut_until_ms[place][i], end_ms);
}

/* The sentinels miss a primary that is well. At about the time that they act, replicas are killed, and the primary may
 * be cut off from them, but not from clients: then there are two who might answer. */
static void raise_false_alarm(void)
{
    unsigned down_ms = sim.settings.down_after_ms;
    sim_cut_off(sim_primary(), FIRST_SENTINEL, FIRST_CLIENT, sim_after(down_ms + sim_below(2000)));
    if (sim_maybe(400))
        plan.kills_until_ms = sim_after(down_ms + 2000);
    if (sim_maybe(700))
        sim_schedule(sim_after(down_ms - 100 + sim_below(400)), &(struct message){.kind = ISOLATE});
    for (int i = 0; i < sim.node_count; i++)
        if (i != sim_primary() && sim_maybe(400))
            sim_schedule(sim_after(down_ms + sim_below(700)), &(struct message){.kind = KILL, .to = i});
}

void sim_faults_on_promise(int at)
{
    if (sim.now_ms < plan.kills_until_ms)
        sim_schedule(sim.now_ms + 1, &(struct message){.kind = KILL, .to = at});
}

static void restart_set(void)
{
    const struct shard_config *config = &sim.roster->config;
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync)
            restart_machine(sim_node_of(config->members[i].node));
}

/* The primary is left alone in the set, and may lose power then. */
static void kill_replicas(void)
{
    for (int i = 0; i < sim.node_count; i++)
        if (i != sim_primary())
            sim_crash(i, true);
    if (sim_maybe(500))
        sim_schedule(sim_after(200 + sim_below(500)), &(struct message){.kind = RESTART, .to = sim_primary()});
}

static void hand_over(void) { sim_switch_over(sim_primary(), any_node()); }

/* Without sentinels and with min-in-sync 1 it would always need --force. */
static void promote(void)
{
    if (sim.roster->group.registers_id || sim.min_in_sync > 1)
        sim_promote(any_node(), false);
}

static void replace_primary_by_hand(void)
{
    sim_cut_off(sim_primary(), 0, a_border(), sim_after(500 + sim_below(2000)));
    sim_schedule(sim_after(sim_below(1000)), &(struct message){.kind = PROMOTE});
}

/* The node is stopped for the image, which is later restored or started as a clone. */
static void take_image(void)
{
    int at = a_node();
    if (at == CLONE)
        return;
    sim_end_process(at, true, sim_after(sim_below(300)));
    sim_take_image(at);
    sim_schedule(sim.now_ms + 500 + sim_below(2500), &(struct message){.kind = USE_IMAGE, .yes = sim_maybe(400)});
}

static void swap_addresses(void)
{
    int a = a_node(), b = any_node();
    if (sim_has_copies())
        return;
    sim_crash(a, true);
    sim_crash(b, true);
    sim_swap_addresses(a, b);
}

static void move_node(void)
{
    int at = a_node();
    if (sim_has_copies())
        return;
    sim_crash(at, true);
    sim_move(at, sim_maybe(500));
}

/* Until the next such fault, or the end of the storm. */
static void move_far_away(void)
{
    int at = any_node();
    memset(sim.latency_ms, 0, sizeof sim.latency_ms);
    sim.latency_ms[at] = sim_below(FAR_MS_MAX);
    sim_say("* n%d is %u ms away", at, 2 * sim.latency_ms[at]);
}

static void slow_down_link(void)
{
    int at = any_node();
    sim.transfer_until_ms[at] = an_end();
    sim_say("* n%d receives a large record until %" PRId64, at, sim.transfer_until_ms[at]);
}

static void doom_sentinel(void)
{
    int place = a_sentinel();
    if (sim.processes[place].alive)
        sim_sentinel_doom(place);
}

static void take_majority(void)
{
    int first = a_sentinel(), count = sim_maybe(300) ? sim.sentinel_count : sim.sentinel_count / 2 + 1;
    for (int i = 0; i < count; i++)
        sim_end_process(FIRST_SENTINEL + (first + i) % sim.sentinel_count, sim_maybe(500), sim_after(sim_below(3000)));
}

static void wipe(int place)
{
    if (!sim_sentinels_are_whole())
        return;
    sim_end_process(place, true, sim_after(sim_below(300)));
    sim_say("* %s has lost its disk", sim_address_of(place));
    sim_sentinel_lose_disk(place);
}

static void lose_disk(void) { wipe(a_sentinel()); }

/* The roster changes while a minority is cut off. Then one of the majority loses its disk, and the others stop. */
static void lose_deciding_disk(void)
{
    int64_t end_ms = sim_after(300 + sim_below(500));
    for (int i = sim.sentinel_count / 2 + 1; i < sim.sentinel_count; i++)
        sim_cut_off(FIRST_SENTINEL + i, 0, PLACES, end_ms);
    sim_crash(any_node(), true);
    sim_schedule(end_ms, &(struct message){.kind = WIPE, .to = FIRST_SENTINEL});
}

static void await_swap(void)
{
    plan.awaits_swap = true;
    sim_crash(any_node(), true);
}

/* The swap that takes a member back is held up, the member stops, and the primary may be killed: the swap comes about
 * when it no longer should. */
void sim_faults_on_swap(int at, const struct shard_config *wanted)
{
    for (uint32_t i = 0; plan.awaits_swap && !sim.calm && i < wanted->count; i++) {
        if (!wanted->members[i].in_sync || sim.roster->config.members[i].in_sync)
            continue;
        plan.awaits_swap = false;
        sim.swaps_held_until_ms = sim_after(200 + sim_below(1000));
        sim_say("* swaps are held up until %" PRId64, sim.swaps_held_until_ms);
        stop(sim_node_of(wanted->members[i].node), sim_after(sim.swaps_held_until_ms - sim.now_ms + 100));
        if (sim_maybe(500))
            sim_schedule(sim_after(sim_below(50)), &(struct message){.kind = KILL, .to = at});
    }
}

/* It is cut off, so that recalls do not reach it. Or it is idle until its session has ended, and comes back as the
 * primary is cut off. */
static void take_mount(void)
{
    int place = FIRST_MOUNT + (int)sim_below(MOUNTS);
    int64_t back_ms = sim_after(sim.term_ms + 200 + sim_below(300));
    if (sim_maybe(400)) {
        sim_cut_off(place, 0, FIRST_CLIENT, an_end());
        return;
    }
    sim.clients[place - FIRST_CLIENT].away_until_ms = back_ms;
    sim_schedule(back_ms, &(struct message){.kind = ISOLATE});
}

/* The themes: everything, processes, machines, false alarms, sentinels, hand-overs, the network, failovers,
 * disk images, addresses and distances, no sentinels. */
static const struct {
    void (*cause)(void);
    unsigned weights[SHARD_THEMES];
} kinds[] = {
    {kill_node, {4, 20, 4, 2, 4, 4, 4, 10, 4, 3, 10}},
    {restart_node, {3, 1, 12, 1, 2, 2, 1, 6, 3, 1, 4}},
    {stop_node, {4, 4, 1, 6, 2, 3, 3, 10, 1, 2, 6}},
    {fill_node, {2, 2, 2, 1, 1, 2, 1, 1, 1, 1, 2}},
    {isolate_node, {3, 3, 2, 4, 2, 3, 8, 10, 3, 2, 6}},
    {cut_one_way, {4, 4, 2, 2, 4, 4, 16, 1, 1, 2, 4}},
    {raise_false_alarm, {3, 2, 1, 20, 2, 2, 3, 4, 1, 1, 0}},
    {restart_set, {1, 0, 7, 0, 0, 0, 0, 0, 2, 0, 2}},
    {kill_replicas, {1, 3, 8, 0, 1, 1, 1, 0, 3, 0, 2}},
    {hand_over, {3, 2, 2, 1, 6, 30, 2, 1, 2, 2, 6}},
    {kill_sentinel, {2, 2, 1, 1, 8, 1, 1, 1, 1, 1, 0}},
    {doom_sentinel, {1, 0, 1, 0, 6, 1, 0, 0, 0, 0, 0}},
    {stop_sentinel, {2, 4, 1, 2, 4, 2, 2, 1, 0, 0, 0}},
    {fill_sentinel, {1, 1, 0, 0, 4, 1, 0, 0, 0, 0, 0}},
    {isolate_sentinel, {1, 2, 0, 1, 6, 1, 4, 0, 0, 0, 0}},
    {take_majority, {1, 1, 1, 0, 3, 1, 0, 0, 0, 0, 0}},
    {lose_disk, {1, 0, 0, 0, 6, 0, 1, 0, 0, 0, 0}},
    {take_mount, {2, 1, 1, 2, 0, 2, 12, 2, 0, 0, 1}},
    {stop_primary_for_long, {1, 0, 0, 1, 0, 1, 0, 10, 0, 0, 0}},
    {await_swap, {2, 10, 1, 1, 1, 1, 1, 1, 0, 0, 0}},
    {lose_deciding_disk, {1, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0}},
    {promote, {1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 4}},
    {replace_primary_by_hand, {1, 0, 0, 0, 0, 0, 0, 1, 0, 0, 10}},
    {take_image, {1, 0, 1, 0, 0, 0, 0, 0, 16, 0, 0}},
    {swap_addresses, {1, 0, 0, 0, 0, 0, 0, 0, 0, 8, 2}},
    {move_node, {1, 0, 0, 0, 0, 0, 0, 0, 0, 8, 2}},
    {move_far_away, {1, 0, 0, 0, 0, 0, 2, 0, 0, 6, 2}},
    {slow_down_link, {1, 0, 0, 0, 0, 0, 2, 0, 0, 6, 2}},
};

enum { KINDS = sizeof kinds / sizeof *kinds };

/* In a quarter of the worlds faults begin before the registers are founded and the shard is invited. */
void sim_faults_begin(unsigned theme)
{
    plan.theme = theme;
    plan.awaits_swap = false;
    plan.kills_until_ms = 0;
    plan.gap_ms = 300 + sim_below(1500);
    plan.next_ms = sim_maybe(250) ? sim_below(100) : 1500;
}

void sim_faults_tick(void)
{
    unsigned sum = 0, kind = 0;
    if (sim.now_ms < plan.next_ms)
        return;
    plan.next_ms = sim.now_ms + 1 + sim_below(sim_maybe(400) ? 200 : plan.gap_ms);
    for (unsigned i = 0; i < KINDS; i++)
        sum += kinds[i].weights[plan.theme];
    for (unsigned drawn = sim_below(sum); drawn >= kinds[kind].weights[plan.theme]; kind++)
        drawn -= kinds[kind].weights[plan.theme];
    sim.result->counts.faults++;
    kinds[kind].cause();
}

void sim_on_planned_fault(const struct message *message)
{
    if (message->kind == KILL) {
        sim_end_process(message->to, true, sim_after(sim_below(50)));
    } else if (message->kind == RESTART) {
        restart_machine(message->to);
    } else if (message->kind == USE_IMAGE) {
        sim_use_image(message->yes);
    } else if (message->kind == PROMOTE) {
        promote();
    } else if (message->kind == ISOLATE) {
        sim_cut_off(sim_primary(), 0, a_border(), sim_after(400 + sim_below(1600)));
    } else {
        wipe(message->to);
        for (int i = 1; i <= sim.sentinel_count / 2; i++)
            stop(FIRST_SENTINEL + i, an_end());
    }
}

/* Cuts one direction between the place and all others. */
static void cut_for_good(int place, bool is_deaf)
{
    sim_say("* place %d cannot %s any other", place, is_deaf ? "hear" : "reach");
    for (int i = 0; i < PLACES; i++)
        *(is_deaf ? &sim.cut_until_ms[i][place] : &sim.cut_until_ms[place][i]) = HORIZON_MS;
}

static void fail_for_good(int place, unsigned kind)
{
    if (kind < 2)
        sim_end_process(place, kind, HORIZON_MS);
    else if (kind == 2)
        stop(place, HORIZON_MS);
    else if (kind == 3)
        sim_cut_off(place, 0, PLACES, HORIZON_MS);
    else
        cut_for_good(place, kind == 4);
}

/* It hits a node, a sentinel, or a machine that has one of each; or one link. A machine that sends and cannot hear
 * gets longer: its primary's heartbeats hold the promises up, and then a swap may wait for its sentinel. */
int sim_single_failure(void)
{
    unsigned kind = sim_below(6), whom = sim_below(10);
    int at = a_node(), other = sim_maybe(500) ? any_node() : a_sentinel();
    if (whom < 7)
        fail_for_good(at, kind);
    if (whom >= 3 && whom < 8)
        fail_for_good(a_sentinel(), kind);
    if (whom >= 8)
        sim_cut_off(at, other, other + 1, HORIZON_MS);
    return kind == 4 && whom >= 3 && whom < 7 ? 1500 : 1000;
}
