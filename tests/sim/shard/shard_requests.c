/* A model of the server: a node executes client requests, and replies when the member releases them. */
#include "tests/sim/shard/shard_internal.h"

/* Returns the time that the node uses to check its lease. */
static int64_t lease_clock_ms(int at)
{
    bool is_old = sim_has_bug(SHARD_OLD_CLOCK) && sim.now_ms <= sim.processes[at].stopped_until_ms + 5;
    return is_old ? sim.nodes[at].old_clock_ms : sim_clock_ms(at);
}

static bool can_reply(int at, const struct waiter *waiter)
{
    const struct member *member = &sim.nodes[at].member;
    uint64_t committed = member_releasable_index(member, 0);
    bool is_committed = (committed && sim_record_at(waiter->record)->index <= committed) ||
                        sim_has_bug(waiter->reads ? SHARD_READS_EARLY : SHARD_REPLIES_EARLY);
    if (!waiter->reads && sim.is_durability_synced)
        is_committed &= sim_record_at(waiter->record)->index <= member_synced_by_all(member, sim_synced_index(at));
    if (!waiter->reads)
        return is_committed && sim_leases_allow(at, waiter->record);
    return is_committed && (sim_has_bug(SHARD_READS_UNLEASED) || member_can_read(member, lease_clock_ms(at)));
}

static void send_reply(int at, const struct waiter *waiter)
{
    if (waiter->reads)
        sim_check_read(waiter);
    sim_expose(waiter->record, waiter->reads ? "a read" : "a write");
    sim_send((struct message){.kind = REPLY,
                              .from = at,
                              .to = waiter->client,
                              .op = waiter->op,
                              .record = waiter->record,
                              .sent_ms = waiter->sent_ms,
                              .flag = waiter->client >= FIRST_MOUNT &&
                                      sim_leases_grant(at, waiter->client, waiter->record)});
}

void sim_requests_release(int at)
{
    struct node *node = &sim.nodes[at];
    int left = 0;
    if (!sim_node_has_started_epoch(at))
        return;
    for (int i = 0; i < node->waiting; i++)
        if (can_reply(at, &node->waiters[i]))
            send_reply(at, &node->waiters[i]);
        else
            node->waiters[left++] = node->waiters[i];
    node->waiting = left;
}

void sim_requests_redirect(int at)
{
    struct node *node = &sim.nodes[at];
    for (int i = 0; i < node->waiting; i++)
        sim_send((struct message){.kind = MOVED, .from = at, .to = node->waiters[i].client, .op = node->waiters[i].op});
    node->waiting = 0;
}

/* Returns the client's last write, or 0 if there is none. */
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

void sim_on_request(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct waiter waiter = {.client = message->from,
                            .op = message->op,
                            .reads = message->flag,
                            .floor = message->record,
                            .sent_ms = message->sent_ms};
    if (!sim_node_has_started_epoch(at)) {
        sim_send((struct message){.kind = MOVED, .from = at, .to = message->from, .op = message->op});
        return;
    }
    if (node->is_paused || node->waiting == WAITS_MAX || is_waiting(node, message))
        return;
    if (message->from >= FIRST_MOUNT)
        sim_leases_open_session(at, message->from);
    waiter.record = waiter.reads ? sim_record_at(node->disk.tail)->last_write
                                 : find_write(node->disk.tail, (uint32_t)message->from);
    bool is_new = !waiter.reads && sim_record_at(waiter.record)->op < message->op;
    if (is_new ? sim_is_full(at) : !waiter.reads && sim_record_at(waiter.record)->op > message->op)
        return;
    if (is_new)
        waiter.record =
            sim_node_append(at, (uint32_t)message->from, message->op, sim_record_at(node->disk.tail)->sessions);
    if (!is_new && !waiter.reads && sim_has_bug(SHARD_REPEATS_EARLY))
        send_reply(at, &waiter);
    else
        node->waiters[node->waiting++] = waiter;
    sim_requests_release(at);
}
