/* The admin commands of a member: `kv replicas`, `replicaof`, `failover`, `forget` and `promote`. */
#include "kvcore/base/error.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/topology/member_address.h"
#include "replica/host/replication_internal.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

enum { FOLLOW_MS = 300 };

/* --- answers ------------------------------------------------------------------------------------------------------ */

void membership_reply(struct conn *conn, uint32_t id, struct kv_reply *reply)
{
    int rc = encode_reply(&conn->out, id, reply);
    if (rc < 0)
        conn_close(conn, rc);
    else
        conn_flush_soon(conn);
}

void membership_refuse(struct conn *conn, uint32_t id, int error, const char *format, ...)
{
    struct kv_reply reply = {0};
    char text[ERROR_TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    kv_reply_fail(&reply, error, "%s", text);
    membership_reply(conn, id, &reply);
}

static void say(struct conn *conn, uint32_t id, const char *text)
{
    struct bytes piece = bytes_of(text);
    struct kv_reply reply = {.kind = KV_REPLY_TEXT, .pieces = &piece, .count = 1, .bytes = piece.len};
    membership_reply(conn, id, &reply);
}

static void describe_promotion(const struct membership *membership, char ret_text[ERROR_TEXT_BYTES])
{
    char since[] = "some time before this node was started";
    struct tm parts;
    time_t fed_s = (time_t)(clock_real_ns(clock_system()) / 1000000000 - (clock_now_ms() - membership->fed_ms) / 1000);
    if (membership->fed_ms)
        strftime(since, sizeof since, "%Y-%m-%d %H:%M:%S", localtime_r(&fed_s, &parts));
    if (membership->member.promotion.result.lost)
        snprintf(ret_text, ERROR_TEXT_BYTES,
                 "this node is the primary now; acknowledged changes may be missing since %s", since);
    else
        snprintf(ret_text, ERROR_TEXT_BYTES, "this node is the primary now, and has everything");
}

void membership_admin_done(struct member_host *host, int error, const char *text)
{
    struct membership *membership = membership_of(host);
    struct pending_order order = membership->order;
    char promoted[ERROR_TEXT_BYTES];
    membership->order.conn = NULL;
    membership->follow_until_ms = error ? 0 : clock_now_ms() + FOLLOW_MS;
    if (!text) {
        describe_promotion(membership, promoted);
        text = promoted;
    }
    if (!order.conn)
        return;
    if (error)
        membership_refuse(order.conn, order.id, error, "%s: %s", kv_op_info(order.op)->name, text);
    else
        say(order.conn, order.id, text);
}

/* --- `replicas` --------------------------------------------------------------------------------------------------- */

static const char *state_of(const struct feeder *feeder)
{
    static const char *const states[] = {[FEEDER_LOOKS] = "joining",
                                         [FEEDER_WAITS] = "joining",
                                         [FEEDER_COPIES] = "copying",
                                         [FEEDER_FEEDS] = "following"};
    return feeder ? states[feeder->state] : "away";
}

/* Adds how far a member is. What this node does not know is left out. */
static void add_progress(struct membership *membership, struct kv_fields *fields, uint64_t node)
{
    const struct shard *shard = &membership->member.shard;
    const struct feeder *feeder = feeders_of_node(&membership->feeders, node);
    bool follows = membership->upstream && membership->upstream->state == UPSTREAM_FOLLOWS && membership->fed_ms;
    uint64_t end = member_leads(&membership->member) ? shard->tail.index : membership->primary_end, index = end;
    int64_t level_ms = clock_now_ms();
    if (node == membership->member.file.node) {
        index = shard->tail.index;
        level_ms = membership->level_ms;
    } else if (feeder) {
        index = feeder->ack.matched;
        level_ms = feeder->level_ms;
    } else if (node != shard->config.primary || !follows) {
        return;
    }
    fields_number(fields, "index", index);
    if (!member_leads(&membership->member) && !follows)
        return;
    fields_number(fields, "behind_records", end > index ? end - index : 0);
    if (end <= index || level_ms)
        fields_number(fields, "behind_ms", end > index ? (uint64_t)(clock_now_ms() - level_ms) : 0);
}

static void add_member(struct membership *membership, struct kv_fields *fields, uint64_t node, const char *address,
                       bool in_sync)
{
    const struct shard *shard = &membership->member.shard;
    const struct feeder *feeder = feeders_of_node(&membership->feeders, node);
    bool is_self = node == membership->member.file.node, is_primary = node == shard->config.primary;
    bool follows = membership->upstream && membership->upstream->state == UPSTREAM_FOLLOWS;
    bool is_sub = is_self ? membership->member.file.is_sub : feeder && feeder->who.is_sub;
    int64_t now_ms = clock_now_ms();
    char slow[ERROR_TEXT_BYTES];
    fields_row(fields);
    fields_text(fields, "node", "%016llx", (unsigned long long)node);
    fields_text(fields, "address", "%s", address);
    fields_text(fields, "role", "%s", is_primary ? "primary" : is_sub ? "sub-replica" : "replica");
    if (is_self)
        fields_text(fields, "state", "%s",
                    member_serves(&membership->member, clock_now_ms()) ? "serving"
                    : shard->role == SHARD_LEADS                       ? "waiting"
                    : !membership->upstream                            ? "waiting"
                    : membership->upstream->state == UPSTREAM_FOLLOWS  ? "following"
                    : membership->upstream->state == UPSTREAM_SEEKS    ? "seeking"
                                                                       : "copying");
    else
        fields_text(fields, "state", "%s",
                    member_leads(&membership->member) || feeder ? state_of(feeder)
                    : is_primary && follows                     ? "serving"
                                                                : "unknown");
    fields_number(fields, "in_sync", in_sync);
    add_progress(membership, fields, node);
    if (feeder && feeder->state == FEEDER_COPIES && feeder->copy_bytes)
        fields_number(fields, "copied_percent", feeder->ack.received * 100 / feeder->copy_bytes);
    fields_number(fields, "connected_s", feeder ? (uint64_t)(now_ms - feeder->since_ms) / 1000 : 0);
    if (feeder && feeder->refusal[0])
        fields_text(fields, "note", "it cannot take over: %s", feeder->refusal);
    else if (feeder && membership_explain_slow(membership, feeder, slow))
        fields_text(fields, "note", "%s", slow);
}

static void list_members(struct membership *membership, struct conn *conn, uint32_t id)
{
    const struct roster *roster = &membership->member.file.roster;
    struct kv_fields fields = {.rows = &membership->rows, .text = &membership->text};
    struct kv_reply reply = {0};
    membership->rows.len = membership->text.len = 0;
    if (membership->joins && membership->upstream) {
        membership_refuse(conn, id, -EBUSY, "replicas: this node was not let in yet: %s", membership->upstream->why);
        return;
    }
    for (uint32_t i = 0; membership->member.in_shard && i < roster->config.count; i++)
        add_member(membership, &fields, roster->config.members[i].node, roster->addresses[i],
                   roster->config.members[i].in_sync);
    if (membership->member.in_shard && !shard_config_find(&roster->config, membership->member.file.node))
        add_member(membership, &fields, membership->member.file.node, "-", false);
    for (const struct feeder *feeder = membership->feeders.first; feeder; feeder = feeder->next)
        if (feeder->conn && !shard_config_find(&roster->config, feeder->who.node))
            add_member(membership, &fields, feeder->who.node, feeder->who.address, false);
    int rc = fields_finish_rows(&fields, &reply);
    if (rc < 0)
        membership_refuse(conn, id, rc, "replicas: %s", error_text(rc));
    else
        membership_reply(conn, id, &reply);
}

/* --- `replicaof` -------------------------------------------------------------------------------------------------- */

bool membership_is_at(const struct membership *membership, const char *address)
{
    const struct roster *roster = &membership->member.file.roster;
    for (uint32_t i = 0; i < roster->config.count; i++)
        if (member_address_equal(roster->addresses[i], address))
            return true;
    return false;
}

/* Is the node's shard a part of a cluster, and not removed from it? */
static bool is_in_slot_map(const struct membership *membership)
{
    const struct placement *placement = &membership->engine->store.state.placement;
    return placement->map && slot_map_shard(placement->map, placement->number);
}

static void leave(struct membership *membership, struct conn *conn, uint32_t id)
{
    const struct shard_config *config = &membership->member.file.roster.config;
    if (membership->engine->store.suspended && !membership->joins) {
        membership_end_suspension(membership);
        say(conn, id, "this node serves as a separate store now");
        return;
    }
    if (!membership->member.in_shard && !membership->joins) {
        membership_end_suspension(membership);
        say(conn, id, "this node is no replica");
        return;
    }
    if (membership->member.identity.is_unverified) { /* it must not tell the others that the original has left */
        membership_refuse(conn, id, -EBUSY, "replicaof: %s",
                          membership->member.blocked[0] ? membership->member.blocked : "this node is still starting");
        return;
    }
    if (config->primary == membership->member.file.node && config->count > 1) {
        membership_refuse(conn, id, -EBUSY, "replicaof: this node is the primary%s",
                          member_leads(&membership->member)
                              ? "; `kv failover` hands over first"
                              : ", and waits for members that may have more; `kv promote` goes on without them");
        return;
    }
    if (config->primary != membership->member.file.node && is_in_slot_map(membership)) {
        membership_refuse(conn, id, -EBUSY,
                          "replicaof: this node would serve the slots of its shard a second time; stop it, and say `kv "
                          "forget` to the primary");
        return;
    }
    if (membership->order.conn || membership->member.switchover.target || member_is_promoting(&membership->member)) {
        membership_refuse(conn, id, KV_BUSY, "replicaof: another operator's request is under way; try again");
        return;
    }
    const struct question farewell = {.leaves = membership->member.file.node, .roster = membership->member.file.roster};
    int rc = membership_leave(membership);
    if (rc < 0) {
        membership_refuse(conn, id, rc, "replicaof: the node cannot leave its shard: %s", error_text(rc));
        return;
    }
    membership_end_suspension(membership);
    member_broadcast(&membership->member, membership_id(membership), &farewell);
    say(conn, id, "this node serves by itself now, with all that it had");
}

static void allow_truncation(struct membership *membership, struct conn *conn, uint32_t id)
{
    int rc = member_allow_truncation(&membership->member);
    if (rc < 0)
        membership_refuse(conn, id, rc, "replicaof: " SHARD_FILE_NAME " cannot be written: %s", error_text(rc));
    else
        say(conn, id, "this node belongs to that shard already; it will discard any records that the primary lacks");
}

static void replicaof(struct membership *membership, struct conn *conn, const struct message *message)
{
    const struct kv_request *request = &message->request;
    char address[ROSTER_ADDRESS_BYTES + 8], own[ROSTER_ADDRESS_BYTES];
    struct errmsg errmsg = {0};
    bool force = request->options & KV_OPT_FORCE;
    if (request->name.len >= ROSTER_ADDRESS_BYTES) {
        membership_refuse(conn, message->id, -EINVAL, "replicaof: the address is too long");
        return;
    }
    snprintf(address, sizeof address, "%.*s", (int)request->name.len, request->name.data);
    if (strcmp(address, "none") == 0) {
        leave(membership, conn, message->id);
        return;
    }
    const char *host_port = strncmp(address, "kv://", 5) == 0 ? address + 5 : address;
    if (!engine_journal(membership->engine)) {
        membership_refuse(
            conn, message->id, -ENOTSUP,
            "replicaof: a replica keeps a log: start the node with `dir` and the persistence `log` or `log+snapshots`");
        return;
    }
    if (membership->member.in_shard) {
        if (membership_is_at(membership, host_port) && force && !member_leads(&membership->member))
            allow_truncation(membership, conn, message->id);
        else if (membership_is_at(membership, host_port))
            say(conn, message->id, "this node belongs to that shard already");
        else
            membership_refuse(conn, message->id, -EEXIST,
                              "replicaof: this node belongs to another shard; `kv replicaof none` leaves it");
        return;
    }
    if (!membership->joins && is_in_slot_map(membership)) {
        membership_refuse(
            conn, message->id, -EBUSY,
            "replicaof: this node holds the slots of shard %u of a cluster; `kv cluster remove` moves them "
            "away first",
            membership->engine->store.state.placement.number);
        return;
    }
    if (engine_log_end(membership->engine).index && !force) {
        membership_refuse(
            conn, message->id, -EEXIST,
            "replicaof: this node has data of its own, which a replica gives up: `kv replicaof --force` does so");
        return;
    }
    member_address(membership, conn, own);
    if (member_address_equal(host_port, own)) {
        membership_refuse(conn, message->id, -EINVAL, "replicaof: %s is this node itself", own);
        return;
    }
    int rc = membership_join(membership, host_port, force, request->options & KV_OPT_SUB, &errmsg);
    if (rc < 0)
        membership_refuse(conn, message->id, rc, "replicaof: %s", errmsg.text);
    else
        say(conn, message->id, "this node asks to be let in; `kv replicas` shows how far it is");
}

/* --- hand-overs --------------------------------------------------------------------------------------------------- */

void membership_end_handed(struct membership *membership)
{
    void (*on_handed)(void *user) = membership->on_handed;
    bool follows = membership->upstream && membership->upstream->state == UPSTREAM_FOLLOWS;
    if (!on_handed || membership->member.switchover.target ||
        (!follows && clock_now_ms() < membership->follow_until_ms))
        return;
    membership->on_handed = NULL;
    on_handed(membership->handed_user);
}

/* Does the name, a number or an address, mean this member? */
static bool is_named(struct bytes name, uint64_t node, const char *address)
{
    char id[17];
    snprintf(id, sizeof id, "%016llx", (unsigned long long)node);
    char given[MEMBER_ADDRESS_BYTES + 1]; /* a name that is too long is cut, and still equals no address */
    snprintf(given, sizeof given, "%.*s", (int)name.len, name.len ? name.data : "");
    return bytes_equal(name, bytes_of(id)) || member_address_equal(given, address);
}

/* To the replica with this id or address; without a name, to the best one. */
static bool begin_hand_over(struct membership *membership, struct bytes name)
{
    if (!name.len)
        return member_switch_over(&membership->member, 0, clock_now_ms());
    for (const struct feeder *feeder = membership->feeders.first; feeder; feeder = feeder->next)
        if (feeder->conn && is_named(name, feeder->who.node, feeder->who.address) &&
            member_switch_over(&membership->member, feeder->who.node, clock_now_ms()))
            return true;
    return false;
}

void membership_hand_over(struct membership *membership, void (*on_handed)(void *user), void *user)
{
    if (membership->member.in_shard &&
        (membership->member.switchover.target || begin_hand_over(membership, (struct bytes){0}))) {
        membership->on_handed = on_handed;
        membership->handed_user = user;
    } else {
        on_handed(user);
    }
}

/* Says why no hand-over to this name, which may be empty, has begun. */
static void refuse_heir(const struct membership *membership, struct conn *conn, uint32_t id, struct bytes name)
{
    const struct roster *roster = &membership->member.file.roster;
    char members[ERROR_TEXT_BYTES] = "";
    for (const struct feeder *feeder = membership->feeders.first; feeder; feeder = feeder->next)
        if (feeder->conn && feeder->refusal[0] &&
            (!name.len || is_named(name, feeder->who.node, feeder->who.address))) {
            membership_refuse(conn, id, -ENOENT, "failover: %s cannot take over: %s", feeder->who.address,
                              feeder->refusal);
            return;
        }
    if (!name.len) {
        membership_refuse(conn, id, -ENOENT,
                          "failover: no replica is in sync that has a priority above 0; `kv replicas` lists them");
        return;
    }
    for (uint32_t i = 0; i < roster->config.count; i++) {
        const struct shard_member *member = &roster->config.members[i];
        size_t len = strlen(members);
        if (is_named(name, member->node, roster->addresses[i])) {
            membership_refuse(conn, id, -ENOENT, "failover: %s %s", roster->addresses[i],
                              member->node == membership->member.file.node
                                  ? "is the primary already; name a replica, or none"
                                  : "is not in sync, so it cannot take over now; `kv replicas` shows how it gets on");
            return;
        }
        snprintf(members + len, sizeof members - len, "%s%s", i ? ", " : "", roster->addresses[i]);
    }
    membership_refuse(conn, id, -ENOENT, "failover: %.*s is no member; the members are %s",
                      name.len < ROSTER_ADDRESS_BYTES ? (int)name.len : ROSTER_ADDRESS_BYTES, name.data, members);
}

static void failover(struct membership *membership, struct conn *conn, const struct message *message)
{
    if (!member_leads(&membership->member))
        membership_refuse(conn, message->id, membership->member.in_shard ? KV_MOVED : -ENOENT,
                          membership->member.in_shard ? "failover: this node is not the primary"
                                                      : "failover: this node has no replicas");
    else if (membership->order.conn || membership->member.switchover.target)
        membership_refuse(conn, message->id, KV_BUSY, "failover: another operator's request is under way; try again");
    else if (!begin_hand_over(membership, message->request.name))
        refuse_heir(membership, conn, message->id, message->request.name);
    else
        membership->order = (struct pending_order){conn, message->id, KV_OP_FAILOVER};
}

/* Drops a member whose machine will not come back. If it does, it joins as a new one. */
static void forget(struct membership *membership, struct conn *conn, const struct message *message)
{
    struct roster *roster = &membership->member.file.roster;
    uint32_t i = 0;
    if (!member_leads(&membership->member)) {
        membership_refuse(conn, message->id, membership->member.in_shard ? KV_MOVED : -ENOENT,
                          "forget: this node is not a primary");
        return;
    }
    while (i < roster->config.count &&
           !is_named(message->request.name, roster->config.members[i].node, roster->addresses[i]))
        i++;
    if (i == roster->config.count)
        membership_refuse(conn, message->id, -ENOENT, "forget: there is no such member; `kv replicas` lists them");
    else if (roster->config.members[i].in_sync || feeders_of_node(&membership->feeders, roster->config.members[i].node))
        membership_refuse(conn, message->id, -EBUSY,
                          "forget: that member is not gone; asked of it, `kv replicaof none` lets it leave");
    else {
        roster_name_nowhere(roster, roster->config.members[i].node);
        say(conn, message->id, "forgotten");
    }
}

/* `promote`; and `unmonitor`, which is a promotion that leaves the sentinels behind. */
static void promote(struct membership *membership, struct conn *conn, const struct message *message)
{
    enum kv_op op = message->request.op;
    char room[ERROR_TEXT_BYTES];
    const char *name = kv_op_info(op)->name,
               *refusal = member_check_promotion(&membership->member, op == KV_OP_UNMONITOR, clock_now_ms(), room);
    if (!membership->member.in_shard) {
        membership_refuse(conn, message->id, -ENOENT, "%s: this node is no replica", name);
    } else if (op == KV_OP_PROMOTE && member_serves(&membership->member, clock_now_ms())) {
        say(conn, message->id, "this node is the primary already");
    } else if (op == KV_OP_UNMONITOR && !member_is_watched(&membership->member)) {
        say(conn, message->id, "no sentinels watch this shard");
    } else if (refusal) {
        membership_refuse(conn, message->id, -EBUSY, "%s: %s", name, refusal);
    } else if (membership->order.conn || membership->member.promotion.is_swapping) {
        membership_refuse(conn, message->id, KV_BUSY, "%s: another operator's request is under way; try again", name);
    } else {
        membership->order = (struct pending_order){conn, message->id, op};
        member_promote(&membership->member, message->request.options & KV_OPT_FORCE, op == KV_OP_UNMONITOR,
                       clock_now_ms());
        membership_settle(membership);
    }
}

void membership_ordered(struct membership *membership, struct conn *conn, const struct message *message)
{
    conn->apart = true; /* its answer leaves although the clients' connections are closed */
    if (message->request.op == KV_OP_REPLICAS)
        list_members(membership, conn, message->id);
    else if (message->request.op == KV_OP_REPLICAOF)
        replicaof(membership, conn, message);
    else if (message->request.op == KV_OP_FAILOVER)
        failover(membership, conn, message);
    else if (message->request.op == KV_OP_FORGET)
        forget(membership, conn, message);
    else
        promote(membership, conn, message);
}
