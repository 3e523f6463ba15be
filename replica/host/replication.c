#include "replica/host/replication.h"

#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/base/log.h"
#include "kvcore/os/blocking.h"
#include "kvcore/os/random.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <sys/stat.h>

enum {
    TICKS_PER_SECOND = 1000 / SHARD_TICK_MS,
    START_TICKS_MAX = TICKS_PER_SECOND / 2,
    MAP_CHECK_TICKS_MAX = 4 * TICKS_PER_SECOND, /* how long the address check may delay the ready line */
    SENTINEL_STALE_MS = 2000, /* a sentinel probes the primary at least once a second, with a timeout of one second */
};

/* --- the member's effects --- */

static bool may_be_clone(const struct replication *replication)
{
    return replication->member.in_shard ? replication->member.identity.is_unverified
                                        : replication->map_check.is_initial;
}

static void update_map_visibility(struct replication *replication)
{
    struct store *store = &replication->engine->store;
    role_hide_map(&store->role, may_be_clone(replication) && store->state.ownership.map);
}

/* Copies the addresses of the members and the primary to the store, for replies to clients. */
static void publish_addresses(struct replication *replication)
{
    const struct membership *membership = &replication->member.file.membership;
    size_t len = 0;
    replication->members[0] = '\0';
    replication->hides_primary = replication->member.identity.is_unverified;
    update_map_visibility(replication);
    /* To clients, an empty list means standalone. A clone's listed and announced addresses are the original's. */
    if (replication->hides_primary)
        listen_address_choose(&replication->options.listens, NULL, replication->members);
    if (replication->members[0] == ':') /* a wildcard: clients would connect to their own host, but ignore port 0 */
        strcpy(replication->members, "0.0.0.0:0");
    for (uint32_t i = 0; !replication->hides_primary && i < membership->config.count; i++)
        len += membership->addresses[i][0] == '\0'
                   ? 0
                   : (size_t)snprintf(replication->members + len, sizeof replication->members - len, "%s%s",
                                      len ? " " : "", membership->addresses[i]);
    role_set_shard(&replication->engine->store.role,
                   (struct role_shard){.members = replication->members,
                                       .address = membership_address(membership, replication->member.file.node),
                                       .id = membership->shard,
                                       .epoch = membership->config.epoch});
    if (replication->engine->store.role.is_replica)
        engine_demote(replication->engine, replication->hides_primary ? "" : replication_primary_address(replication));
}

static bool has_lease(void *user)
{
    struct replication *replication = user;
    bool is_valid = !replication->suspension.hold_ticks && member_is_serving(&replication->member, clock_now_ms());
    replication->lease_expired |= !is_valid;
    return is_valid;
}

static void expect_misdirected_clients(struct replication *replication)
{
    struct store *store = &replication->engine->store;
    if (member_is_monitored(&replication->member))
        role_expect_misdirected(&store->role, clock_mono_ms(store->options.clock) + SENTINEL_STALE_MS);
}

/* Retains the log after `index` for the other members, or none with UINT64_MAX. Only a member's acknowledgements
 * advance that index, so a node must retain nothing for members that do not replicate from it, or for itself. */
static void retain_log_for_members(struct replication *replication, uint64_t index)
{
    const struct shard_config *config = &replication->member.file.membership.config;
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].node != replication->member.file.node)
            senders_retain_log(&replication->senders, config->members[i].node, index, clock_now_ms());
}

static void step_down(struct member_host *host)
{
    struct replication *replication = replication_of(host);
    const char *primary = replication_primary_address(replication);
    log_info("this node is no longer the primary%s%s", primary[0] ? "; the new primary is " : "", primary);
    /* first: only the new primary may log the end of the sessions closed below */
    engine_demote(replication->engine, primary);
    replication->server.close_clients(replication->server.user);
    expect_misdirected_clients(replication);
    aof_writer_set_replicated(replication_aof_writer(replication), false);
    replication->server.set_lease_check(replication->server.user, NULL, NULL);
    retain_log_for_members(replication, UINT64_MAX);
}

static int become_primary(struct member_host *host, bool lost, uint64_t *ret_index)
{
    struct replication *replication = replication_of(host);
    const struct shard_config *config = &replication->member.file.membership.config;
    struct log_end before = engine_log_end(replication->engine);
    replication_close_link(replication);
    /* A replica that has caught up since its power failure must not make clients report lost writes. If its log ends
     * in an older epoch, a loss may not have been logged yet. */
    if (!lost && (config->cause == CAUSE_SWITCHOVER ||
                  (config->cause == CAUSE_FAILOVER && before.epoch + 1 == replication->member.shard.epoch)))
        reservations_clear_loss(&replication->engine->reservations);
    if (lost && !replication->engine->store.role.is_replica) /* clients must fetch the new write verifier */
        replication->server.close_clients(replication->server.user);
    int rc = engine_promote(replication->engine, replication->member.shard.epoch, lost, ret_index);
    if (rc < 0)
        return rc;
    aof_writer_set_replicated(replication_aof_writer(replication), true);
    replication->server.set_lease_check(replication->server.user, has_lease, replication);
    retain_log_for_members(replication, before.index);
    return 0;
}

/* An error is ignored: the file then keeps an earlier commit position, which only protects fewer records. */
static void save_committed(struct member_host *host)
{
    struct replication *replication = replication_of(host);
    (void)shard_file_save_committed(replication->engine->disk, &replication->member.file);
}

static int restore_id(struct member_host *host)
{
    struct replication *replication = replication_of(host);
    int rc = engine_restore_id(replication->engine, replication->member.file.node);
    if (rc == 0)
        log_info("this data directory is a copy of the member that was at this address, and replaces that member");
    return rc;
}

static void stop(struct member_host *host, const char *text)
{
    const struct replication_server *server = &replication_of(host)->server;
    server->on_error(server->user, text);
}

static uint64_t last_write(const struct member_host *host) { return replication_of(host)->engine->store.last_write; }

static void sync_log(struct member_host *host) { engine_sync(replication_of(host)->engine); }

static void membership_changed(struct member_host *host)
{
    publish_addresses(replication_of(host));
    senders_resend_membership(&replication_of(host)->senders);
}

static void heartbeat(struct member_host *host)
{
    struct replication *replication = replication_of(host);
    if (member_is_primary(&replication->member) || replication->senders.first)
        replication_push(replication, true);
}

static void pause_clients(struct member_host *host, bool paused)
{
    const struct replication_server *server = &replication_of(host)->server;
    server->pause(server->user, paused);
}

static void write_log(struct member_host *host, enum log_level level, const char *text)
{
    (void)host;
    log_line(level, "%s", text);
}

/* A node that is leaving or closing must not act in its shard either. */
static bool is_loading(const struct member_host *host)
{
    const struct replication *replication = replication_of(host);
    return engine_is_loading(replication->engine) || replication->leave || replication->on_closed;
}

/* A failed log counts at once, because its repair would leave the replicas without the records that it has lost. */
static enum disk_health disk_health(const struct member_host *host)
{
    const struct aof_writer *writer = replication_aof_writer(replication_of(host));
    enum disk_health health = engine_disk_health(replication_of(host)->engine);
    return health < DISK_FAILING && writer && aof_writer_error(writer) < 0 ? DISK_FAILING : health;
}

static bool has_primary(const struct member_host *host)
{
    const struct primary_link *link = replication_of(host)->primary_link;
    return link && link->state != PRIMARY_LINK_CONNECTING;
}

static bool find_replica(const struct member_host *host, uint64_t node, struct member_replica *ret_replica)
{
    const struct replica_link *link = senders_find_node(&replication_of(host)->senders, node);
    if (link)
        *ret_replica =
            (struct member_replica){.address = link->replica.address,
                                    .blocked_reason = link->blocked_reason,
                                    .is_unconfirmed = replication_is_check_pending(replication_of(host), link),
                                    .priority = link->replica.priority,
                                    .ack = link->ack,
                                    .ack_ms = link->last_recv_ms};
    return link;
}

static const struct member_host host_functions = {.save_committed = save_committed,
                                                  .restore_id = restore_id,
                                                  .stop = stop,
                                                  .sync = sync_log,
                                                  .become_primary = become_primary,
                                                  .step_down = step_down,
                                                  .membership_changed = membership_changed,
                                                  .heartbeat = heartbeat,
                                                  .pause_clients = pause_clients,
                                                  .query = replication_query,
                                                  .call_register = replication_call_register,
                                                  .admin_done = replication_admin_done,
                                                  .log = write_log,
                                                  .is_loading = is_loading,
                                                  .has_primary = has_primary,
                                                  .last_write = last_write,
                                                  .disk_health = disk_health,
                                                  .find_replica = find_replica};

/* --- log progress and ticks --- */

/* Called when more of the log has been written or synced. */
static void on_log(void *user)
{
    struct replication *replication = user;
    struct log_end end = engine_log_end(replication->engine);
    if (replication->primary_link)
        primary_link_report_synced(replication->primary_link, engine_log_synced(replication->engine));
    if (!replication->member.in_shard || engine_is_loading(replication->engine))
        return;
    member_advance_log(&replication->member, end.index, engine_log_synced(replication->engine), clock_now_ms());
    if (!member_is_primary(&replication->member) || !replication->member.shard.first_index)
        return;
    replication_push(replication, false);
    replication_finish_step(replication);
}

/* An older record may have been removed to free disk space, and the replica then gets a snapshot. */
static bool on_read_error(void *user, uint64_t index, int error)
{
    struct replication *replication = user;
    struct aof_writer *writer = replication_aof_writer(replication);
    bool lacks_resources = error == -ENOMEM || error == -EMFILE || error == -ENFILE; /* the log itself is intact */
    if (!writer || !member_is_primary(&replication->member) || lacks_resources)
        return false;
    if (index <= replication->engine->snapshots.state.last_index)
        return false;
    aof_writer_fail(writer, error);
    return true;
}

static void retain_log(struct replication *replication)
{
    if (replication_aof_writer(replication))
        aof_retain_from(replication_aof_writer(replication)->aof,
                        senders_oldest_needed(&replication->senders, clock_now_ms()));
}

/* Returns whether the log has rejected a write since the last call, or is in an error state. */
static bool is_log_failing(struct replication *replication)
{
    const struct aof_writer *writer = replication_aof_writer(replication);
    bool has_rejected = replication->engine->disk_rejections > replication->rejected_writes;
    replication->rejected_writes = replication->engine->disk_rejections;
    return has_rejected || (writer && aof_writer_error(writer) < 0);
}

static void update_admission(struct replication *replication)
{
    const struct member *member = &replication->member;
    const struct engine_admission admission = {
        .expects_switchover = member_expects_switchover(member),
        .needs_full_replica = member_needs_full_replica(member),
    };
    engine_set_admission(replication->engine, admission);
}

/* Such a copy must not keep running, because its slot map would lead clients to the original cluster. */
static bool is_misplaced_cluster_copy(const struct replication *replication)
{
    return replication->member.identity.is_file_copy && replication->member.blocked_reason[0] &&
           replication->engine->store.state.ownership.map;
}

static void stop_cluster_copy(struct replication *replication)
{
    struct errmsg errmsg;
    errmsg_set(&errmsg, -EPERM,
               "this data directory is a copy from a node of a cluster, and replaces that node only at its address, "
               "%s. A new replica needs an empty directory",
               replication->member.identity.address);
    stop(&replication->host, errmsg.text);
}

/* The identity check normally takes one round trip. Waiting for it spares the first clients an error. */
static void report_start_if_due(struct replication *replication)
{
    if (!replication->start_ticks || (may_be_clone(replication) && --replication->start_ticks))
        return;
    replication->start_ticks = 0;
    replication->map_check.is_initial &= replication->map_check.awaits_load;
    update_map_visibility(replication);
    replication->server.on_started(replication->server.user);
}

static void on_tick(uv_timer_t *timer)
{
    struct replication *replication = timer->data;
    update_map_visibility(replication);
    report_start_if_due(replication);
    if (suspension_tick(&replication->suspension)) /* only a primary keeps the check that has held the requests */
        replication->server.set_lease_check(replication->server.user,
                                            member_is_primary(&replication->member) ? has_lease : NULL, replication);
    replication_poll_switchover(replication);
    replication_identify_expire(replication, clock_now_ms());
    replication_advance_leave(replication);
    replication_retry_deferred(replication);
    update_admission(replication);
    if (replication->leave)
        return;
    replication_start_save(replication);
    replication_search_tick(replication);
    replication_update_join_status(replication);
    if (!replication->member.in_shard)
        return;
    if (engine_is_loading(replication->engine)) { /* an unusable store gets its full sync only after a save */
        member_retry_save(&replication->member);
        return;
    }
    if (is_misplaced_cluster_copy(replication)) {
        stop_cluster_copy(replication);
        return;
    }
    member_tick(&replication->member, is_log_failing(replication), clock_now_ms());
    replication_finish_step(replication);
    if (++replication->ticks % TICKS_PER_SECOND == 0)
        retain_log(replication);
    if (replication->primary_link)
        primary_link_tick(replication->primary_link, &replication->member.shard.times);
    replication_find_primary(replication);
}

/* --- lifecycle --- */

bool replication_has_shard_file(const char *dir)
{
    char path[4096 + sizeof SHARD_FILE_NAME];
    struct stat info;
    snprintf(path, sizeof path, "%s/" SHARD_FILE_NAME, dir);
    return stat(path, &info) == 0;
}

static void on_snapshot_needed(void *user)
{
    struct replication *replication = user;
    struct store_storage *backing = replication->engine->store.storage;
    if (backing && backing->snapshot)
        (void)backing->snapshot(backing);
}

void replication_set_min_in_sync(struct replication *replication, uint32_t count)
{
    replication->options.min_in_sync = count;
    member_set_min_in_sync(&replication->member, count);
    snprintf(replication->min_in_sync_error, sizeof replication->min_in_sync_error,
             "fewer members are in sync than min-in-sync requires (%u); `kv replicas` shows which are missing", count);
}

void replication_apply_durability(struct replication *replication)
{
    replication->member.options.syncs_writes = replication->engine->store.options.durability == DURABILITY_SYNCED;
}

/* Lets `hello` name the shard while the store is loading, so that clients can use their cached addresses of it. */
static void publish_saved_shard(struct replication *replication)
{
    struct engine *engine = replication->engine;
    struct shard_file file;
    if (!engine->disk || replication->options.is_restored) /* a restored copy leaves its shard */
        return;
    if (shard_file_load(engine->disk, &file) == 0) /* replication_start reports an error */
        role_set_shard(&engine->store.role, (struct role_shard){.id = file.membership.shard});
}

int replication_open(struct replication *replication, uv_loop_t *loop, struct engine *engine,
                     const struct replication_server *server, const struct replication_options *options)
{
    *replication = (struct replication){.service = {replication_on_message, replication_on_conn_closed},
                                        .loop = loop,
                                        .engine = engine,
                                        .server = *server,
                                        .options = *options,
                                        .host = host_functions};
    const struct member_options member_options = {.announce = options->announce,
                                                  .min_in_sync = options->min_in_sync,
                                                  .priority = options->priority,
                                                  .times = options->times,
                                                  .keeps_min_in_sync = options->awaits_cluster};
    int rc = peers_open(&replication->peers, loop, "kvcored", &options->login);
    if (rc < 0)
        return rc;
    member_init(&replication->member, &replication->host, &member_options, random_nonzero(),
                clock_real_ns(clock_system()) / 1000000, clock_now_ms());
    replication_set_min_in_sync(replication, options->min_in_sync);
    replication->suspension = (struct suspension){.engine = engine,
                                                  .member = &replication->member,
                                                  .senders = &replication->senders,
                                                  .awaits_cluster = options->awaits_cluster};
    replication->info.add = replication_add_info;
    replication->info.describe = replication_describe;
    store_add_info_source(&engine->store, &replication->info);
    senders_open(&replication->senders, loop, engine->disk, &replication->member.file.membership, on_snapshot_needed,
                 replication);
    replication->senders.on_read_error = on_read_error;
    replication->senders.lineage = &replication->member.file.lineage;
    uv_timer_init(loop, &replication->tick);
    uv_unref((uv_handle_t *)&replication->tick);
    replication->tick.data = replication;
    uv_timer_init(loop, &replication->commit_timer);
    uv_unref((uv_handle_t *)&replication->commit_timer);
    replication->commit_timer.data = replication;
    publish_saved_shard(replication);
    return 0;
}

static void on_started_standalone(struct replication *replication, int rc, const struct status_request *notice)
{
    struct errmsg errmsg;
    (void)notice;
    if (rc == 0) {
        replication->server.on_started(replication->server.user);
        return;
    }
    errmsg_set(&errmsg, rc, "the node belongs to no shard, and cannot start standalone: %s", error_text(rc));
    stop(&replication->host, errmsg.text);
}

/* Starts a node that is not a member of any shard. */
static int start_standalone(struct replication *replication)
{
    replication_leave(replication, on_started_standalone);
    return 0;
}

static void start_suspension(struct replication *replication, bool has_shard)
{
    const struct empty_node_settings settings = {.shard_member = replication->options.shard_member,
                                                 .has_seeds = replication->search.seed_count,
                                                 .has_log = replication_aof_writer(replication),
                                                 .has_fixed_address = replication->options.has_fixed_address};
    suspension_start(&replication->suspension, has_shard, &settings);
    if (replication->suspension.hold_ticks)
        replication->server.set_lease_check(replication->server.user, has_lease, replication);
}

/* A cluster's node needs another member that could show that the copy is outdated. The slot map is consulted because
 * the membership still counts forgotten members. */
static bool may_start_from_copy(const struct replication *replication)
{
    const struct slot_ownership *ownership = &replication->engine->store.state.ownership;
    const struct shard_file *file = &replication->member.file;
    if (!ownership->map)
        return true;
    const struct map_shard *shard = slot_map_shard(ownership->map, ownership->number);
    return shard && strchr(shard->addresses, ' ') && shard_config_find(&file->membership.config, file->node);
}

/* Starts the node as its data directory requires: as a member, standalone, or joining by `replica-of`. Returns a
 * negative error and sets `errmsg` on failure, for example if the node could become a second primary, or serve a
 * cluster from an outdated copy. */
static int start(struct replication *replication, struct errmsg *errmsg)
{
    const char *replica_of = replication->options.replica_of;
    struct shard_file *file = &replication->member.file;
    int rc = replication->engine->disk ? shard_file_load(replication->engine->disk, file) : -ENOENT;
    if (rc < 0 && rc != -ENOENT)
        return errmsg_set(errmsg, rc, "cannot read %s: %s", SHARD_FILE_NAME, error_text(rc));

    if (rc == -ENOENT && replication->options.awaits_cluster && replication->engine->store.state.ownership.map)
        return errmsg_set(errmsg, -EPERM,
                          "this node has a cluster's data but no %s, so it could become a second primary. Start it "
                          "with an empty directory, or without `members` if no other node has that data",
                          SHARD_FILE_NAME);

    /* A data directory that was copied file by file has a new node id, while shard.conf still has the original's. */
    bool is_copy = rc == 0 && file->node != replication_id(replication);
    if (is_copy && !replication->options.is_restored && !may_start_from_copy(replication))
        return errmsg_set(errmsg, -EPERM,
                          "this data directory is a copy from a node of a cluster, and may be outdated. If no other "
                          "node has the shard's data, and no slot has moved since, start once with --restored=yes");

    replication->member.options.port = replication->options.port;
    replication_apply_durability(replication);
    replication->engine->store.node_id = replication_id(replication);
    replication_search_start(replication, rc == 0);
    engine_watch_log(replication->engine, on_log, replication);
    liveness_observe((struct liveness_observer){replication_on_progress, replication});
    uv_timer_start(&replication->tick, on_tick, SHARD_TICK_MS, SHARD_TICK_MS);
    start_suspension(replication, rc == 0);

    if (is_copy && !replication->options.is_restored && !shard_config_find(&file->membership.config, file->node)) {
        /* The membership does not list the original, for example a sub-replica. The copy cannot be mistaken for a
         * member, so it continues under its own id. */
        file->node = replication_id(replication);
        is_copy = false;
    }
    if (is_copy && replication->options.is_restored) {
        log_warning("this data directory is a copy of a member's: starting standalone, outside any shard");
        return start_standalone(replication);
    }

    /* The first save of shard.conf never completed, so no replica was accepted. */
    if (rc == -ENOENT && replication->engine->store.role.is_replica && !(replica_of && replica_of[0]))
        return start_standalone(replication);

    /* shard.conf takes precedence over `replica-of`, because the primary may have changed since that was set. */
    if (rc == 0) {
        struct member_log log = replication_log(replication);
        /* an earlier run may have exited before recording the loss */
        log.is_complete &= !replication->engine->loading.conf.lost_writes;
        member_start(&replication->member, &log, is_copy, clock_now_ms());
        if (replication->member.file.membership.config.primary == replication->member.file.node)
            expect_misdirected_clients(replication);
        replication_finish_step(replication);
        return 0;
    }

    return replica_of && replica_of[0] ? replication_join_seeds(replication, errmsg) : 0;
}

int replication_start(struct replication *replication, struct errmsg *errmsg)
{
    int rc = replication->engine->disk ? blocking_observe_start(replication_on_blocked, replication) : 0;
    if (rc < 0)
        return errmsg_set(errmsg, rc, "cannot start a thread for heartbeats: %s", error_text(rc));
    rc = start(replication, errmsg);
    if (rc < 0 || replication->leave)
        return rc;
    replication->start_ticks = replication->map_check.is_initial ? MAP_CHECK_TICKS_MAX : START_TICKS_MAX;
    update_map_visibility(replication);
    report_start_if_due(replication);
    return 0;
}

static void on_timer_closed(uv_handle_t *handle) { replication_on_part_closed(handle->data); }

void replication_close(struct replication *replication, void (*on_closed)(void *user), void *user)
{
    replication->on_closed = on_closed;
    replication->user = user;
    replication->closing += 4;
    slot_map_free(replication->start_map);
    replication->start_map = NULL;
    replication_identify_expire(replication, INT64_MAX);
    replication_reject_deferred(replication, -ECANCELED);
    if (replication->member.identity.committed_is_unsaved)
        member_save(&replication->member);
    replication_start_save(replication);
    engine_watch_log(replication->engine, NULL, NULL);
    liveness_observe((struct liveness_observer){0});
    blocking_observe_stop();
    store_remove_info_source(&replication->engine->store, &replication->info);
    replication_close_link(replication);
    uv_close((uv_handle_t *)&replication->tick, on_timer_closed);
    uv_close((uv_handle_t *)&replication->commit_timer, on_timer_closed);
    senders_close(&replication->senders, replication_on_part_closed);
    peers_close(&replication->peers, replication_on_part_closed, replication);
}
