/* The nodes: they carry out what replica/shard.c says, each with a log and a disk. */
#include "tests/sim/shard_parts.h"

/* What the node reads from its clock, for leases. */
static int64_t lease_clock_ms(int at)
{
    const struct node *node = &sim.nodes[at];
    return sim_flawed(SHARD_OLD_CLOCK) && sim.now_ms <= node->stopped_until_ms + 5 ? node->old_clock_ms
                                                                                   : sim_clock_ms(at);
}

static uint64_t synced_index(const struct node *node)
{
    return sim_record_at(sim_flawed(SHARD_ALONE_UNSYNCED) ? node->tail : node->synced)->index;
}

static bool may_leave(int at, const struct waiter *waiter)
{
    const struct shard *shard = &sim.nodes[at].shard;
    uint64_t index = sim_record_at(waiter->record)->index;
    if (waiter->reads && !sim_flawed(SHARD_READS_UNLEASED) && !shard_may_read(shard, lease_clock_ms(at)))
        return false;
    if (waiter->reads ? sim_flawed(SHARD_READS_EARLY) : sim_flawed(SHARD_ANSWERS_EARLY))
        return true;
    return shard->committed && index <= shard->committed;
}

static void answer(int at, const struct waiter *waiter)
{
    sim_expose(waiter->record, waiter->reads ? "a read" : "a write");
    sim_send(
        (struct message){.kind = ANSWER, .from = at, .to = waiter->client, .op = waiter->op, .record = waiter->record});
}

static void answer_all(int at)
{
    struct node *node = &sim.nodes[at];
    int left = 0;
    if (node->shard.role != SHARD_LEADS)
        return;
    for (int i = 0; i < node->waiting; i++)
        if (may_leave(at, &node->waiters[i]))
            answer(at, &node->waiters[i]);
        else
            node->waiters[left++] = node->waiters[i];
    node->waiting = left;
}

static void send_log(int at)
{
    const struct node *node = &sim.nodes[at];
    for (int to = 0; to < NODES; to++)
        if (to != at)
            sim_send((struct message){.kind = APPEND,
                                      .from = at,
                                      .to = to,
                                      .epoch = node->shard.epoch,
                                      .record = node->tail,
                                      .beat_ms = shard_beat_ms(&node->shard, sim_clock_ms(at))});
}

static void turn_away(struct node *node, int at)
{
    for (int i = 0; i < node->waiting; i++)
        sim_send((struct message){.kind = MOVED, .from = at, .to = node->waiters[i].client, .op = node->waiters[i].op});
    node->waiting = 0;
}

/* Of an epoch that is over already it may lack something: it reaches nobody. */
static void check_new_primary(const struct node *node)
{
    sim.result->primaries++;
    if (sim.value.epoch == node->shard.epoch && !sim_holds(node->tail, sim.top))
        sim_fail("the new primary of epoch %llu lacks (%llu, %llu), which was acknowledged or read",
                 (unsigned long long)node->shard.epoch, (unsigned long long)sim_record_at(sim.top)->epoch,
                 (unsigned long long)sim_record_at(sim.top)->index);
}

/* Carries out what shard.c says. */
static void act(int at, const struct shard_todo *first)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = *first;
    for (bool again = true; again;) {
        struct shard_todo next = {0};
        again = false;
        if (todo.save && !sim_flawed(SHARD_FORGETS_PROMISE))
            node->promised = node->shard.promised;
        if (todo.sync) {
            node->synced = node->tail;
            shard_written(&node->shard, sim_record_at(node->tail)->index, synced_index(node), sim_clock_ms(at), &next);
            again = true;
        }
        if (todo.step_down) {
            sim_say("node %d does not lead any more", at);
            turn_away(node, at);
        }
        if (todo.lead) {
            sim_say("node %d leads epoch %llu from index %llu on", at, (unsigned long long)node->shard.epoch,
                    (unsigned long long)sim_record_at(node->tail)->index);
            check_new_primary(node);
            node->tail = sim_add_record(node->tail, node->shard.epoch, 0, 0);
            shard_begun(&node->shard, sim_record_at(node->tail)->index, sim_clock_ms(at), &next);
            again = true;
            send_log(at);
        }
        if (todo.propose)
            sim_ask_register(at, &node->shard.wanted);
        todo = next;
    }
    if (node->shard.epoch == node->last_epoch && node->shard.committed && node->shard.committed < node->last_committed)
        sim_fail("what is committed at node %d fell from %llu to %llu", at, (unsigned long long)node->last_committed,
                 (unsigned long long)node->shard.committed);
    node->last_epoch = node->shard.epoch;
    node->last_committed = node->shard.committed;
    answer_all(at);
}

static void on_append(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = {0};
    if (node->shard.role == SHARD_LEADS && node->shard.epoch == message->epoch) {
        sim_fail("epoch %llu has the primaries %d and %d", (unsigned long long)message->epoch, at, message->from);
        return;
    }
    if (!shard_heeds(&node->shard, message->epoch, message->beat_ms, sim_clock_ms(at), &todo)) {
        sim_send((struct message){.kind = REFUSE,
                                  .from = at,
                                  .to = message->from,
                                  .epoch = message->epoch,
                                  .promised = node->shard.promised});
        return;
    }
    uint32_t shared = sim_common(node->tail, message->record), end = message->record;
    if (shared != end && sim_maybe(300)) { /* what is missing comes in pieces; an empty one is a fault of the disk */
        unsigned count = sim_below((unsigned)(sim_record_at(end)->index - sim_record_at(shared)->index) + 1);
        end = sim_up_to(end, sim_record_at(shared)->index + (count || !sim.calm ? count : 1));
    }
    if (shared != end || sim_flawed(SHARD_GOES_BACK)) {
        if (shared != node->tail)
            sim_say("node %d gives up what is behind index %llu", at, (unsigned long long)sim_record_at(shared)->index);
        if (!sim_holds(end, node->synced))
            node->synced = shared;
        node->tail = end;
        if (sim_record_at(node->synced)->index > sim_record_at(node->tail)->index)
            node->synced = node->tail;
    }
    shard_followed(&node->shard, sim_place_of(node->tail), synced_index(node));
    act(at, &todo);
    sim_send((struct message){.kind = ACKNOWLEDGE,
                              .from = at,
                              .to = message->from,
                              .epoch = message->epoch,
                              .incarnation = node->incarnation,
                              .record = end,
                              .beat_ms = message->beat_ms});
}

static void on_acknowledge(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = {0};
    struct shard_peer peer = {.node = sim_id_of(message->from),
                              .incarnation = message->incarnation,
                              .matched = sim_record_at(message->record)->index,
                              .beat_ms = message->beat_ms};
    if (sim_flawed(SHARD_COMMITS_BACKWARDS) && node->shard.committed > peer.matched && peer.matched)
        node->shard.committed = peer.matched;
    shard_acknowledged(&node->shard, message->epoch, &peer, sim_clock_ms(at), &todo);
    act(at, &todo);
}

static void on_promise(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = {0};
    if (sim_flawed(SHARD_PROMISES_AT_ONCE))
        node->shard.guard_ms = 0;
    bool yes = shard_promise(&node->shard, message->epoch, sim_clock_ms(at), &todo);
    if (yes)
        sim_say("node %d promises epoch %llu", at, (unsigned long long)message->epoch);
    act(at, &todo);
    sim_send((struct message){.kind = PROMISED,
                              .from = at,
                              .to = message->from,
                              .yes = yes,
                              .epoch = message->epoch,
                              .promised = node->shard.promised,
                              .incarnation = node->incarnation,
                              .record = node->tail});
}

/* The record of a write that is sent again; 0: it is new. */
static uint32_t find_write(uint32_t tail, uint32_t client, uint32_t op)
{
    for (; tail; tail = sim_record_at(tail)->parent)
        if (sim_record_at(tail)->client == client && sim_record_at(tail)->op <= op)
            return sim_record_at(tail)->op == op ? tail : 0;
    return 0;
}

static void on_request(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct waiter waiter = {.client = message->from, .op = message->op, .reads = message->yes};
    struct shard_todo todo = {0};
    if (node->shard.role != SHARD_LEADS || !node->shard.begun) {
        sim_send((struct message){.kind = MOVED, .from = at, .to = message->from, .op = message->op});
        return;
    }
    if (node->waiting == WAITS_MAX)
        return;
    waiter.record = message->yes ? sim_record_at(node->tail)->last_write
                                 : find_write(node->tail, (uint32_t)message->from, message->op);
    if (!message->yes && waiter.record && sim_flawed(SHARD_REPEATS_EARLY)) {
        answer(at, &waiter);
        return;
    }
    if (!message->yes && !waiter.record) {
        waiter.record = node->tail =
            sim_add_record(node->tail, node->shard.epoch, (uint32_t)message->from, message->op);
        shard_written(&node->shard, sim_record_at(node->tail)->index, synced_index(node), sim_clock_ms(at), &todo);
        send_log(at);
    }
    node->waiters[node->waiting++] = waiter;
    act(at, &todo);
}

static void on_node_tick(int at)
{
    struct node *node = &sim.nodes[at];
    struct shard_todo todo = {0};
    if (sim_maybe(200)) {
        node->synced = node->tail;
        if (node->shard.role == SHARD_LEADS && node->shard.begun)
            shard_written(&node->shard, sim_record_at(node->tail)->index, synced_index(node), sim_clock_ms(at), &todo);
    }
    if (sim_maybe(node->shard.role == SHARD_LEADS ? 100 : 400))
        sim_send((struct message){.kind = READ, .from = at, .to = REGISTER});
    if (node->shard.role == SHARD_LEADS && node->shard.begun && !sim.calm && sim_maybe(5) &&
        shard_hand_over(&node->shard, sim_id_of((int)sim_below(NODES)), sim_clock_ms(at), &todo))
        sim_say("node %d hands over", at);
    shard_tick(&node->shard, sim_clock_ms(at), &todo);
    act(at, &todo);
    if (node->shard.role == SHARD_LEADS && node->shard.begun)
        send_log(at);
}

void sim_node_start(int at)
{
    struct node *node = &sim.nodes[at];
    node->alive = true;
    node->waiting = 0;
    node->last_committed = 0;
    shard_init(&node->shard, &sim.times, sim_id_of(at), node->incarnation, node->promised, sim_place_of(node->tail),
               synced_index(node), sim_clock_ms(at));
    if (sim_flawed(SHARD_PROMISES_AFTER_START))
        node->shard.guard_ms = 0;
    sim_say("node %d starts, incarnation %llu", at, (unsigned long long)node->incarnation);
}

void sim_on_node(int at, const struct message *message)
{
    struct shard_todo todo = {0};
    struct node *node = &sim.nodes[at];
    switch (message->kind) {
    case TICK:
        on_node_tick(at);
        return;
    case APPEND:
        on_append(at, message);
        return;
    case ACKNOWLEDGE:
        on_acknowledge(at, message);
        return;
    case REFUSE:
        shard_refused(&node->shard, message->epoch, message->promised, sim_clock_ms(at), &todo);
        act(at, &todo);
        return;
    case PROMISE:
        on_promise(at, message);
        return;
    case PROBE:
        if (node->shard.role == SHARD_LEADS && node->shard.epoch == message->epoch)
            sim_send((struct message){.kind = SERVES, .from = at, .to = message->from, .epoch = message->epoch});
        return;
    case VALUE:
        shard_configured(&node->shard, &message->config, sim_clock_ms(at), &todo);
        act(at, &todo);
        return;
    case REQUEST:
        on_request(at, message);
        return;
    default:
        return;
    }
}
