/* A model of the replication connections, replica/sync/primary_link.c and replica/sync/senders.c. Unlike TCP, it loses,
 * repeats and reorders messages; each carries the id of its connection. */
#include "tests/sim/shard/shard_internal.h"

#include <stdio.h>

enum { RECONNECT_MS = 40, SILENCE_MS = 1000 };

/* --- at the primary --- */

bool sim_links_find(int at, uint64_t node, struct member_replica *ret_replica)
{
    const struct link *found = NULL;
    for (const struct link *link = sim.nodes[at].links; link < sim.nodes[at].links + NODES; link++)
        if (link->id && link->who.node == node && (!found || link->since_ms > found->since_ms))
            found = link;
    if (found)
        *ret_replica = (struct member_replica){.address = found->who.address,
                                               .blocked_reason = "",
                                               .priority = found->who.priority,
                                               .ack = found->ack,
                                               .ack_ms = sim_flawed(SHARD_ACCEPTS_TWIN) ? 0 : found->ack_ms};
    return found;
}

static struct message message_on(int at, int replica, enum kind kind)
{
    const struct node *node = &sim.nodes[at];
    return (struct message){.kind = kind,
                            .from = at,
                            .to = replica,
                            .run = node->links[replica].run,
                            .op = node->links[replica].id,
                            .epoch = node->member.shard.epoch,
                            .record = node->disk.tail,
                            .roster = node->roster};
}

void sim_links_send(int at)
{
    const struct member *member = &sim.nodes[at].member;
    for (int to = 0; to < NODES; to++) {
        if (!sim.nodes[at].links[to].id)
            continue;
        struct message message = message_on(at, to, APPEND);
        message.number = member->shard.committed;
        message.sent_ms =
            member_is_primary(member) ? shard_heartbeat_ms(&member->shard, sim_clock_ms(at)) : sim_clock_ms(at);
        sim_send(message);
    }
}

static void on_follow(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct link *link = &node->links[message->from];
    struct sync_request who = {.node = message->node,
                               .incarnation = message->incarnation,
                               .priority = sim.nodes[message->from].priority,
                               .committed = message->place};
    snprintf(who.address, sizeof who.address, "%s", message->address);
    if (sim_flawed(SHARD_DISCARDS_COMMITTED) || sim_flawed(SHARD_OUTDATED_PRIMARY_STAYS))
        who.committed = (struct log_position){0};
    if (!sim_node_has_begun(at) || who.node == node->member.file.node ||
        (link->run == message->reply_run && message->op < link->id))
        return;
    if (link->run != message->reply_run || link->id != message->op) {
        const char *refusal = member_check_replica(&node->member, &who, sim_clock_ms(at));
        if (refusal) {
            sim_operator_on_rejection(message->from, refusal);
            return;
        }
        *link = (struct link){.id = message->op, .run = message->reply_run, .who = who, .since_ms = sim_clock_ms(at)};
        link->ack_ms = link->since_ms;
    }
    struct message welcome = message_on(at, message->from, WELCOME);
    welcome.number = node->member.file.forced_epoch;
    welcome.bytes = sim_keep_bytes(bytes_make((const char *)&node->member.file.lineage, sizeof(struct lineage)));
    sim_send(welcome);
}

static void on_acknowledge(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct link *link = &node->links[message->from];
    if (link->id != message->op || link->run != message->reply_run ||
        (message->promised > message->epoch && sim_flawed(SHARD_IGNORES_REFUSAL)))
        return;
    link->ack = (struct ack){.epoch = message->epoch,
                             .promised = message->promised,
                             .matched = sim_record_at(message->record)->index,
                             .heartbeat_ms = message->sent_ms,
                             .lease_ms = sim.times.lease_ms,
                             .partial_bytes = sim_flawed(SHARD_COUNTS_ONLY_RECORDS) ? 0 : message->number};
    link->ack_ms = sim_clock_ms(at);
    member_handle_ack(&node->member, &link->who, &link->ack, sim_clock_ms(at));
}

/* --- at a replica --- */

void sim_links_leave_primary(int at)
{
    struct upstream_model *upstream = &sim.nodes[at].upstream;
    if (upstream->is_welcomed)
        sim_send((struct message){
            .kind = PARTED, .from = at, .to = upstream->place, .op = upstream->id, .reply_run = sim.processes[at].run});
    *upstream = (struct upstream_model){0};
}

/* Asks at the address of every other member. The id changes rarely, so that a slow reply still finds it. */
static void seek_primary(int at)
{
    struct node *node = &sim.nodes[at];
    struct upstream_model *upstream = &node->upstream;
    const struct shard_file *file = &node->member.file;
    if (!upstream->id || sim_clock_ms(at) - upstream->heard_ms > SILENCE_MS + 2 * FAR_MS_MAX)
        *upstream = (struct upstream_model){
            .id = ++node->last_id, .incarnation = file->incarnation, .heard_ms = sim_clock_ms(at)};
    upstream->asked_ms = sim_clock_ms(at);
    for (uint32_t i = 0; i < file->membership.config.count; i++)
        if (file->membership.config.members[i].node != file->node)
            sim_send((struct message){.kind = FOLLOW,
                                      .from = at,
                                      .to = sim_place_at(file->membership.addresses[i]),
                                      .op = upstream->id,
                                      .reply_run = sim.processes[at].run,
                                      .node = file->node,
                                      .incarnation = file->incarnation,
                                      .place = file->committed,
                                      .address = sim_address_of(at)});
}

static void truncate_log(int at, uint32_t common)
{
    struct node *node = &sim.nodes[at];
    sim_say("n%d truncates its log after index %" PRIu64, at, sim_record_at(common)->index);
    sim_check_truncation(at, common);
    node->disk.synced = sim_common(node->disk.synced, common);
    node->disk.tail = common;
    sim_check_set();
}

static void on_welcome(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    uint32_t common = sim_common(node->disk.tail, message->record);
    bool truncates = common != node->disk.tail;
    if (node->upstream.id != message->op || node->upstream.is_welcomed || (truncates && sim_is_full(at)) ||
        (truncates && sim_record_at(node->disk.tail)->epoch >= message->epoch)) /* log_reader_open: -ESTALE */
        return;
    bool is_full_sync = truncates && sim_maybe(300); /* the primary no longer has that part of its log */
    struct sync_reply welcome = {.mode = is_full_sync ? SYNC_FULL
                                         : truncates  ? SYNC_TRUNCATE
                                                      : SYNC_CONTINUE,
                                 .common = sim_place_of(common),
                                 .epoch = message->epoch,
                                 .membership = *message->roster,
                                 .forced_epoch = message->number,
                                 .has_forced_epoch = !sim_flawed(SHARD_DISCARDS_COMMITTED)};
    memcpy(&welcome.lineage, message->bytes.data, sizeof welcome.lineage);
    node->upstream.is_welcomed = true;
    node->upstream.place = message->from;
    node->upstream.primary = message->roster->config.primary;
    node->upstream.heard_ms = sim_clock_ms(at);
    const char *refusal = member_accept_primary(&node->member, &welcome, sim_clock_ms(at));
    if (refusal) {
        sim_operator_on_rejection(at, refusal);
        sim_links_leave_primary(at);
    } else if (truncates && node->upstream.is_welcomed) {
        truncate_log(at, common);
        sim_links_leave_primary(at);
        member_reload_log(&node->member, &(struct member_log){sim_place_of(common), sim_synced_index(at), true},
                          sim_clock_ms(at));
    }
}

/* Returns the last record that the log shares with the primary's, which ends with `end`. */
static uint32_t take_records(int at, uint32_t end)
{
    struct disk_image *disk = &sim.nodes[at].disk;
    uint32_t shared = sim_common(disk->tail, end);
    if (sim_is_full(at) || sim.transfer_until_ms[at] > sim.now_ms)
        return shared;
    if (shared != end && sim_maybe(200)) { /* the missing records arrive in pieces */
        uint64_t from = sim_record_at(shared)->index;
        end = sim_up_to(end, from + 1 + sim_below((unsigned)(sim_record_at(end)->index - from)));
    }
    if (shared == end && end != disk->tail && sim_flawed(SHARD_GOES_BACK))
        truncate_log(at, end);
    if (shared != end && shared != disk->tail)
        sim_fail("n%d is sent records that do not continue its log", at);
    if (shared != end)
        disk->tail = end;
    return end;
}

static void on_append(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct member *member = &node->member;
    const struct append fed = {.epoch = message->epoch, .heartbeat_ms = message->sent_ms, .committed = message->number};
    struct message reply = {
        .kind = ACKNOWLEDGE, .from = at, .to = message->from, .op = message->op, .reply_run = sim.processes[at].run};
    struct ack ack = {0};
    if (!node->upstream.is_welcomed || node->upstream.id != message->op || node->upstream.place != message->from)
        return;
    node->upstream.heard_ms = sim_clock_ms(at);
    if (member_accept_append(member, &fed, sim_clock_ms(at), &ack)) {
        reply.record = take_records(at, message->record);
        reply.sent_ms = message->sent_ms;
        reply.number = sim.transfer_until_ms[at] > sim.now_ms ? (uint64_t)sim.now_ms : 0; /* bytes so far */
        shard_set_tail(&member->shard, sim_place_of(node->disk.tail), sim_synced_index(at));
        member_adopt(member, message->roster, sim_clock_ms(at));
        if (node->upstream.is_welcomed)
            member_finish_append(member, &fed);
        uint32_t committed = sim_up_to(reply.record, fed.committed);
        if (node->upstream.is_welcomed && sim.min_in_sync == 1 && committed > node->knows_committed)
            node->knows_committed = committed;
    }
    reply.epoch = ack.epoch;
    reply.promised = ack.promised;
    sim_send(reply);
}

/* --- at either --- */

static void on_parted(int at, const struct message *message)
{
    struct node *node = &sim.nodes[at];
    struct link *link = &node->links[message->from];
    struct member_replica other;
    if (message->yes && node->upstream.id == message->op && node->upstream.place == message->from)
        node->upstream = (struct upstream_model){0};
    if (message->yes || link->id != message->op || link->run != message->reply_run)
        return;
    link->id = 0;
    if (!sim_links_find(at, link->who.node, &other))
        shard_handle_disconnect(&node->member.shard, link->who.node, sim_clock_ms(at));
}

static void close_replicas(int at)
{
    for (int to = 0; to < NODES; to++) {
        if (!sim.nodes[at].links[to].id)
            continue;
        struct message message = message_on(at, to, PARTED);
        message.yes = true;
        sim_send(message);
        sim.nodes[at].links[to].id = 0;
    }
}

void sim_links_close(int at)
{
    close_replicas(at);
    sim_links_leave_primary(at);
}

void sim_links_settle(int at)
{
    struct node *node = &sim.nodes[at];
    const struct member *member = &node->member;
    const struct upstream_model *upstream = &node->upstream;
    if (member_is_primary(member))
        return;
    close_replicas(at);
    if (upstream->id && (!member_can_keep_link(member, upstream->incarnation) ||
                         (upstream->is_welcomed && upstream->primary != member->file.membership.config.primary))) {
        sim_links_leave_primary(at);
        sim_links_tick(at);
    }
}

void sim_links_tick(int at)
{
    const struct node *node = &sim.nodes[at];
    const struct member *member = &node->member;
    if (node->upstream.is_welcomed && sim_clock_ms(at) - node->upstream.heard_ms > SILENCE_MS)
        sim_links_leave_primary(at);
    if (!node->upstream.is_welcomed && member->shard.role == ROLE_REPLICA &&
        member->file.membership.config.primary != member->file.node &&
        sim_clock_ms(at) - node->upstream.asked_ms >= RECONNECT_MS)
        seek_primary(at);
}

void sim_on_link(int at, const struct message *message)
{
    if (message->kind == FOLLOW)
        on_follow(at, message);
    else if (message->kind == WELCOME)
        on_welcome(at, message);
    else if (message->kind == APPEND)
        on_append(at, message);
    else if (message->kind == ACKNOWLEDGE)
        on_acknowledge(at, message);
    else
        on_parted(at, message);
}
