/* The admin commands of a member: `kv replicas`, `replicaof`, `failover`, `forget` and `promote`. */
#include "kvcore/base/error.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/topology/member_address.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <time.h>

enum { RECONNECT_MS = 300, FORGET_TIMEOUT_MS = 3000 };

/* --- replies --- */

static void reply_text(struct conn *conn, uint32_t id, const char *text)
{
    struct bytes piece = bytes_of(text);
    struct kv_reply reply = {.kind = KV_REPLY_TEXT, .pieces = &piece, .count = 1, .bytes = piece.len};
    service_reply(conn, id, &reply);
}

static void describe_promotion(const struct replication *replication, char ret_text[ERROR_TEXT_BYTES])
{
    char since[] = "some time before this node was started";
    struct tm parts;
    time_t last_recv_s = (time_t)(clock_real_ns(clock_system()) / 1000000000 -
                                  (clock_now_ms() - replication->primary.last_recv_ms) / 1000);
    if (replication->primary.last_recv_ms)
        strftime(since, sizeof since, "%Y-%m-%d %H:%M:%S", localtime_r(&last_recv_s, &parts));
    if (replication->member.promotion.result.may_lose_writes)
        snprintf(ret_text, ERROR_TEXT_BYTES,
                 "this node is the primary now; acknowledged writes may be missing since %s", since);
    else
        snprintf(ret_text, ERROR_TEXT_BYTES, "this node is the primary now, and has every acknowledged write");
}

void replication_admin_done(struct member_host *host, int error, const char *text)
{
    struct replication *replication = replication_of(host);
    struct pending_command pending = replication->pending;
    char promoted[ERROR_TEXT_BYTES];
    replication->pending.conn = NULL;
    replication->reconnect_until_ms = error ? 0 : clock_now_ms() + RECONNECT_MS;
    if (!text) {
        describe_promotion(replication, promoted);
        text = promoted;
    }
    if (!pending.conn)
        return;
    if (pending.op == KV_OP_FAILOVER)
        conn_pause(pending.conn, false);
    if (error)
        replication_reject(pending.conn, pending.id, error, "%s: %s", kv_op_info(pending.op)->name, text);
    else
        reply_text(pending.conn, pending.id, text);
}

/* --- `replicas` --- */

static const char *state_of(const struct replica_link *link)
{
    static const char *const states[] = {[REPLICA_LINK_LOCATING] = "joining",
                                         [REPLICA_LINK_WAIT_SNAPSHOT] = "joining",
                                         [REPLICA_LINK_FULL_SYNC] = "copying",
                                         [REPLICA_LINK_STREAMING] = "following"};
    return link ? states[link->state] : "away";
}

/* Adds a member's log index and lag. Values that this node does not have are omitted. */
static void add_progress(struct replication *replication, struct kv_fields *fields, uint64_t node)
{
    const struct shard *shard = &replication->member.shard;
    const struct replica_link *link = senders_find_node(&replication->senders, node);
    bool is_streaming = replication->primary_link && replication->primary_link->state == PRIMARY_LINK_STREAMING &&
                        replication->primary.last_recv_ms;
    uint64_t end = member_is_primary(&replication->member) ? shard->tail.index : replication->primary.end, index = end;
    int64_t caught_up_ms = clock_now_ms();

    /* This node knows its own position, those of the replicas that it feeds, and that of the primary that feeds it. */
    if (node == replication->member.file.node) {
        index = shard->tail.index;
        caught_up_ms = replication->primary.caught_up_ms;
    } else if (link) {
        index = link->ack.matched;
        caught_up_ms = link->caught_up_ms;
    } else if (node != shard->config.primary || !is_streaming) {
        return;
    }
    fields_number(fields, "index", index);

    /* Without a stream from the primary, a replica does not know the end of the log, and so not the lag. */
    if (!member_is_primary(&replication->member) && !is_streaming)
        return;
    fields_number(fields, "behind_records", end > index ? end - index : 0);

    /* If this node has not caught up since its start, there is no time from which to measure its lag. */
    if (end <= index || caught_up_ms)
        fields_number(fields, "behind_ms", end > index ? (uint64_t)(clock_now_ms() - caught_up_ms) : 0);
}

static void add_stalls(const struct shard *shard, struct kv_fields *fields, uint64_t node)
{
    for (uint32_t i = 0; shard->role == ROLE_PRIMARY && i < shard->peer_count; i++) {
        uint64_t percent = (uint64_t)(100 * shard->peers[i].stalled_share);
        if (shard->peers[i].node == node && percent > 0)
            fields_number(fields, "stalled_percent", percent);
    }
}

static const char *own_state(const struct replication *replication)
{
    const struct primary_link *link = replication->primary_link;
    if (member_is_serving(&replication->member, clock_now_ms()))
        return "serving";
    if (replication->member.shard.role == ROLE_PRIMARY || !link)
        return "waiting";
    if (link->state == PRIMARY_LINK_STREAMING)
        return "following";
    return link->state == PRIMARY_LINK_CONNECTING ? "seeking" : "copying";
}

/* Returns the state of another member. `link` is its connection to this node, or NULL. */
static const char *peer_state(const struct replication *replication, const struct replica_link *link, bool is_primary)
{
    if (member_is_primary(&replication->member) || link)
        return state_of(link);

    /* The other replicas do not connect to a replica, so it cannot tell whether they are running. */
    bool is_streaming = replication->primary_link && replication->primary_link->state == PRIMARY_LINK_STREAMING;
    return is_primary && is_streaming ? "serving" : "unknown";
}

/* Adds one row of `kv replicas`, as this node sees the member. */
static void add_member(struct replication *replication, struct kv_fields *fields, uint64_t node, const char *address,
                       bool in_sync)
{
    const struct shard *shard = &replication->member.shard;
    const struct replica_link *link = senders_find_node(&replication->senders, node);
    bool is_self = node == replication->member.file.node, is_primary = node == shard->config.primary;
    bool is_sub = is_self ? replication->member.file.is_sub : link && link->replica.is_sub;
    int64_t now_ms = clock_now_ms();
    char slow[ERROR_TEXT_BYTES];

    fields_row(fields);
    fields_text(fields, "node", "%016llx", (unsigned long long)node);
    fields_text(fields, "address", "%s", address);
    fields_text(fields, "role", "%s", is_primary ? "primary" : is_sub ? "sub-replica" : "replica");
    fields_text(fields, "state", "%s", is_self ? own_state(replication) : peer_state(replication, link, is_primary));
    fields_number(fields, "in_sync", in_sync);

    add_progress(replication, fields, node);
    add_stalls(shard, fields, node);
    if (link && link->state == REPLICA_LINK_FULL_SYNC && link->snapshot_bytes)
        fields_number(fields, "copied_percent", link->ack.received * 100 / link->snapshot_bytes);
    fields_number(fields, "connected_s", link ? (uint64_t)(now_ms - link->connected_ms) / 1000 : 0);

    /* A row has one note, so only the first problem is shown. */
    enum disk_health health = is_self ? member_disk_health(&replication->member)
                              : link  ? link->ack.disk_health
                                      : DISK_HEALTHY;
    if (health != DISK_HEALTHY)
        fields_text(fields, "note", "its disk is %s", disk_health_name(health));
    else if (link && link->blocked_reason[0])
        fields_text(fields, "note", "it cannot take over: %s", link->blocked_reason);
    else if (link && replication_explain_slow(replication, link, slow))
        fields_text(fields, "note", "%s", slow);
}

/* A replica that returns with another incarnation may have lost writes. The configuration shows that only after the
 * primary's next change. */
static bool is_in_sync(struct replication *replication, const struct shard_member *member)
{
    const struct replica_link *link = senders_find_node(&replication->senders, member->node);
    return member->in_sync && (!link || link->replica.incarnation == member->incarnation);
}

/* Replies to `kv replicas` with a row for each member, for this node, and for each replica that is connected to it. A
 * standalone node replies with no rows. */
static void list_members(struct replication *replication, struct conn *conn, uint32_t id)
{
    const struct membership *membership = &replication->member.file.membership;
    struct kv_fields fields = {.rows = &replication->rows, .text = &replication->text};
    struct kv_reply reply = {0};
    replication->rows.len = replication->text.len = 0;

    if (replication->is_joining && replication->primary_link) {
        replication_reject(conn, id, -EBUSY, "replicas: this node has not been accepted yet: %s",
                           replication->primary_link->last_error);
        return;
    }

    for (uint32_t i = 0; replication->member.in_shard && i < membership->config.count; i++)
        add_member(replication, &fields, membership->config.members[i].node, membership->addresses[i],
                   is_in_sync(replication, &membership->config.members[i]));

    /* The membership lists neither sub-replicas nor replicas that have never been in sync. */
    if (replication->member.in_shard && !shard_config_find(&membership->config, replication->member.file.node))
        add_member(replication, &fields, replication->member.file.node, "-", false);
    for (const struct replica_link *link = replication->senders.first; link; link = link->next)
        if (link->conn && !shard_config_find(&membership->config, link->replica.node))
            add_member(replication, &fields, link->replica.node, link->replica.address, false);

    int rc = fields_finish_rows(&fields, &reply);
    if (rc < 0)
        replication_reject(conn, id, rc, "replicas: %s", error_text(rc));
    else
        service_reply(conn, id, &reply);
}

/* --- `replicaof` --- */

/* Returns whether this node's shard currently belongs to a cluster. */
static bool is_in_slot_map(const struct replication *replication)
{
    const struct slot_ownership *placement = &replication->engine->store.state.ownership;
    return placement->map && slot_map_shard(placement->map, placement->number);
}

static void on_left(struct replication *replication, int rc, const struct status_request *notice)
{
    char text[ERROR_TEXT_BYTES] = "this node is standalone now, and keeps its data";
    if (rc < 0) {
        snprintf(text, sizeof text, "the node cannot leave its shard: %s", error_text(rc));
    } else {
        suspension_end(&replication->suspension);
        member_broadcast(&replication->member, replication_id(replication), notice);
    }
    replication_admin_done(&replication->host, rc, text);
}

/* Runs `replicaof none`: ends a suspension, or takes the node out of its shard. The node keeps its data. */
static void leave(struct replication *replication, struct conn *conn, uint32_t id)
{
    const struct shard_config *config = &replication->member.file.membership.config;
    if (replication->options.awaits_cluster) {
        replication_reject(conn, id, -EBUSY, "replicaof: a node with the setting `members` cannot be standalone");
        return;
    }

    /* For a suspended node, the command is the operator's decision that it is a separate store. */
    if (replication->engine->store.role.suspended_reason && !replication->is_joining) {
        suspension_end(&replication->suspension);
        reply_text(conn, id, "this node serves as a separate store now");
        return;
    }
    if (!replication->member.in_shard && !replication->is_joining) {
        suspension_end(&replication->suspension);
        reply_text(conn, id, "this node is not a replica");
        return;
    }

    /* A possible clone must not report that the original has left. */
    if (replication->member.identity.is_unverified) {
        replication_reject(conn, id, -EBUSY, "replicaof: %s",
                           replication->member.blocked_reason[0] ? replication->member.blocked_reason
                                                                 : "this node is still starting");
        return;
    }

    /* The other members would be left without a primary. */
    if (config->primary == replication->member.file.node && config->count > 1) {
        replication_reject(
            conn, id, -EBUSY, "replicaof: this node is the primary%s",
            member_is_primary(&replication->member)
                ? "; run `kv failover` first"
                : ", and is waiting for members that may have newer data; `kv promote` continues without them");
        return;
    }

    /* A primary that gets here is its shard's only member, so it remains the only owner of the slots. */
    if (config->primary != replication->member.file.node && is_in_slot_map(replication)) {
        replication_reject(conn, id, -EBUSY,
                           "replicaof: this node would become a second owner of its shard's slots; stop it, and run "
                           "`kv forget` at the primary");
        return;
    }

    if (replication->pending.conn || replication->member.switchover.target ||
        member_is_promoting(&replication->member)) {
        replication_reject(conn, id, KV_BUSY, "replicaof: another admin command is in progress; try again");
        return;
    }
    replication->pending = (struct pending_command){conn, id, KV_OP_REPLICAOF};
    replication_leave(replication, on_left);
}

static void allow_truncation(struct replication *replication, struct conn *conn, uint32_t id)
{
    member_allow_truncation(&replication->member);
    replication_finish_step(replication);
    reply_text(conn, id, "this node belongs to that shard already; it will discard any records that the primary lacks");
}

/* Starts to join the shard at the given address, and replies without waiting for the result. The node's own data is
 * discarded only with --force. A node that holds a cluster's slots is rejected, unless it is joining already. */
static void replicaof(struct replication *replication, struct conn *conn, const struct message *message)
{
    const struct kv_request *request = &message->request;
    char address[MEMBER_ADDRESS_BYTES + 8], own[MEMBER_ADDRESS_BYTES];
    struct errmsg errmsg = {0};
    bool force = request->options & KV_OPT_FORCE;

    if (request->name.len >= MEMBER_ADDRESS_BYTES) {
        replication_reject(conn, message->id, -EINVAL, "replicaof: the address is too long");
        return;
    }
    snprintf(address, sizeof address, "%.*s", (int)request->name.len, request->name.data);
    if (strcmp(address, "none") == 0) {
        leave(replication, conn, message->id);
        return;
    }

    const char *host_port = strncmp(address, "kv://", 5) == 0 ? address + 5 : address;
    if (!engine_aof_writer(replication->engine)) {
        replication_reject(
            conn, message->id, -ENOTSUP,
            "replicaof: a replica needs a log: start the node with `dir` and the persistence `log` or `log+snapshots`");
        return;
    }

    /* A member does not join again. For a replica, --force then allows it to discard committed records that its primary
     * lacks. */
    if (replication->member.in_shard) {
        if (replication_has_member_at(replication, host_port) && force && !member_is_primary(&replication->member))
            allow_truncation(replication, conn, message->id);
        else if (replication_has_member_at(replication, host_port))
            reply_text(conn, message->id, "this node belongs to that shard already");
        else
            replication_reject(conn, message->id, -EEXIST,
                               "replicaof: this node belongs to another shard; `kv replicaof none` leaves it");
        return;
    }

    if (!replication->is_joining && is_in_slot_map(replication)) {
        replication_reject(
            conn, message->id, -EBUSY,
            "replicaof: this node holds the slots of shard %u of a cluster; `kv cluster remove` moves them "
            "away first",
            replication->engine->store.state.ownership.number);
        return;
    }
    if (engine_log_end(replication->engine).index && !force) {
        replication_reject(
            conn, message->id, -EEXIST,
            "replicaof: this node has data of its own; `kv replicaof --force` discards the data and joins");
        return;
    }

    replication_local_address(replication, conn, own);
    if (member_address_equal(host_port, own)) {
        replication_reject(conn, message->id, -EINVAL, "replicaof: %s is this node itself", own);
        return;
    }
    if (member_address_may_replace(own, host_port)) /* a remote primary cannot use the name localhost */
        replication_keep_name(replication, own);

    int rc = replication_join(replication, host_port, force, request->options & KV_OPT_SUB, &errmsg);
    if (rc < 0)
        replication_reject(conn, message->id, rc, "replicaof: %s", errmsg.text);
    else
        reply_text(conn, message->id, "this node is joining the shard; `kv replicas` shows its progress");
}

/* --- `failover`, `forget` and `promote` --- */

void replication_poll_switchover(struct replication *replication)
{
    void (*on_switched)(void *user) = replication->on_switched;
    bool is_streaming = replication->primary_link && replication->primary_link->state == PRIMARY_LINK_STREAMING;
    if (!on_switched || replication->leave || replication->member.switchover.target ||
        (!is_streaming && clock_now_ms() < replication->reconnect_until_ms))
        return;
    replication->on_switched = NULL;
    on_switched(replication->switched_user);
}

/* Returns whether `name`, a node id or an address, refers to this member. */
static bool is_named(struct bytes name, uint64_t node, const char *address)
{
    char id[17];
    snprintf(id, sizeof id, "%016llx", (unsigned long long)node);
    char given[MEMBER_ADDRESS_BYTES + 1]; /* a name that is too long is truncated, and still matches no address */
    snprintf(given, sizeof given, "%.*s", (int)name.len, name.len ? name.data : "");
    return bytes_equal(name, bytes_of(id)) || member_address_equal(given, address);
}

/* Starts a switchover to the replica with this id or address, or to the best replica if `name` is empty. */
static bool start_switchover(struct replication *replication, struct bytes name)
{
    if (!name.len)
        return member_switch_over(&replication->member, 0, clock_now_ms());
    for (const struct replica_link *link = replication->senders.first; link; link = link->next)
        if (link->conn && is_named(name, link->replica.node, link->replica.address) &&
            member_switch_over(&replication->member, link->replica.node, clock_now_ms()))
            return true;
    return false;
}

void replication_switch_over(struct replication *replication, void (*on_switched)(void *user), void *user)
{
    /* The replica of a suspended node would serve the empty store. */
    if (replication->leave ||
        (replication->member.in_shard && !replication->engine->store.role.suspended_reason &&
         (replication->member.switchover.target || start_switchover(replication, (struct bytes){0})))) {
        replication->on_switched = on_switched;
        replication->switched_user = user;
    } else {
        on_switched(user);
    }
}

/* Replies with the reason why no switchover to `name`, which may be empty, could start. */
static void reject_target(const struct replication *replication, struct conn *conn, uint32_t id, struct bytes name)
{
    const struct membership *membership = &replication->member.file.membership;
    char members[ERROR_TEXT_BYTES] = "";

    /* A replica that is unreachable or has a bad disk may well be in sync, so that reason comes first. */
    for (const struct replica_link *link = replication->senders.first; link; link = link->next)
        if (link->conn && (link->blocked_reason[0] || link->ack.disk_health != DISK_HEALTHY) &&
            (!name.len || is_named(name, link->replica.node, link->replica.address))) {
            replication_reject(conn, id, -ENOENT, "failover: %s cannot take over: %s%s", link->replica.address,
                               link->blocked_reason[0] ? "" : "its disk is ",
                               link->blocked_reason[0] ? link->blocked_reason
                                                       : disk_health_name(link->ack.disk_health));
            return;
        }

    if (!name.len) {
        replication_reject(conn, id, -ENOENT,
                           "failover: no replica with a priority above 0 is in sync; `kv replicas` lists the replicas");
        return;
    }

    for (uint32_t i = 0; i < membership->config.count; i++) {
        const struct shard_member *member = &membership->config.members[i];
        size_t len = strlen(members);
        if (is_named(name, member->node, membership->addresses[i])) {
            replication_reject(conn, id, -ENOENT, "failover: %s %s", membership->addresses[i],
                               member->node == replication->member.file.node
                                   ? "is the primary already; name a replica, or omit the argument"
                                   : "is not in sync, so it cannot take over now; `kv replicas` shows its progress");
            return;
        }
        snprintf(members + len, sizeof members - len, "%s%s", i ? ", " : "", membership->addresses[i]);
    }
    replication_reject(conn, id, -ENOENT, "failover: %.*s is not a member; the members are %s",
                       name.len < MEMBER_ADDRESS_BYTES ? (int)name.len : MEMBER_ADDRESS_BYTES, name.data, members);
}

/* Pauses the connection: once this node has stepped down, a ping would get MOVED, and the client would disconnect. */
static void await_switchover(struct replication *replication, struct conn *conn, uint32_t id)
{
    replication->pending = (struct pending_command){conn, id, KV_OP_FAILOVER};
    conn_pause(conn, true);
}

static void failover(struct replication *replication, struct conn *conn, const struct message *message)
{
    if (!member_is_primary(&replication->member))
        replication_reject(conn, message->id, replication->member.in_shard ? KV_MOVED : -ENOENT,
                           replication->member.in_shard ? "failover: this node is not the primary"
                                                        : "failover: this node has no replicas");
    else if (replication->pending.conn || replication->member.switchover.target)
        replication_reject(conn, message->id, KV_BUSY, "failover: another admin command is in progress; try again");
    else if (!start_switchover(replication, message->request.name))
        reject_target(replication, conn, message->id, message->request.name);
    else
        await_switchover(replication, conn, message->id);
}

/* If other voters must save the removal, the reply waits for them, because a restart until then would undo it. */
static void start_forget(struct replication *replication, struct conn *conn, uint32_t id, uint64_t node)
{
    struct member *member = &replication->member;
    const struct membership *membership = &member->file.membership;
    if (quorum_is_met(membership, quorum_bit(membership, member->file.node))) {
        reply_text(conn, id, "forgotten");
    } else if (replication->pending.conn || member->switchover.target || member_is_promoting(member)) {
        replication_reject(conn, id, KV_BUSY, "forget: another admin command is in progress; try again");
        return;
    } else {
        replication->pending = (struct pending_command){conn, id, KV_OP_FORGET};
        replication->forget_node = node;
        replication->forget_deadline_ms = clock_now_ms() + shard_scale_ms(&member->options.times, FORGET_TIMEOUT_MS);
    }
    member_forget(member, node, false);
}

/* Removes a member that is permanently gone. Without `remove_member`, a node that returns joins again. */
static void forget(struct replication *replication, struct conn *conn, const struct message *message)
{
    struct membership *membership = &replication->member.file.membership;
    uint32_t i = 0;
    if (!member_is_primary(&replication->member)) {
        replication_reject(conn, message->id, replication->member.in_shard ? KV_MOVED : -ENOENT,
                           "forget: this node is not a primary");
        return;
    }

    while (i < membership->config.count &&
           !is_named(message->request.name, membership->config.members[i].node, membership->addresses[i]))
        i++;

    /* A member that is in sync may still be elected, and one that is connected would join again. Without a quorum, this
     * primary may have been replaced. */
    if (i == membership->config.count)
        replication_reject(conn, message->id, -ENOENT, "forget: there is no such member; `kv replicas` lists them");
    else if (membership->config.members[i].in_sync ||
             senders_find_node(&replication->senders, membership->config.members[i].node))
        replication_reject(conn, message->id, -EBUSY, "forget: that member is still connected or in sync; %s",
                           replication->options.awaits_cluster
                               ? "run `kv member remove` instead"
                               : "run `kv replicaof none` there to make it leave, or stop it");
    else if (!member_has_quorum(&replication->member))
        replication_reject(conn, message->id, -EBUSY, "forget: %s", MEMBER_NO_QUORUM_TEXT);
    else if (replication->remove_member && member_is_monitored(&replication->member))
        replication->remove_member(replication->remove_user, conn, message->id, membership->config.members[i].node);
    else
        start_forget(replication, conn, message->id, membership->config.members[i].node);
}

/* Runs `promote` or `unmonitor`. The latter is a promotion that also detaches the shard from its sentinels. */
static void promote(struct replication *replication, struct conn *conn, const struct message *message)
{
    enum kv_op op = message->request.op;
    char buffer[ERROR_TEXT_BYTES];
    const char *name = kv_op_info(op)->name,
               *reason = member_check_promotion(&replication->member, op == KV_OP_UNMONITOR, clock_now_ms(), buffer);
    if (!replication->member.in_shard) {
        replication_reject(conn, message->id, -ENOENT, "%s: this node is not a replica", name);
    } else if (op == KV_OP_PROMOTE && member_is_serving(&replication->member, clock_now_ms())) {
        reply_text(conn, message->id, "this node is the primary already");
    } else if (op == KV_OP_UNMONITOR && !member_is_monitored(&replication->member)) {
        reply_text(conn, message->id, "no sentinels monitor this shard");
    } else if (reason) {
        replication_reject(conn, message->id, -EBUSY, "%s: %s", name, reason);
    } else if (replication->pending.conn || member_is_promoting(&replication->member)) {
        replication_reject(conn, message->id, KV_BUSY, "%s: another admin command is in progress; try again", name);
    } else {
        replication->pending = (struct pending_command){conn, message->id, op};
        member_promote(&replication->member, message->request.options & KV_OPT_FORCE, op == KV_OP_UNMONITOR,
                       clock_now_ms());
        replication_finish_step(replication);
    }
}

void replication_run_command(struct replication *replication, struct conn *conn, const struct message *message)
{
    conn->internal = true; /* the reply must be sent even if the command closes all client connections */
    if (message->request.op == KV_OP_REPLICAS)
        list_members(replication, conn, message->id);
    else if (replication->leave || replication->is_bootstrapping)
        replication_reject(conn, message->id, KV_BUSY, "%s: this node is %s a shard; try again",
                           kv_op_info(message->request.op)->name, replication->leave ? "leaving" : "creating");
    else if (message->request.op == KV_OP_REPLICAOF)
        replicaof(replication, conn, message);
    else if (message->request.op == KV_OP_FAILOVER)
        failover(replication, conn, message);
    else if (message->request.op == KV_OP_FORGET)
        forget(replication, conn, message);
    else
        promote(replication, conn, message);
}
