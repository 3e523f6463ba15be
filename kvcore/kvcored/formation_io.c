#include "kvcore/kvcored/formation_io.h"

#include "kvcore/os/clock.h"
#include "kvcore/os/random.h"
#include "kvcore/topology/readiness.h"
#include "kvcore/topology/sentinel_count.h"

#include <stdio.h>

#define REPORT_ARGUMENT "members"

enum {
    CALL_TIMEOUT_MS = 3000,
    ENROLL_TIMEOUT_MS = 10000,
    PERIOD_MS_MIN = 50, /* the pause between rounds grows while the step stays the same */
    PERIOD_MS_MAX = 1000,
    FIRST_POLL_MS = 1200, /* a shard polls a missing member at least once a second */
    WARNING_MS = 1500,    /* shorter waits and failures are normal, and are not logged */
    WARNING_REPEAT_MS = 60000,
    REMOVAL_MS = 10000, /* how long a removed node leaves its sentinel to `kv member remove` */
    YIELD_MS = 10000,   /* how long other members wait for one that fails to add its sentinel */
};

/* --- reports --- */

static const struct slot_ownership *ownership_of(const struct formation_io *io)
{
    return &io->replication->engine->store.state.ownership;
}

/* Writes the shard's members if the node is in a cluster, and otherwise the setting. */
static void list_members(const struct formation_io *io, char ret_list[FORMATION_LIST_BYTES])
{
    const struct member *member = &io->replication->member;
    const struct membership *membership = &member->file.membership;
    int len = 0;
    ret_list[0] = '\0';
    for (uint32_t i = 0; ownership_of(io)->map && member->in_shard && i < membership->config.count; i++)
        if (membership->addresses[i][0] && !formation_list_contains(ret_list, membership->addresses[i]))
            len += snprintf(ret_list + len, (size_t)(FORMATION_LIST_BYTES - len), "%s%s", len ? "," : "",
                            membership->addresses[i]);
    if (!len)
        snprintf(ret_list, FORMATION_LIST_BYTES, "%s", io->config->members);
}

static void list_other_shards(const struct formation_io *io, char ret_list[FORMATION_LIST_BYTES])
{
    const struct slot_map *map = ownership_of(io)->map;
    size_t len = 0;
    ret_list[0] = '\0';
    for (uint32_t i = 0; map && i < map->shard_count && len < FORMATION_LIST_BYTES; i++)
        if (map->shards[i].number != ownership_of(io)->number && map->shards[i].addresses[0])
            len += (size_t)snprintf(ret_list + len, FORMATION_LIST_BYTES - len, "%s ", map->shards[i].addresses);
}

/* The sentinel has saved the address of its first start, but follows the node when that is renamed. */
static void format_sentinel(const struct formation_io *io, char ret_address[MEMBER_ADDRESS_BYTES])
{
    const char *saved = hosted_sentinel_address(io->sentinel);
    if (saved[0] && io->name[0])
        snprintf(ret_address, MEMBER_ADDRESS_BYTES, "%.*s%s", (int)(strrchr(io->name, ':') - io->name), io->name,
                 strrchr(saved, ':'));
    else
        snprintf(ret_address, MEMBER_ADDRESS_BYTES, "%s", saved);
}

static bool can_host(const struct formation_io *io)
{
    const struct member *member = &io->replication->member;
    const struct slot_ownership *ownership = ownership_of(io);
    const struct shard_member *entry = shard_config_find(&member->file.membership.config, member->file.node);
    return ownership->map && sentinel_count_includes(ownership->map, ownership->number) && member->in_shard && entry &&
           (entry->in_sync || hosted_sentinel_address(io->sentinel)[0]) && member_has_primary(member, clock_now_ms()) &&
           !removal_io_is_removed(&io->removal);
}

static void build_report(struct formation_io *io, struct formation_report *report)
{
    const struct replication *replication = io->replication;
    const struct member *member = &replication->member;
    const struct membership *membership = &member->file.membership;
    *report = (struct formation_report){0};
    if (!io->start_ms || engine_is_loading(replication->engine) || replication->leave ||
        replication->is_bootstrapping) {
        snprintf(report->error, sizeof report->error, "the node is loading or saving its state");
        return;
    }
    list_members(io, report->list);
    list_other_shards(io, report->others);
    snprintf(report->setting, sizeof report->setting, "%s", io->config->members);
    report->process = member->process;
    if (member->in_shard) {
        report->shard = membership->shard;
        snprintf(report->address, sizeof report->address, "%s", membership_address(membership, member->file.node));
        snprintf(report->primary, sizeof report->primary, "%s",
                 membership_address(membership, membership->config.primary));
    }
    report->cluster = ownership_of(io)->map ? ownership_of(io)->map->cluster : 0;
    report->has_keys = replication->engine->store.state.tree->inode_count > 1;
    report->is_expected =
        clock_now_ms() - io->start_ms < FIRST_POLL_MS || suspension_is_expected(&replication->suspension);
    report->admits = io->step.action == FORMATION_ADMIT;
    format_sentinel(io, report->sentinel);
    report->can_vote = hosted_sentinel_can_vote(io->sentinel, &io->group);
    report->can_host = can_host(io);
    report->awaits_add = io->config->first_shard == TRISTATE_NO;
}

static void send_report(struct formation_io *io, struct conn *conn, uint32_t id)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct formation_report report;
    struct kv_reply reply = {0};
    build_report(io, &report);
    fields_bytes(&fields, "error", bytes_of(report.error));
    fields_bytes(&fields, "list", bytes_of(report.list));
    fields_bytes(&fields, "setting", bytes_of(report.setting));
    fields_bytes(&fields, "others", bytes_of(report.others));
    fields_bytes(&fields, "member", bytes_of(report.address));
    fields_bytes(&fields, "primary", bytes_of(report.primary));
    fields_bytes(&fields, "sentinel", bytes_of(report.sentinel));
    fields_number(&fields, "process", report.process);
    fields_number(&fields, "shard", report.shard);
    fields_number(&fields, "cluster", report.cluster);
    fields_number(&fields, "has_keys", report.has_keys);
    fields_number(&fields, "is_expected", report.is_expected);
    fields_number(&fields, "admits", report.admits);
    fields_number(&fields, "can_vote", report.can_vote);
    fields_number(&fields, "can_host",
                  report.can_host && !(io->was_blocked && clock_now_ms() - io->step_ms > YIELD_MS));
    fields_number(&fields, "awaits_add", report.awaits_add);
    conn->internal = true;
    int rc = fields_finish(&fields, &reply);
    if (rc < 0)
        kv_reply_fail(&reply, rc, "duty: %s", error_text(rc));
    service_reply(conn, id, &reply);
    buf_close(&rows);
    buf_close(&text);
}

static void copy_field(const struct kv_reply *reply, const char *name, char *ret_text, size_t text_bytes)
{
    struct bytes text = kv_reply_text(reply, name);
    snprintf(ret_text, text_bytes, "%.*s", (int)text.len, text.len ? text.data : "");
}

static const char *error_of(const struct kv_reply *reply)
{
    return reply->text[0] ? reply->text : error_text(reply->error);
}

static void parse_report(const struct kv_reply *reply, struct formation_report *report)
{
    *report = (struct formation_report){0};
    if (reply->error) {
        snprintf(report->error, sizeof report->error, "%s", error_of(reply));
        return;
    }
    copy_field(reply, "error", report->error, sizeof report->error);
    copy_field(reply, "list", report->list, sizeof report->list);
    copy_field(reply, "setting", report->setting, sizeof report->setting);
    copy_field(reply, "others", report->others, sizeof report->others);
    copy_field(reply, "member", report->address, sizeof report->address);
    copy_field(reply, "primary", report->primary, sizeof report->primary);
    copy_field(reply, "sentinel", report->sentinel, sizeof report->sentinel);
    report->process = kv_reply_number(reply, "process");
    report->shard = kv_reply_number(reply, "shard");
    report->cluster = kv_reply_number(reply, "cluster");
    report->has_keys = kv_reply_number(reply, "has_keys");
    report->is_expected = kv_reply_number(reply, "is_expected");
    report->admits = kv_reply_number(reply, "admits");
    report->can_vote = kv_reply_number(reply, "can_vote");
    report->can_host = kv_reply_number(reply, "can_host");
    report->awaits_add = kv_reply_number(reply, "awaits_add");
    report->lacks_setting = !report->error[0] && !report->list[0];
    if (report->lacks_setting)
        snprintf(report->error, sizeof report->error, "the node runs without the setting `members`");
}

static void on_message(struct service *service, struct conn *conn, const struct message *message)
{
    struct formation_io *io = (struct formation_io *)service;
    struct service *other = hosted_sentinel_service(io->sentinel);
    const struct kv_request *request = &message->request;
    if (request->op == KV_OP_DUTY && message->type == MESSAGE_REQUEST && !request->name.len &&
        bytes_equal(request->value, bytes_of(REPORT_ARGUMENT)))
        send_report(io, conn, message->id);
    else if (!removal_io_reject_replica(&io->removal, conn, message))
        other->on_message(other, conn, message);
}

static void on_close(struct service *service, struct conn *conn)
{
    struct formation_io *io = (struct formation_io *)service;
    struct service *other = hosted_sentinel_service(io->sentinel);
    removal_io_drop_conn(&io->removal, conn);
    other->on_close(other, conn);
}

/* --- steps --- */

static void on_round_due(uv_timer_t *timer);

static bool is_closing(const struct formation_io *io) { return uv_is_closing((const uv_handle_t *)&io->timer); }

/* Publishes the result of the step, and schedules the next round. `error` is "" after a success. */
static void end_round(struct formation_io *io, const char *error)
{
    struct errmsg status;
    if (is_closing(io))
        return;
    if (io->probe_error[0] && !io->formation.own.cluster)
        error = io->probe_error;
    errmsg_set(&status, 0, "%s%s%s", io->step.text, error[0] ? ": " : "", error);
    suspension_set_reason(&io->replication->suspension, status.text);
    int64_t now_ms = clock_now_ms();
    bool is_blocked = error[0] || io->step.action == FORMATION_WAIT || io->step.action == FORMATION_SERVE;
    /* The error is not compared, because each sentinel may fail the same step with a different one. */
    if (strcmp(io->step.text, io->last_step) != 0 || is_blocked != io->was_blocked) {
        strcpy(io->last_step, io->step.text);
        io->was_blocked = is_blocked;
        io->step_ms = now_ms;
        io->log_due_ms = now_ms + (is_blocked ? WARNING_MS : 0);
    }
    if (now_ms >= io->log_due_ms) {
        log_line(is_blocked ? LOG_LEVEL_WARNING : LOG_LEVEL_INFO, "members: %s", status.text);
        io->log_due_ms = error[0] ? now_ms + WARNING_REPEAT_MS : INT64_MAX;
    }
    int64_t pause_ms = PERIOD_MS_MIN + (now_ms - io->step_ms) / 8;
    if (pause_ms > PERIOD_MS_MAX || io->step.action == FORMATION_DONE)
        pause_ms = PERIOD_MS_MAX;
    uv_timer_start(&io->timer, on_round_due, (uint64_t)pause_ms, 0);
}

static void on_step_reply(void *io, const struct kv_reply *reply)
{
    end_round(io, reply->error ? error_of(reply) : "");
}

static void call(struct formation_io *io, const char *address, const struct kv_request *request,
                 peers_on_reply *on_reply)
{
    bool changes_sentinels = request->op == KV_OP_ENROLL || request->op == KV_OP_DISMISS;
    int rc = peers_call(&io->replication->peers, address, request,
                        changes_sentinels ? ENROLL_TIMEOUT_MS : CALL_TIMEOUT_MS, on_reply, io);
    if (rc < 0)
        end_round(io, error_text(rc));
}

/* The node has no keys, but its log may have records, which it must discard. */
static void follow(struct formation_io *io)
{
    struct replication *replication = io->replication;
    struct errmsg errmsg = {0};
    if (replication->is_joining && replication->primary_link &&
        strcmp(replication->member.file.source, io->step.primary) == 0)
        errmsg_set(&errmsg, 0, "%s", replication->primary_link->last_error);
    else
        (void)replication_join(replication, io->step.primary, engine_log_end(replication->engine).index, false,
                               &errmsg);
    end_round(io, errmsg.text);
}

static void start_sentinel(struct formation_io *io)
{
    struct errmsg errmsg = {0};
    hosted_sentinel_create(io->sentinel, io->step.name, &io->step.sentinels, &errmsg);
    end_round(io, errmsg.text);
}

/* Keeps to one sentinel until a request fails. */
static void on_enroll_reply(void *user, const struct kv_reply *reply)
{
    struct formation_io *io = user;
    io->enroll_attempts += reply->error && reply->error != KV_BUSY;
    on_step_reply(io, reply);
}

static void change_sentinels(struct formation_io *io, enum kv_op op)
{
    const struct sentinel_list *others = &io->step.sentinels;
    call(io, others->addresses[io->enroll_attempts % others->count],
         &(struct kv_request){.op = op, .name = bytes_of(io->formation.own.sentinel)}, on_enroll_reply);
}

static void on_map_stored(void *user, const struct kv_reply *reply)
{
    struct formation_io *io = user;
    struct register_value stored;
    if (reply->error)
        end_round(io, error_of(reply));
    else if (register_value_decode(kv_reply_bytes(reply), &stored) < 0 || !stored.bytes.len)
        end_round(io, "the cluster has been dissolved; remove the setting `members`");
    else
        call(io, io->step.primary,
             &(struct kv_request){.op = KV_OP_JOIN,
                                  .value = stored.bytes,
                                  .options = KV_OPT_DURABILITY | KV_OPT_SHARD,
                                  .durability = bytes_of("synced"),
                                  .shard = 1},
             on_step_reply);
}

static int encode_first_map(const struct formation_io *io, struct buf *out)
{
    char addresses[FORMATION_LIST_BYTES];
    struct slot_map *map = slot_map_new(random_nonzero() >> 11 | 1);
    if (!map)
        return -ENOMEM;
    map->group = (struct sentinel_group){io->group.registers_id, 1, CLUSTER_REGISTER, io->group.sentinels};
    snprintf(addresses, sizeof addresses, "%s", io->config->members);
    for (char *comma = addresses; (comma = strchr(comma, ','));)
        *comma = ' ';
    int rc = slot_map_add(map, addresses);
    if (rc >= 0)
        rc = slot_map_encode(out, map);
    slot_map_free(map);
    return rc;
}

static void assign_slots(struct formation_io *io)
{
    struct register_request swap = {.registers_id = io->group.registers_id, .name = CLUSTER_REGISTER};
    struct buf map = {0}, bytes = {0};
    int rc = encode_first_map(io, &map);
    swap.value = (struct register_value){1, random_nonzero(), buf_bytes(&map)};
    if (rc == 0)
        rc = register_request_encode(&bytes, &swap);
    if (rc == 0)
        call(io, io->formation.own.sentinel, &(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)},
             on_map_stored);
    else
        end_round(io, error_text(rc));
    buf_close(&map);
    buf_close(&bytes);
}

/* --- rounds --- */

/* A cluster's sentinels may monitor a new shard before that has the slot map, but only under a name like "shard-1". */
static bool has_unmanaged_shard(const struct formation_io *io)
{
    const struct membership *membership = &io->replication->member.file.membership;
    return membership->group.registers_id && strncmp(membership->group.name, "shard-", strlen("shard-")) != 0;
}

static void observe_self(struct formation_io *io)
{
    struct formation *formation = &io->formation;
    const struct member *member = &io->replication->member;
    build_report(io, &formation->own);
    if (formation->own.error[0])
        return;
    const struct slot_map *map = ownership_of(io)->map;
    formation->has_primary = member->in_shard && member_has_primary(member, clock_now_ms());
    if (formation->has_primary)
        io->primary_ms = clock_now_ms();
    formation->is_removed = removal_io_is_removed(&io->removal);
    formation->may_remove_sentinel = !io->primary_ms || clock_now_ms() - io->primary_ms > REMOVAL_MS;
    formation->has_unmanaged_shard = has_unmanaged_shard(io);
    formation->polling_primary = suspension_polling_primary(&io->replication->suspension);
    formation->voters = io->group.registers_id ? io->group.sentinels : (struct sentinel_list){0};
    if (map ? !slot_map_shard(map, ownership_of(io)->number) : io->was_in_cluster)
        snprintf(formation->own.error, sizeof formation->own.error,
                 "this node has left its cluster; remove the setting `members`");
    io->was_in_cluster |= map && member_is_monitored(member);
}

void formation_io_apply_min_in_sync(struct formation_io *io)
{
    if (!io->config)
        return;
    bool has_default = io->is_unmanaged && !io->config->has_min_in_sync;
    replication_set_min_in_sync(io->replication, has_default ? 1 : io->config->min_in_sync);
    member_keep_min_in_sync(&io->replication->member, !io->is_unmanaged);
}

bool formation_io_is_unmanaged(const struct formation_io *io) { return io->is_unmanaged; }

static void set_unmanaged(struct formation_io *io, bool is_unmanaged)
{
    io->is_unmanaged = is_unmanaged;
    formation_io_apply_min_in_sync(io);
}

static void serve_unmanaged(struct formation_io *io)
{
    set_unmanaged(io, true);
    io->replication->unready_reason = NULL;
    suspension_stop_awaiting_cluster(&io->replication->suspension);
}

/* A replica sends its address only when it connects. */
static void set_name(struct formation_io *io, const char *name)
{
    struct primary_link *link = io->replication->primary_link;
    if (strcmp(io->name, name) == 0)
        return;
    snprintf(io->name, sizeof io->name, "%s", name);
    if (link && link->state != PRIMARY_LINK_LOADING && primary_conn_is_up(&link->primary))
        primary_link_abort(link, -ECONNRESET, "this node reconnects to announce its new name");
}

static void on_probe_reply(void *user, const struct kv_reply *reply)
{
    struct formation_io *io = user;
    io->probe_error[0] = '\0';
    if (reply->error == -ETIMEDOUT || reply->error == -ECONNREFUSED)
        snprintf(io->probe_error, sizeof io->probe_error, READINESS_CANNOT_REACH "%.200s", io->probed_address);
    else
        io->probed++;
    io->probed_address[0] = '\0';
}

/* A blocked port shows only as a step that never ends, often on another member. Until the store has formed, the node
 * therefore pings the other sentinels in turn, and stays with one that does not reply. The plan ignores the result. */
static void probe_sentinel(struct formation_io *io)
{
    const struct formation *formation = &io->formation;
    const struct formation_report *report = &formation->reports[io->probed % formation->count];
    if (io->probed_address[0] || formation->own.cluster)
        return;

    bool is_other = report->sentinel[0] && report->process != formation->own.process;
    memcpy(io->probed_address, report->sentinel, sizeof io->probed_address);
    if (!is_other || peers_call(&io->replication->peers, report->sentinel, &(struct kv_request){.op = KV_OP_PING},
                                CALL_TIMEOUT_MS, on_probe_reply, io) < 0)
        on_probe_reply(io, &(struct kv_reply){0});
}

static void run_step(struct formation_io *io)
{
    observe_self(io);
    formation_plan(&io->formation, &io->step);
    probe_sentinel(io);
    if (io->is_unmanaged && io->formation.own.cluster)
        set_unmanaged(io, false);
    if (io->step.action == FORMATION_DONE || io->formation.own.can_vote)
        io->replication->unready_reason = NULL;
    if (io->formation.is_removed)
        io->replication->unready_reason = REMOVAL_TEXT;
    if (io->step.name)
        set_name(io, io->step.name);
    suspension_admit_replicas(&io->replication->suspension,
                              io->step.action == FORMATION_ADMIT || io->replication->is_bootstrapping);
    switch (io->step.action) {
    case FORMATION_FOLLOW:
        follow(io);
        break;
    case FORMATION_BOOTSTRAP:
    case FORMATION_START_SENTINEL:
        start_sentinel(io);
        break;
    case FORMATION_ENROLL:
        change_sentinels(io, KV_OP_ENROLL);
        break;
    case FORMATION_REMOVE_SENTINEL:
        change_sentinels(io, KV_OP_DISMISS);
        break;
    case FORMATION_SERVE:
        serve_unmanaged(io);
        end_round(io, "");
        break;
    case FORMATION_ASSIGN:
        assign_slots(io);
        break;
    default:
        end_round(io, "");
    }
}

static const struct slot_map *loaded_map(const struct formation_io *io)
{
    return engine_is_loading(io->replication->engine) ? NULL : ownership_of(io)->map;
}

static struct sentinel_list sentinels_of(const struct slot_map *map)
{
    return map ? map->group.sentinels : (struct sentinel_list){0};
}

static void on_report(void *user, const struct kv_reply *reply)
{
    struct formation_query *query = user;
    struct formation_io *io = query->io;
    parse_report(reply, query->report);
    if (--io->pending_queries > 0 || is_closing(io))
        return;
    const struct sentinel_list sentinels = sentinels_of(loaded_map(io));
    if (sentinel_list_equal(&sentinels, &io->formation.sentinels))
        run_step(io);
    else /* select_nodes has decided by the previous list whether a sentinel is missing */
        uv_timer_start(&io->timer, on_round_due, 0, 0);
}

/* A node whose address is not in its setting may have been renamed, so it queries the listed names to find its own. */
static void select_nodes(struct formation_io *io)
{
    const struct config *config = io->config;
    const struct shard_file *file = &io->replication->member.file;
    const struct slot_map *map = loaded_map(io);
    char members[FORMATION_LIST_BYTES];
    if (map && formation_list_contains(config->members, membership_address(&file->membership, file->node)))
        list_members(io, members);
    else
        snprintf(members, sizeof members, "%s", config->members);
    formation_init(&io->formation, members,
                   config->announce_sentinel_port ? config->announce_sentinel_port : config->sentinel_port);
    io->formation.sentinels = sentinels_of(map);
    if (!map || map->group.sentinels.count >= sentinel_count_for_map(map))
        return;
    io->formation.wanted_sentinels = sentinel_count_for_map(map);
    for (uint32_t i = 0; i < map->shard_count; i++)
        if (map->shards[i].number != ownership_of(io)->number)
            formation_add_others(&io->formation, map->shards[i].addresses);
}

static void on_round_due(uv_timer_t *timer)
{
    struct formation_io *io = timer->data;
    const struct kv_request request = {.op = KV_OP_DUTY, .name = bytes_of(""), .value = bytes_of(REPORT_ARGUMENT)};
    select_nodes(io);
    uint32_t count = io->pending_queries = io->formation.count + io->formation.other_count;
    for (uint32_t i = 0; i < count; i++) {
        io->queries[i] = (struct formation_query){io, &io->formation.reports[i]};
        int rc = peers_call(&io->replication->peers, io->formation.names[i], &request, CALL_TIMEOUT_MS, on_report,
                            &io->queries[i]);
        if (rc < 0)
            on_report(&io->queries[i], &(struct kv_reply){.error = rc});
    }
}

void formation_io_open(struct formation_io *io, const struct config *config, struct replication *replication,
                       struct hosted_sentinel *sentinel)
{
    *io = (struct formation_io){
        .service = {on_message, on_close}, .config = config, .replication = replication, .sentinel = sentinel};
    removal_io_open(&io->removal, replication);
    /* An operator who replaced the next disk earlier would lose the majority of the sentinels. */
    replication->unready_reason = "this member's sentinel does not vote yet";
    uv_timer_init(replication->loop, &io->timer);
    io->timer.data = io;
}

void formation_io_start(struct formation_io *io)
{
    if (!io->config || is_closing(io))
        return;
    /* A member announces its saved name until the first round has confirmed it, because DNS may be late. */
    const struct shard_file *file = &io->replication->member.file;
    const char *saved = membership_address(&file->membership, file->node);
    if (formation_list_contains(io->config->members, saved))
        snprintf(io->name, sizeof io->name, "%s", saved);
    io->start_ms = clock_now_ms();
    observe_self(io);
    if (formation_is_unmanaged(&io->formation)) /* the first round may wait for a member that is down */
        serve_unmanaged(io);
    uv_timer_start(&io->timer, on_round_due, 0, 0);
}

void formation_io_close(struct formation_io *io)
{
    if (!io->config)
        return;
    removal_io_close(&io->removal);
    uv_close((uv_handle_t *)&io->timer, NULL);
}
