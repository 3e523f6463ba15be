/* What operators ask of a member: `kv replicas`, `replicaof`, `failover`, `promote`; and hand-overs. */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/rpc/fields.h"
#include "replica/membership_parts.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { HAND_OVER_MS = 2000, FOLLOW_MS = 300, PROMOTE_MS = 1500, WATCHED_MS = 3000, AILING_MS = 1000, FLEE_MS = 60000 };

/* --- answers ------------------------------------------------------------------------------------------------------ */

void member_reply(struct conn *conn, uint32_t id, struct kv_reply *reply)
{
    int rc = encode_reply(&conn->out, id, reply);
    if (rc < 0)
        conn_close(conn, rc);
    else
        conn_flush_soon(conn);
}

void member_refuse(struct conn *conn, uint32_t id, int error, const char *format, ...)
{
    struct kv_reply reply = {0};
    char text[ERROR_TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    kv_reply_fail(&reply, error, "%s", text);
    member_reply(conn, id, &reply);
}

static void say(struct conn *conn, uint32_t id, const char *text)
{
    struct bytes piece = bytes_of(text);
    struct kv_reply reply = {.kind = KV_REPLY_TEXT, .pieces = &piece, .count = 1, .bytes = piece.len};
    member_reply(conn, id, &reply);
}

void member_order_done(struct membership *membership, int error, const char *text)
{
    struct pending_order order = membership->order;
    membership->order.conn = NULL;
    if (!order.conn)
        return;
    if (error)
        member_refuse(order.conn, order.id, error, "%s: %s", kv_op_info(order.op)->name, text);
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
    const struct shard *shard = &membership->shard;
    const struct feeder *feeder = feeders_of_node(&membership->feeders, node);
    bool follows = membership->upstream && membership->upstream->state == UPSTREAM_FOLLOWS && membership->fed_ms;
    uint64_t end = member_leads(membership) ? shard->tail.index : membership->primary_end, index = end;
    int64_t level_ms = member_now_ms();
    if (node == membership->file.node) {
        index = shard->tail.index;
        level_ms = membership->level_ms;
    } else if (feeder) {
        index = feeder->ack.matched;
        level_ms = feeder->level_ms;
    } else if (node != shard->config.primary || !follows) {
        return;
    }
    fields_number(fields, "index", index);
    if (!member_leads(membership) && !follows)
        return;
    fields_number(fields, "behind_records", end > index ? end - index : 0);
    if (end <= index || level_ms)
        fields_number(fields, "behind_ms", end > index ? (uint64_t)(member_now_ms() - level_ms) : 0);
}

static void add_member(struct membership *membership, struct kv_fields *fields, uint64_t node, const char *address,
                       bool in_sync)
{
    const struct shard *shard = &membership->shard;
    const struct feeder *feeder = feeders_of_node(&membership->feeders, node);
    bool is_self = node == membership->file.node, is_primary = node == shard->config.primary;
    bool follows = membership->upstream && membership->upstream->state == UPSTREAM_FOLLOWS;
    bool is_sub = is_self ? membership->file.is_sub : feeder && feeder->who.is_sub;
    int64_t now_ms = member_now_ms();
    fields_row(fields);
    fields_text(fields, "node", "%016llx", (unsigned long long)node);
    fields_text(fields, "address", "%s", address);
    fields_text(fields, "role", "%s", is_primary ? "primary" : is_sub ? "sub-replica" : "replica");
    if (is_self)
        fields_text(fields, "state", "%s",
                    member_serves(membership)                         ? "serving"
                    : shard->role == SHARD_LEADS                      ? "waiting"
                    : !membership->upstream                           ? "waiting"
                    : membership->upstream->state == UPSTREAM_FOLLOWS ? "following"
                    : membership->upstream->state == UPSTREAM_SEEKS   ? "seeking"
                                                                      : "copying");
    else
        fields_text(fields, "state", "%s",
                    member_leads(membership) || feeder ? state_of(feeder)
                    : is_primary && follows            ? "serving"
                                                       : "unknown");
    fields_number(fields, "in_sync", in_sync);
    add_progress(membership, fields, node);
    if (feeder && feeder->state == FEEDER_COPIES && feeder->copy_bytes)
        fields_number(fields, "copied_percent", feeder->ack.received * 100 / feeder->copy_bytes);
    fields_number(fields, "connected_s", feeder ? (uint64_t)(now_ms - feeder->since_ms) / 1000 : 0);
    if (feeder && feeder->refusal[0])
        fields_text(fields, "note", "it cannot take over: %s", feeder->refusal);
}

static void list_members(struct membership *membership, struct conn *conn, uint32_t id)
{
    const struct roster *roster = &membership->file.roster;
    struct kv_fields fields = {.rows = &membership->rows, .text = &membership->text};
    struct kv_reply reply = {0};
    membership->rows.len = membership->text.len = 0;
    if (membership->joins && membership->upstream) {
        member_refuse(conn, id, -EBUSY, "replicas: this node was not let in yet: %s", membership->upstream->why);
        return;
    }
    for (uint32_t i = 0; membership->is_member && i < roster->config.count; i++)
        add_member(membership, &fields, roster->config.members[i].node, roster->addresses[i],
                   roster->config.members[i].in_sync);
    if (membership->is_member && !shard_config_find(&roster->config, membership->file.node))
        add_member(membership, &fields, membership->file.node, "-", false);
    for (const struct feeder *feeder = membership->feeders.first; feeder; feeder = feeder->next)
        if (feeder->conn && !shard_config_find(&roster->config, feeder->who.node))
            add_member(membership, &fields, feeder->who.node, feeder->who.address, false);
    int rc = fields_finish_rows(&fields, &reply);
    if (rc < 0)
        member_refuse(conn, id, rc, "replicas: %s", error_text(rc));
    else
        member_reply(conn, id, &reply);
}

/* --- `replicaof` -------------------------------------------------------------------------------------------------- */

bool member_is_at(const struct membership *membership, const char *address)
{
    const struct roster *roster = &membership->file.roster;
    for (uint32_t i = 0; i < roster->config.count; i++)
        if (strcmp(roster->addresses[i], address) == 0)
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
    const struct shard_config *config = &membership->file.roster.config;
    if (!membership->is_member && !membership->joins) {
        say(conn, id, "this node is no replica");
        return;
    }
    if (config->primary == membership->file.node && config->count > 1) {
        member_refuse(conn, id, -EBUSY, "replicaof: this node is the primary%s",
                      member_leads(membership)
                          ? "; `kv failover` hands over first"
                          : ", and waits for members that may have more; `kv promote` goes on without them");
        return;
    }
    if (config->primary != membership->file.node && is_in_slot_map(membership)) {
        member_refuse(conn, id, -EBUSY,
                      "replicaof: this node would serve the slots of its shard a second time; stop it, and say `kv "
                      "forget` to the primary");
        return;
    }
    if (membership->order.conn || membership->heir || membership->promotes || membership->names) {
        member_refuse(conn, id, KV_BUSY, "replicaof: another operator's request is under way; try again");
        return;
    }
    const struct question farewell = {.leaves = membership->file.node, .roster = membership->file.roster};
    int rc = member_leave(membership);
    if (rc < 0) {
        member_refuse(conn, id, rc, "replicaof: the node cannot leave its shard: %s", error_text(rc));
        return;
    }
    member_tell_all(membership, &farewell);
    say(conn, id, "this node serves by itself now, with all that it had");
}

static void replicaof(struct membership *membership, struct conn *conn, const struct message *message)
{
    const struct kv_request *request = &message->request;
    char address[ROSTER_ADDRESS_BYTES + 8], own[ROSTER_ADDRESS_BYTES], why[ERROR_TEXT_BYTES] = "";
    bool force = request->options & KV_OPT_FORCE;
    if (request->name.len >= ROSTER_ADDRESS_BYTES) {
        member_refuse(conn, message->id, -EINVAL, "replicaof: the address is too long");
        return;
    }
    snprintf(address, sizeof address, "%.*s", (int)request->name.len, request->name.data);
    if (strcmp(address, "none") == 0) {
        leave(membership, conn, message->id);
        return;
    }
    const char *host_port = strncmp(address, "kv://", 5) == 0 ? address + 5 : address;
    if (!engine_journal(membership->engine)) {
        member_refuse(
            conn, message->id, -ENOTSUP,
            "replicaof: a replica keeps a log: start the node with `dir` and the persistence `log` or `log+snapshots`");
        return;
    }
    if (membership->is_member) {
        if (member_is_at(membership, host_port))
            say(conn, message->id, "this node belongs to that shard already");
        else
            member_refuse(conn, message->id, -EEXIST,
                          "replicaof: this node belongs to another shard; `kv replicaof none` leaves it");
        return;
    }
    if (!membership->joins && is_in_slot_map(membership)) {
        member_refuse(conn, message->id, -EBUSY,
                      "replicaof: this node holds the slots of shard %u of a cluster; `kv cluster remove` moves them "
                      "away first",
                      membership->engine->store.state.placement.number);
        return;
    }
    if (engine_log_end(membership->engine).index && !force) {
        member_refuse(
            conn, message->id, -EEXIST,
            "replicaof: this node has data of its own, which a replica gives up: `kv replicaof --force` does so");
        return;
    }
    member_address(membership, conn, own);
    if (strcmp(host_port, own) == 0) {
        member_refuse(conn, message->id, -EINVAL, "replicaof: %s is this node itself", own);
        return;
    }
    int rc = member_join(membership, host_port, force, request->options & KV_OPT_SUB, why, sizeof why);
    if (rc < 0)
        member_refuse(conn, message->id, rc, "replicaof: %s", why);
    else
        say(conn, message->id, "this node asks to be let in; `kv replicas` shows how far it is");
}

/* --- hand-overs --------------------------------------------------------------------------------------------------- */

static void end_hand_over(struct membership *membership, int error, const char *text)
{
    membership->heir = membership->handed_on = 0;
    membership->heir_until_ms = error ? 0 : member_now_ms() + FOLLOW_MS;
    if (error)
        membership->server.rest(membership->server.server, false);
    member_order_done(membership, error, text);
}

void member_end_handed(struct membership *membership)
{
    void (*on_handed)(void *user) = membership->on_handed;
    bool follows = membership->upstream && membership->upstream->state == UPSTREAM_FOLLOWS;
    if (!on_handed || membership->heir || (!follows && member_now_ms() < membership->heir_until_ms))
        return;
    membership->on_handed = NULL;
    on_handed(membership->handed_user);
}

/* Does the name, a number or an address, mean this member? */
static bool is_named(struct bytes name, uint64_t node, const char *address)
{
    char id[17];
    snprintf(id, sizeof id, "%016llx", (unsigned long long)node);
    return bytes_equal(name, bytes_of(id)) || bytes_equal(name, bytes_of(address));
}

static bool is_fitter(const struct feeder *a, const struct feeder *b)
{
    return a->who.priority != b->who.priority ? a->who.priority < b->who.priority : a->ack.matched > b->ack.matched;
}

/* The member that the address or number names; without one, of those with the best priority whoever has the most. */
static const struct feeder *find_heir(const struct membership *membership, struct bytes name)
{
    const struct feeder *best = NULL;
    for (const struct feeder *feeder = membership->feeders.first; feeder; feeder = feeder->next) {
        const struct shard_member *member = shard_config_find(&membership->shard.config, feeder->who.node);
        if (feeder->conn && member && member->in_sync && !feeder->refusal[0] &&
            (name.len ? is_named(name, feeder->who.node, feeder->who.address) : feeder->who.priority != 0) &&
            (!best || is_fitter(feeder, best)))
            best = feeder;
    }
    return best;
}

/* This node has stepped down. The hand-over ends when the roster is a later one. */
static void await_handed(struct membership *membership)
{
    const struct roster *roster = &membership->file.roster;
    char text[ERROR_TEXT_BYTES] = "the shard's configuration could not be saved yet";
    if (roster->config.version > membership->handed_on && roster->config.primary != membership->file.node) {
        member_tell_all(membership, &(struct question){.roster = *roster});
        end_hand_over(membership, 0, roster_address(roster, roster->config.primary));
    } else if (roster->config.version > membership->handed_on) {
        end_hand_over(membership, -EBUSY, "the shard has changed meanwhile; try again");
    } else if (member_now_ms() > membership->heir_until_ms) {
        if (member_is_watched(membership))
            member_explain_register(membership, text);
        end_hand_over(membership, KV_UNCERTAIN, text);
    }
}

/* Why the hand-over that is under way cannot be done; "": it may yet. */
static void find_obstacle(const struct membership *membership, char text[ERROR_TEXT_BYTES])
{
    const struct shard_member *member = shard_config_find(&membership->shard.config, membership->heir);
    const struct feeder *feeder = feeders_of_node(&membership->feeders, membership->heir);
    text[0] = '\0';
    if (member_misses_register(membership))
        member_explain_register(membership, text);
    else if (!member_leads(membership) || member_now_ms() > membership->heir_until_ms || !member || !member->in_sync ||
             !feeder)
        snprintf(text, ERROR_TEXT_BYTES, "the replica does not have everything yet, or does not answer");
    else
        memcpy(text, feeder->refusal, ERROR_TEXT_BYTES);
}

/* The heir has to answer a heartbeat first: it may have been stopped. So has the register, without which nobody would
 * serve afterwards. Answers leave when what they tell of is committed. When all is, and they have had a turn of the
 * loop to leave, the heir has everything. */
static void step_aside(struct membership *membership)
{
    struct shard *shard = &membership->shard;
    struct shard_todo todo = {0};
    const struct feeder *heir = feeders_of_node(&membership->feeders, membership->heir);
    bool settled = shard->committed == shard->tail.index && heir->ack.beat_ms >= membership->heir_since_ms &&
                   (!member_is_watched(membership) || membership->consulting.heard_ms >= membership->heir_since_ms);
    if (!settled || !membership->rested) {
        membership->rested = settled;
        return;
    }
    if (!shard_hand_over(shard, membership->heir, member_now_ms(), &todo))
        return;
    log_info("handing over to %s", roster_address(&membership->file.roster, membership->heir));
    membership->handed_on = shard->config.version;
    member_act(membership, &todo);
    membership->server.rest(membership->server.server, false);
}

void member_hand_on(struct membership *membership)
{
    char obstacle[ERROR_TEXT_BYTES];
    if (membership->heir && !membership->handed_on) {
        find_obstacle(membership, obstacle);
        if (obstacle[0])
            end_hand_over(membership, -EBUSY, obstacle);
        else
            step_aside(membership);
    }
    if (membership->handed_on)
        await_handed(membership);
}

static bool begin_hand_over(struct membership *membership, struct bytes name)
{
    const struct feeder *heir = member_leads(membership) && !membership->heir ? find_heir(membership, name) : NULL;
    if (!heir)
        return false;
    membership->heir = heir->who.node;
    membership->heir_since_ms = member_now_ms();
    membership->heir_until_ms = membership->heir_since_ms + HAND_OVER_MS;
    membership->rested = false;
    membership->server.rest(membership->server.server, true);
    member_push(membership, true);
    if (member_is_watched(membership))
        member_read_register(membership);
    return true;
}

/* Such a primary still serves reads, so no sentinel misses it. A snapshot may help, and gets AILING_MS. All disks may
 * be full, so it is tried once in FLEE_MS. */
void member_mind_log(struct membership *membership)
{
    int64_t now_ms = member_now_ms();
    if (!member_leads(membership) || !member_is_watched(membership))
        return;
    bool ails = journal_error(member_journal(membership)) < 0 || membership->engine->refusals > membership->refusals;
    membership->refusals = membership->engine->refusals;
    if (ails && (!membership->ailed_ms || now_ms - membership->ailed_ms > FLEE_MS))
        membership->ailed_ms = now_ms;
    if (!ails || now_ms - membership->ailed_ms < AILING_MS ||
        (membership->fled_ms && now_ms - membership->fled_ms < FLEE_MS) || member_misses_register(membership) ||
        membership->order.conn || !begin_hand_over(membership, (struct bytes){0}))
        return;
    membership->fled_ms = now_ms;
    log_warning("this primary refuses changes, since its disk is full or broken: a replica is to take over");
}

void membership_hand_over(struct membership *membership, void (*on_handed)(void *user), void *user)
{
    if (membership->is_member && (membership->heir || begin_hand_over(membership, (struct bytes){0}))) {
        membership->on_handed = on_handed;
        membership->handed_user = user;
    } else {
        on_handed(user);
    }
}

/* Says why no hand-over to this name, which may be empty, has begun. */
static void refuse_heir(const struct membership *membership, struct conn *conn, uint32_t id, struct bytes name)
{
    const struct roster *roster = &membership->file.roster;
    char members[ERROR_TEXT_BYTES] = "";
    for (const struct feeder *feeder = membership->feeders.first; feeder; feeder = feeder->next)
        if (feeder->conn && feeder->refusal[0] &&
            (!name.len || is_named(name, feeder->who.node, feeder->who.address))) {
            member_refuse(conn, id, -ENOENT, "failover: %s cannot take over: %s", feeder->who.address, feeder->refusal);
            return;
        }
    if (!name.len) {
        member_refuse(conn, id, -ENOENT,
                      "failover: no replica is in sync that has a priority above 0; `kv replicas` lists them");
        return;
    }
    for (uint32_t i = 0; i < roster->config.count; i++) {
        const struct shard_member *member = &roster->config.members[i];
        size_t len = strlen(members);
        if (is_named(name, member->node, roster->addresses[i])) {
            member_refuse(conn, id, -ENOENT, "failover: %s %s", roster->addresses[i],
                          member->node == membership->file.node
                              ? "is the primary already; name a replica, or none"
                              : "is not in sync, so it cannot take over now; `kv replicas` shows how it gets on");
            return;
        }
        snprintf(members + len, sizeof members - len, "%s%s", i ? ", " : "", roster->addresses[i]);
    }
    member_refuse(conn, id, -ENOENT, "failover: %.*s is no member; the members are %s",
                  name.len < ROSTER_ADDRESS_BYTES ? (int)name.len : ROSTER_ADDRESS_BYTES, name.data, members);
}

static void failover(struct membership *membership, struct conn *conn, const struct message *message)
{
    if (!member_leads(membership))
        member_refuse(conn, message->id, membership->is_member ? KV_MOVED : -ENOENT,
                      membership->is_member ? "failover: this node is not the primary"
                                            : "failover: this node has no replicas");
    else if (membership->order.conn || membership->heir)
        member_refuse(conn, message->id, KV_BUSY, "failover: another operator's request is under way; try again");
    else if (!begin_hand_over(membership, message->request.name))
        refuse_heir(membership, conn, message->id, message->request.name);
    else
        membership->order = (struct pending_order){conn, message->id, KV_OP_FAILOVER};
}

/* Drops a member whose machine will not come back. If it does, it joins as a new one. */
static void forget(struct membership *membership, struct conn *conn, const struct message *message)
{
    struct roster *roster = &membership->file.roster;
    uint32_t i = 0;
    if (!member_leads(membership)) {
        member_refuse(conn, message->id, membership->is_member ? KV_MOVED : -ENOENT,
                      "forget: this node is not a primary");
        return;
    }
    while (i < roster->config.count &&
           !is_named(message->request.name, roster->config.members[i].node, roster->addresses[i]))
        i++;
    if (i == roster->config.count)
        member_refuse(conn, message->id, -ENOENT, "forget: there is no such member; `kv replicas` lists them");
    else if (roster->config.members[i].in_sync || feeders_of_node(&membership->feeders, roster->config.members[i].node))
        member_refuse(conn, message->id, -EBUSY,
                      "forget: that member is not gone; asked of it, `kv replicaof none` lets it leave");
    else {
        roster_name_nowhere(roster, roster->config.members[i].node);
        say(conn, message->id, "forgotten");
    }
}

/* Why this node cannot be promoted, or take its shard away from the sentinels; NULL: it may try. The text may be
 * written to `room`. */
static const char *promotion_refusal(const struct membership *membership, bool releases, char room[ERROR_TEXT_BYTES])
{
    int64_t offered_ms = membership->consulting.offered_ms, ago_ms = member_now_ms() - offered_ms;
    if (membership->file.is_sub)
        return "a sub-replica never takes over; `kv replicaof none` lets it serve by itself what it has";
    if (membership->file.is_foreign)
        return "this node has nothing of the shard yet";
    if (!releases || !offered_ms || ago_ms >= WATCHED_MS || member_misses_register(membership))
        return NULL;
    snprintf(room, ERROR_TEXT_BYTES,
             "a sentinel was heard %.1f s ago, so they may still watch this shard; once all are stopped, or run "
             "without its `monitor`, try again in %d s",
             (double)ago_ms / 1000, WATCHED_MS / 1000);
    return room;
}

/* `promote`; and `unmonitor`, which is a promotion that leaves the sentinels behind. */
static void promote(struct membership *membership, struct conn *conn, const struct message *message)
{
    enum kv_op op = message->request.op;
    char room[ERROR_TEXT_BYTES];
    const char *name = kv_op_info(op)->name, *refusal = promotion_refusal(membership, op == KV_OP_UNMONITOR, room);
    if (!membership->is_member) {
        member_refuse(conn, message->id, -ENOENT, "%s: this node is no replica", name);
    } else if (op == KV_OP_PROMOTE && member_serves(membership)) {
        say(conn, message->id, "this node is the primary already");
    } else if (op == KV_OP_UNMONITOR && !member_is_watched(membership)) {
        say(conn, message->id, "no sentinels watch this shard");
    } else if (refusal) {
        member_refuse(conn, message->id, -EBUSY, "%s: %s", name, refusal);
    } else if (membership->order.conn || membership->names) {
        member_refuse(conn, message->id, KV_BUSY, "%s: another operator's request is under way; try again", name);
    } else {
        membership->forced = message->request.options & KV_OPT_FORCE;
        membership->releases = op == KV_OP_UNMONITOR;
        membership->order = (struct pending_order){conn, message->id, op};
        membership->promotes = true;
        membership->promotes_until_ms = member_now_ms() + PROMOTE_MS;
        member_ask_if_due(membership);
    }
}

void member_ordered(struct membership *membership, struct conn *conn, const struct message *message)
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
