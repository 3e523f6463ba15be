/* The nodes: each carries out what replica/shard.c says, as replica/membership*.c does, with a log and a disk. */
#include "tests/sim/shard_parts.h"

enum { TICKS_A_BEAT = 3 };

static void act(int at, const struct shard_todo *first);

static bool is_watched(const struct node *node) { return node->roster->home.registers_id; }
static bool has_begun(const struct node *node) { return node->shard.role == SHARD_LEADS && node->shard.begun; }

bool sim_node_serves(int at)
{
    return has_begun(&sim.nodes[at]) && shard_may_read(&sim.nodes[at].shard, sim_clock_ms(at));
}

static uint64_t synced_index(const struct node *node)
{
    return sim_record_at(sim_flawed(SHARD_ALONE_UNSYNCED) ? node->tail : node->synced)->index;
}

static bool save(int at)
{
    struct node *node = &sim.nodes[at];
    node->unsaved = sim_is_full(at);
    if (node->unsaved)
        return false;
    node->saved = node->roster;
    if (!sim_flawed(SHARD_FORGETS_PROMISE))
        node->promised = node->shard.promised;
    return true;
}

/* --- clients --- */

/* What the node reads from its clock, for leases. */
static int64_t lease_clock_ms(int at)
{
    bool is_old = sim_flawed(SHARD_OLD_CLOCK) && sim.now_ms <= sim.processes[at].stopped_until_ms + 5;
    return is_old ? sim.nodes[at].old_clock_ms : sim_clock_ms(at);
}

static bool may_leave(int at, const struct waiter *waiter)
{
    const struct shard *shard = &sim.nodes[at].shard;
    bool is_committed = (shard->committed && sim_record_at(waiter->record)->index <= shard->committed) ||
                        sim_flawed(waiter->reads ? SHARD_READS_EARLY : SHARD_ANSWERS_EARLY);
    if (!waiter->reads)
        return is_committed && sim_leases_allow(at, waiter->record);
    return is_committed && (sim_flawed(SHARD_READS_UNLEASED) || shard_may_read(shard, lease_clock_ms(at)));
}

static void answer(int at, const struct waiter *waiter)
{
    if (waiter->reads)
        sim_check_read(waiter);
    sim_expose(waiter->record, waiter->reads ? "a read" : "a write");
    sim_send(
        (struct message){.kind = ANSWER,
                         .from = at,
                         .to = waiter->client,
                         .op = waiter->op,
                         .record = waiter->record,
                         .sent_ms = waiter->sent_ms,
                         .yes = waiter->client >= FIRST_MOUNT && sim_leases_grant(at, waiter->client, waiter->record)});
}

static void answer_all(int at)
{
    struct node *node = &sim.nodes[at];
    int left = 0;
    if (!has_begun(node))
        return;
    for (int i = 0; i < node->waiting; i++)
        if (may_leave(at, &node->waiters[i]))
            answer(at, &node->waiters[i]);
        else
            node->waiters[left++] = node->waiters[i];
    node->waiting = left;
}

static void turn_away(struct node *node, int at)
{
    for (int i = 0; i < node->waiting; i++)
        sim_send((struct message){.kind = MOVED, .from = at, .to = node->waiters[i].client, .op = node->waiters[i].op});
    node->waiting = 0;
}

/* The client's last write; 0: there is none. */
static uint32_t find_write(uint32_t tail, uint32_t client)
{
    for (; tail; tail = sim_record_at(tail)->parent)
        if (sim_record_at(tail)->client == client)
            return tail;
    return 0;
}

static bool is_waiting(const struct node *node, const struct message *request)
{
    for (int i = 0; i < node->waiting; i++)
        if (node->waiters[i].client == request->from && node->waiters[i].op == request->op)
            return true;
    return false;
}

static void on_request(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct waiter waiter = {.client = message->from,
                            .op = message->op,
                            .reads = message->yes,
                            .floor = message->record,
                            .sent_ms = message->sent_ms};
    if (!has_begun(node)) {
        sim_send((struct message){.kind = MOVED, .from = at, .to = message->from, .op = message->op});
        return;
    }
    if (node->waiting == WAITS_MAX || is_waiting(node, message))
        return;
    if (message->from >= FIRST_MOUNT)
        sim_leases_open_session(at, message->from);
    waiter.record =
        waiter.reads ? sim_record_at(node->tail)->last_write : find_write(node->tail, (uint32_t)message->from);
    bool is_new = !waiter.reads && sim_record_at(waiter.record)->op < message->op;
    if (is_new ? sim_is_full(at) : !waiter.reads && sim_record_at(waiter.record)->op > message->op)
        return;
    if (is_new)
        waiter.record = sim_node_append(at, (uint32_t)message->from, message->op, sim_record_at(node->tail)->sessions);
    if (!is_new && !waiter.reads && sim_flawed(SHARD_REPEATS_EARLY))
        answer(at, &waiter);
    else
        node->waiters[node->waiting++] = waiter;
    answer_all(at);
}

/* --- as a primary --- */

static void send_log(int at)
{
    const struct node *node = &sim.nodes[at];
    struct message message = {.kind = APPEND,
                              .from = at,
                              .epoch = node->shard.epoch,
                              .record = node->tail,
                              .roster = node->roster,
                              .sent_ms = shard_beat_ms(&node->shard, sim_clock_ms(at))};
    for (message.to = 0; message.to < sim.node_count; message.to++)
        if (message.to != at)
            sim_send(message);
}

static void add_record(int at, uint32_t client, uint32_t op, unsigned sessions)
{
    struct node *node = &sim.nodes[at];
    node->tail = sim_add_record((struct record){.parent = node->tail,
                                                .epoch = node->shard.epoch,
                                                .author = at,
                                                .client = client,
                                                .op = op,
                                                .sessions = sessions});
}

static void tell_written(int at, struct shard_todo *todo)
{
    struct node *node = &sim.nodes[at];
    shard_written(&node->shard, sim_record_at(node->tail)->index, synced_index(node), sim_clock_ms(at), todo);
}

uint32_t sim_node_append(int at, uint32_t client, uint32_t op, unsigned sessions)
{
    struct shard_todo todo = {0};
    add_record(at, client, op, sessions);
    tell_written(at, &todo);
    send_log(at);
    act(at, &todo);
    return sim.nodes[at].tail;
}

/* With a full disk the next tick tries again. */
static void lead(int at, struct shard_todo *next)
{
    struct node *node = &sim.nodes[at];
    if (sim_is_full(at) || (node->unsaved && !save(at)))
        return;
    sim_say("n%d leads epoch %" PRIu64 " behind index %" PRIu64, at, node->shard.epoch,
            sim_record_at(node->tail)->index);
    sim_check_primary(at);
    add_record(at, 0, 0, sim_leases_begin(at));
    shard_begun(&node->shard, sim_record_at(node->tail)->index, sim_clock_ms(at), next);
    send_log(at);
    sim_consult_get(at);
}

/* --- rosters --- */

static void spread(int at, const struct roster *roster, struct shard_todo *next)
{
    struct node *node = &sim.nodes[at];
    if (roster->home.since != node->roster->home.since)
        node->consulting.asked_ms = node->consulting.heard_ms = node->consulting.read_ms = 0;
    node->roster = roster;
    save(at);
    if (has_begun(node))
        send_log(at);
    shard_configured(&node->shard, &roster->config, sim_clock_ms(at), next);
}

/* Without a home the primary keeps the roster. */
static void establish(int at, const struct roster *roster, struct shard_todo *next)
{
    if (sim_is_full(at))
        return;
    sim_check_roster(roster);
    spread(at, roster, next);
}

static void propose(int at, struct shard_todo *next)
{
    struct node *node = &sim.nodes[at];
    struct roster roster = *node->roster;
    roster.config = node->shard.wanted; /* the members stay, in their order */
    if (is_watched(node))
        sim_consult_swap(at, node->shard.config.version, sim_keep(&roster));
    else
        establish(at, sim_keep(&roster), next);
}

void sim_node_adopt(int at, const struct roster *roster)
{
    struct shard_todo todo = {0};
    if (roster->shard != sim.nodes[at].roster->shard ||
        !roster_is_later(&roster->config, &sim.nodes[at].roster->config))
        return;
    spread(at, roster, &todo);
    act(at, &todo);
}

void sim_node_confirm(int at)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = {0};
    if (sim_flawed(SHARD_RESUMES_EPOCH) && node->shard.tail.epoch == node->roster->config.epoch &&
        node->roster->config.primary == sim_id_of(at))
        node->shard.tail.epoch--;
    shard_configured(&node->shard, &node->roster->config, sim_clock_ms(at), &todo);
    act(at, &todo);
}

/* --- carrying out --- */

static void check_commit(int at)
{
    struct node *node = &sim.nodes[at];
    uint64_t committed = node->shard.committed;
    if (node->shard.epoch == node->last_epoch && committed && committed < node->last_committed)
        sim_fail("what is committed at n%d fell from %" PRIu64 " to %" PRIu64, at, node->last_committed, committed);
    if (committed && committed != node->last_committed)
        sim_expose(sim_up_to(node->tail, committed), "a commit");
    node->last_epoch = node->shard.epoch;
    node->last_committed = committed;
}

static void act(int at, const struct shard_todo *first)
{
    struct node *node = &sim.nodes[at];
    for (struct shard_todo todo = *first; todo.save || todo.sync || todo.step_down || todo.lead || todo.propose;) {
        struct shard_todo next = {0};
        if (todo.save)
            save(at);
        if (todo.sync) {
            node->synced = node->tail;
            tell_written(at, &next);
        }
        if (todo.step_down) {
            sim_say("n%d does not lead any more", at);
            turn_away(node, at);
        }
        if (todo.lead)
            lead(at, &next);
        if (todo.propose)
            propose(at, &next);
        todo = next;
    }
    check_commit(at);
    answer_all(at);
}

/* --- other nodes --- */

/* Returns the last record that the log shares with the primary's, which ends with `end`. */
static uint32_t take_records(int at, uint32_t end)
{
    struct node *node = &sim.nodes[at];
    uint32_t shared = sim_common(node->tail, end);
    if (sim_is_full(at))
        return shared;
    if (shared != end && sim_maybe(200)) { /* what is missing comes in pieces */
        uint64_t from = sim_record_at(shared)->index;
        end = sim_up_to(end, from + 1 + sim_below((unsigned)(sim_record_at(end)->index - from)));
    }
    if (shared == end && !sim_flawed(SHARD_GOES_BACK))
        return end;
    bool gives_up = shared != node->tail;
    node->synced = sim_common(node->synced, end);
    node->tail = end;
    if (gives_up) {
        sim_say("n%d gives up what is behind index %" PRIu64, at, sim_record_at(shared)->index);
        sim_check_set();
    }
    return end;
}

/* A node that its own roster names follows nobody, and is only told the sender's roster. */
static void on_append(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = {0};
    struct message reply = {.kind = REFUSE, .from = at, .to = message->from, .epoch = message->epoch};
    if (node->roster->config.primary == sim_id_of(at)) {
        sim_node_adopt(at, message->roster);
        return;
    }
    node->fed_ms = sim_clock_ms(at);
    if (shard_heeds(&node->shard, message->epoch, message->sent_ms, sim_clock_ms(at), &todo)) {
        act(at, &todo);
        if (node->unsaved && !save(at))
            return;
        reply.kind = ACKNOWLEDGE;
        reply.record = take_records(at, message->record);
        reply.incarnation = node->incarnation;
        reply.sent_ms = message->sent_ms;
        shard_followed(&node->shard, sim_place_of(node->tail), synced_index(node));
    }
    reply.promised = node->shard.promised;
    sim_send(reply);
    sim_node_adopt(at, message->roster);
}

static void on_acknowledge(int at, const struct message *message, struct shard_todo *todo)
{
    struct shard *shard = &sim.nodes[at].shard;
    struct shard_peer peer = {.node = sim_id_of(message->from),
                              .incarnation = message->incarnation,
                              .matched = sim_record_at(message->record)->index,
                              .beat_ms = message->sent_ms};
    const struct shard_member *member = shard_config_find(&shard->config, peer.node);
    if (sim_flawed(SHARD_COMMITS_BACKWARDS) && shard->committed > peer.matched && peer.matched)
        shard->committed = peer.matched;
    if (sim_flawed(SHARD_BACK_EARLY) && member && !member->in_sync && peer.matched < shard->committed)
        peer.matched = shard->committed;
    shard_acknowledged(shard, message->epoch, &peer, sim_clock_ms(at), todo);
}

void sim_node_hand_over(int at, int to)
{
    struct shard *shard = &sim.nodes[at].shard;
    struct shard_todo todo = {0};
    uint64_t begun = shard->begun, committed = shard->committed;
    if (!is_watched(&sim.nodes[at]) || !shard_hand_over(shard, sim_id_of(to), sim_clock_ms(at), &todo))
        return;
    sim_say("* n%d hands over to n%d", at, to);
    if (sim_flawed(SHARD_SERVES_HANDING_OVER)) {
        shard->role = SHARD_LEADS;
        shard->begun = begun;
        shard->committed = committed;
        todo.step_down = false;
    }
    act(at, &todo);
}

/* --- sentinels --- */

static void on_invitation(int at, const struct message *message, struct shard_todo *todo)
{
    const struct node *node = &sim.nodes[at];
    if (is_watched(node) || !sim_node_serves(at) || node->shard.wanted.version || node->unsaved)
        return;
    struct roster roster = *node->roster;
    roster.config.version = message->number > roster.config.version ? message->number : roster.config.version + 1;
    roster.home = message->offer->home;
    roster.home.since = roster.config.version;
    establish(at, sim_keep(&roster), todo);
}

static void on_question(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = {0};
    sim_node_adopt(at, message->roster);
    if (message->number)
        on_invitation(at, message, &todo);
    if (sim_flawed(SHARD_PROMISES_AT_ONCE))
        node->shard.guard_ms = 0;
    bool is_asked = message->epoch && message->roster->home.registers_id == node->roster->home.registers_id;
    bool grants = is_asked && (sim_flawed(SHARD_NO_PROMISE) ||
                               shard_promise(&node->shard, message->epoch, sim_clock_ms(at), &todo));
    if (grants && todo.save) {
        sim_say("n%d promises epoch %" PRIu64, at, message->epoch);
        sim_faults_on_promise(at);
    }
    act(at, &todo);
    sim_send((struct message){.kind = STANDING,
                              .from = at,
                              .to = message->from,
                              .run = message->op,
                              .sent_ms = message->sent_ms,
                              .epoch = message->epoch,
                              .yes = grants && !node->unsaved,
                              .serves = sim_node_serves(at),
                              .misses_register = sim_misses_register(at),
                              .role = node->shard.role,
                              .promised = node->shard.promised,
                              .incarnation = node->incarnation,
                              .record = node->tail,
                              .roster = node->roster});
}

/* --- time --- */

static void on_tick(int at)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = {.lead = node->shard.role == SHARD_LEADS && !node->shard.begun};
    if (node->unsaved)
        save(at);
    bool hurries = has_begun(node) && shard_commits_synced(&node->shard) && node->shard.synced < node->shard.tail.index;
    if (sim_maybe(hurries ? 700 : 60))
        node->synced = node->tail;
    if (has_begun(node))
        tell_written(at, &todo);
    if (sim_flawed(SHARD_FORGETS_SWAP) && has_begun(node) &&
        sim_clock_ms(at) - node->shard.wanted_ms >= SHARD_REPEAT_MS)
        node->shard.wanted.version = 0;
    shard_tick(&node->shard, sim_clock_ms(at), &todo);
    act(at, &todo);
    if (is_watched(node))
        sim_consult(at);
    else if (node->shard.role == SHARD_WAITS)
        sim_node_confirm(at);
    if (has_begun(node))
        sim_leases_tick(at);
    if (has_begun(node) && (++node->ticks % TICKS_A_BEAT == 0 || node->shard.committed < node->shard.tail.index))
        send_log(at);
}

void sim_node_start(int at)
{
    struct node *node = &sim.nodes[at];
    *node = (struct node){.tail = node->tail,
                          .synced = node->synced,
                          .promised = node->promised,
                          .incarnation = node->incarnation,
                          .saved = node->saved,
                          .priority = node->priority,
                          .roster = node->saved};
    sim_say("n%d starts, incarnation %" PRIu64, at, node->incarnation);
    shard_init(&node->shard, &sim.times, sim_id_of(at), node->incarnation, node->promised, sim_place_of(node->tail),
               synced_index(node), sim_clock_ms(at));
    if (sim_flawed(SHARD_PROMISES_AFTER_START))
        node->shard.guard_ms = 0;
    if (node->roster->config.primary != sim_id_of(at)) /* else the register has to confirm that */
        sim_node_confirm(at);
}

void sim_on_node(int at, const struct message *message)
{
    struct shard *shard = &sim.nodes[at].shard;
    struct shard_todo todo = {0};
    if (message->kind == TICK)
        on_tick(at);
    else if (message->kind == APPEND)
        on_append(at, message);
    else if (message->kind == ACKNOWLEDGE)
        on_acknowledge(at, message, &todo);
    else if (message->kind == REFUSE && !sim_flawed(SHARD_IGNORES_REFUSAL))
        shard_refused(shard, message->epoch, message->promised, sim_clock_ms(at), &todo);
    else if (message->kind == PARTED)
        shard_parted(shard, sim_id_of(message->from), sim_clock_ms(at));
    else if (message->kind == QUESTION)
        on_question(at, message);
    else if (message->kind == VALUE)
        sim_consult_take(at, message);
    else if (message->kind == REQUEST)
        on_request(at, message);
    else if (message->kind == DROPPED)
        sim_leases_dropped(at, message);
    act(at, &todo);
}
