#include "replica/host/replication.h"

#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/start.h"
#include "kvcore/os/random.h"
#include "kvcore/store/session/exec_cover.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <sys/stat.h>

enum { TICKS_A_SECOND = 1000 / SHARD_TICK_MS };

/* --- what this node is -------------------------------------------------------------------------------------------- */

const char *membership_primary(const struct membership *membership)
{
    const struct roster *roster = &membership->member.file.roster;
    return roster->config.primary == membership->member.file.node ? "" : roster_address(roster, roster->config.primary);
}

/* Writes the addresses of the members and of the primary where answers to clients find them. */
void membership_name_all(struct membership *membership)
{
    const struct roster *roster = &membership->member.file.roster;
    size_t len = 0;
    membership->members[0] = '\0';
    for (uint32_t i = 0; i < roster->config.count; i++)
        len += roster->addresses[i][0] == '\0'
                   ? 0
                   : (size_t)snprintf(membership->members + len, sizeof membership->members - len, "%s%s",
                                      len ? " " : "", roster->addresses[i]);
    membership->engine->store.members = membership->members;
    membership->engine->store.shard_id = roster->shard;
    membership->engine->store.shard_epoch = roster->config.epoch;
    if (membership->engine->store.follows)
        engine_follow(membership->engine, membership_primary(membership));
}

struct shard_place membership_tail(const struct membership *membership)
{
    struct log_end end = engine_log_end(membership->engine);
    return membership->member.file.is_foreign ? (struct shard_place){0} : (struct shard_place){end.epoch, end.index};
}

struct member_log membership_log(const struct membership *membership)
{
    return (struct member_log){.tail = membership_tail(membership),
                               .synced = engine_log_synced(membership->engine),
                               .is_whole = engine_is_whole(membership->engine)};
}

/* --- the member's effects ----------------------------------------------------------------------------------------- */

void membership_part_closed(void *user)
{
    struct membership *membership = user;
    if (--membership->closing > 0 || !membership->on_closed)
        return;
    buf_close(&membership->rows);
    buf_close(&membership->text);
    membership->on_closed(membership->user);
}

static bool holds_lease(void *user)
{
    struct membership *membership = user;
    bool holds = member_may_read(&membership->member, clock_now_ms());
    membership->lease_lapsed |= !holds;
    return holds;
}

static void step_down(struct member_host *host)
{
    struct membership *membership = membership_of(host);
    const char *primary = membership_primary(membership);
    log_info("this node is not the primary any more%s%s", primary[0] ? "; that is " : "", primary);
    engine_follow(membership->engine, primary); /* what the ends of sessions would change is the new primary's */
    membership->server.close_clients(membership->server.server);
    journal_share(membership_journal(membership), false);
    membership->server.use_lease(membership->server.server, NULL, NULL);
}

static int lead(struct member_host *host, bool lost, uint64_t *ret_index)
{
    struct membership *membership = membership_of(host);
    const struct shard_config *config = &membership->member.file.roster.config;
    struct log_end before = engine_log_end(membership->engine);
    membership_stop_following(membership);
    int rc = engine_lead(membership->engine, membership->member.shard.epoch, lost, ret_index);
    if (rc < 0)
        return rc;
    journal_share(membership_journal(membership), true);
    membership->server.use_lease(membership->server.server, holds_lease, membership);
    for (uint32_t i = 0; i < config->count; i++)
        feeders_expect(&membership->feeders, config->members[i].node, before.index, clock_now_ms());
    return 0;
}

static int save(struct member_host *host)
{
    struct membership *membership = membership_of(host);
    return shard_file_save(membership->engine->disk, &membership->member.file);
}

/* After an error the file keeps an earlier position, which protects fewer records. */
static void save_committed(struct member_host *host)
{
    struct membership *membership = membership_of(host);
    (void)shard_file_save_committed(membership->engine->disk, &membership->member.file);
}

static int restore_id(struct member_host *host)
{
    struct membership *membership = membership_of(host);
    int rc = engine_restore_id(membership->engine, membership->member.file.node);
    if (rc == 0)
        log_info("this data directory is a copy of the member that was at this address, and takes its place");
    return rc;
}

static void stop(struct member_host *host, const char *text)
{
    const struct membership_server *server = &membership_of(host)->server;
    server->on_error(server->user, text);
}

static uint64_t last_write(const struct member_host *host) { return membership_of(host)->engine->store.last_write; }

static void sync_log(struct member_host *host) { engine_sync(membership_of(host)->engine); }

static void roster_changed(struct member_host *host)
{
    membership_name_all(membership_of(host));
    feeders_tell(&membership_of(host)->feeders);
}

static void heartbeat(struct member_host *host)
{
    struct membership *membership = membership_of(host);
    if (member_leads(&membership->member) || membership->feeders.first)
        membership_push(membership, true);
}

static void pause_clients(struct member_host *host, bool paused)
{
    const struct membership_server *server = &membership_of(host)->server;
    server->rest(server->server, paused);
}

static void write_log(struct member_host *host, enum log_level level, const char *text)
{
    (void)host;
    log_line(level, "%s", text);
}

static bool is_loading(const struct member_host *host) { return engine_is_loading(membership_of(host)->engine); }

static bool has_primary(const struct member_host *host)
{
    const struct upstream *upstream = membership_of(host)->upstream;
    return upstream && upstream->state != UPSTREAM_SEEKS;
}

static bool find_replica(const struct member_host *host, uint64_t node, struct member_replica *ret_replica)
{
    const struct feeder *feeder = feeders_of_node(&membership_of(host)->feeders, node);
    if (feeder)
        *ret_replica =
            (struct member_replica){.address = feeder->who.address,
                                    .obstacle = feeder->refusal,
                                    .is_unconfirmed = membership_awaits_call_back(membership_of(host), feeder),
                                    .priority = feeder->who.priority,
                                    .ack = feeder->ack,
                                    .ack_ms = feeder->heard_ms};
    return feeder;
}

static const struct member_host host_functions = {.save = save,
                                                  .save_committed = save_committed,
                                                  .restore_id = restore_id,
                                                  .stop = stop,
                                                  .sync = sync_log,
                                                  .lead = lead,
                                                  .step_down = step_down,
                                                  .roster_changed = roster_changed,
                                                  .heartbeat = heartbeat,
                                                  .pause_clients = pause_clients,
                                                  .query = membership_query,
                                                  .call_register = membership_call_register,
                                                  .admin_done = membership_admin_done,
                                                  .log = write_log,
                                                  .is_loading = is_loading,
                                                  .has_primary = has_primary,
                                                  .last_write = last_write,
                                                  .find_replica = find_replica};

static void release_replies(struct membership *membership)
{
    const struct member *member = &membership->member;
    struct store *store = &membership->engine->store;
    store->refusal = member->rejects_writes ? membership->shortage : NULL;
    uint64_t committed = member_releasable(member, store_minor_end(store));
    if (!committed || (member->rejects_writes && committed <= store->committed))
        return;
    uint64_t synced = member_synced_by_all(member, engine_log_synced(membership->engine));
    journal_committed(membership_journal(membership), committed, synced < committed ? synced : committed);
}

void membership_settle(struct membership *membership)
{
    if (!membership->member.in_shard)
        return;
    release_replies(membership);
    if (membership->lease_lapsed && member_may_read(&membership->member, clock_now_ms())) {
        membership->lease_lapsed = false;
        membership->server.lease_back(membership->server.server);
    }
    membership->engine->store.hindrance = membership->member.blocked[0] ? membership->member.blocked : NULL;
    if (member_leads(&membership->member))
        return;
    feeders_part(&membership->feeders, false);
    const struct upstream *upstream = membership->upstream;
    if (upstream && upstream->state != UPSTREAM_LOADS && membership->introduced &&
        !member_may_follow(&membership->member, membership->introduced))
        membership_stop_following(membership);
    if (!membership->upstream)
        membership_seek(membership);
}

void membership_push(struct membership *membership, bool beats)
{
    const struct shard *shard = &membership->member.shard;
    struct fed head = {.epoch = shard->epoch,
                       .beat_ms =
                           member_leads(&membership->member) ? shard_beat_ms(shard, clock_now_ms()) : clock_now_ms(),
                       .time_ns = engine_time_ns(membership->engine),
                       .committed = shard->committed,
                       .end = shard->tail.index,
                       .to_sync = journal_sync_wanted(membership_journal(membership))};
    if (!member_leads(&membership->member)) { /* sub-replicas get only what is committed */
        uint64_t committed = membership->seen_committed;
        head.committed = head.end = committed < shard->tail.index ? committed : shard->tail.index;
        head.to_sync = 0;
    }
    membership->feeders.forced_epoch = membership->member.file.forced_epoch;
    membership->feeders.log_epoch = engine_log_end(membership->engine).epoch;
    feeders_push(&membership->feeders, &head, beats);
}

/* --- time --------------------------------------------------------------------------------------------------------- */

/* More of the log is written or synced. */
static void on_log(void *user)
{
    struct membership *membership = user;
    struct log_end end = engine_log_end(membership->engine);
    if (membership->upstream)
        upstream_synced(membership->upstream, engine_log_synced(membership->engine));
    if (!member_leads(&membership->member) || !membership->member.shard.begun)
        return;
    member_log_grew(&membership->member, end.index, engine_log_synced(membership->engine), clock_now_ms());
    membership_push(membership, false);
    membership_settle(membership);
}

static void keep_log(struct membership *membership)
{
    if (membership_journal(membership))
        aof_keep_from(membership_journal(membership)->aof, feeders_needed_from(&membership->feeders, clock_now_ms()));
}

/* Has the log rejected a write since the last call? */
static bool log_fails(struct membership *membership)
{
    const struct journal *journal = membership_journal(membership);
    bool has_refused = membership->engine->refusals > membership->refusals;
    membership->refusals = membership->engine->refusals;
    return has_refused || (journal && journal_error(journal) < 0);
}

static void on_tick(uv_timer_t *timer)
{
    struct membership *membership = timer->data;
    membership_end_handed(membership);
    membership_identify_expire(membership, clock_now_ms());
    membership_search_tick(membership);
    membership_tell_joining(membership);
    if (!membership->member.in_shard || engine_is_loading(membership->engine))
        return;
    member_tick(&membership->member, log_fails(membership), clock_now_ms());
    membership_settle(membership);
    if (++membership->ticks % TICKS_A_SECOND == 0)
        keep_log(membership);
    if (membership->upstream)
        upstream_tick(membership->upstream, &membership->options.times);
    membership_seek(membership);
}

/* --- life --------------------------------------------------------------------------------------------------------- */

bool membership_is_in(const char *dir)
{
    char path[4096 + sizeof SHARD_FILE_NAME];
    struct stat stat_of;
    snprintf(path, sizeof path, "%s/" SHARD_FILE_NAME, dir);
    return stat(path, &stat_of) == 0;
}

static void on_want_snapshot(void *user)
{
    struct membership *membership = user;
    struct store_backing *backing = membership->engine->store.backing;
    struct kv_reply reply;
    uint64_t index;
    if (backing && backing->snapshot)
        (void)backing->snapshot(backing, &reply, &index);
}

int membership_open(struct membership *membership, uv_loop_t *loop, struct engine *engine,
                    const struct membership_server *server, const struct membership_options *options)
{
    *membership = (struct membership){.service = {membership_on_message, membership_on_conn_closed},
                                      .loop = loop,
                                      .engine = engine,
                                      .server = *server,
                                      .options = *options,
                                      .host = host_functions};
    const struct member_options member_options = {.announce = options->announce,
                                                  .min_in_sync = options->min_in_sync,
                                                  .priority = options->priority,
                                                  .times = options->times};
    int rc = peers_open(&membership->peers, loop, "kvcored", &options->login);
    if (rc < 0)
        return rc;
    member_init(&membership->member, &membership->host, &member_options, random_nonzero(),
                clock_real_ns(clock_system()) / 1000000, clock_now_ms());
    snprintf(membership->shortage, sizeof membership->shortage,
             "fewer members are in sync than min-in-sync says (%u): `kv replicas` shows who is missing",
             options->min_in_sync);
    membership->info.add = membership_add_info;
    store_add_info_source(&engine->store, &membership->info);
    feeders_open(&membership->feeders, loop, engine->disk, &membership->member.file.roster, on_want_snapshot,
                 membership);
    membership->feeders.lineage = &membership->member.file.lineage;
    uv_timer_init(loop, &membership->tick);
    uv_unref((uv_handle_t *)&membership->tick);
    membership->tick.data = membership;
    return 0;
}

/* No member: the node serves by itself. */
static int start_alone(struct membership *membership, struct errmsg *errmsg)
{
    int rc = membership_leave(membership);
    return rc < 0
               ? errmsg_set(errmsg, rc, "the node belongs to no shard, and cannot serve by itself: %s", error_text(rc))
               : rc;
}

int membership_start(struct membership *membership, struct errmsg *errmsg)
{
    const char *replica_of = membership->options.replica_of;
    struct shard_file *file = &membership->member.file;
    int rc = membership->engine->disk ? shard_file_load(membership->engine->disk, file) : -ENOENT;
    if (rc < 0 && rc != -ENOENT)
        return errmsg_set(errmsg, rc, "%s cannot be read: %s", SHARD_FILE_NAME, error_text(rc));
    membership->member.options.port = membership->options.port;
    membership->engine->store.node_id = membership_id(membership);
    membership_search_start(membership, rc == 0);
    engine_watch_log(membership->engine, on_log, membership);
    liveness_observe((struct liveness_observer){membership_on_progress, membership});
    uv_timer_start(&membership->tick, on_tick, SHARD_TICK_MS, SHARD_TICK_MS);
    bool is_copy = rc == 0 && file->node != membership_id(membership);
    membership_start_suspension(membership, rc == 0);
    if (is_copy && !membership->options.is_restored && !shard_config_find(&file->roster.config, file->node)) {
        file->node = membership_id(membership); /* no member knows the original's id, as with a sub-replica */
        is_copy = false;
    }
    if (is_copy && membership->options.is_restored) {
        log_warning("this data directory is a copy of a member's: it belongs to no shard, and serves by itself");
        return start_alone(membership, errmsg);
    }
    if (rc == -ENOENT && membership->engine->store.follows && !(replica_of && replica_of[0]))
        return start_alone(membership, errmsg); /* its first save was not finished, so no replica was let in */
    if (rc == 0) {
        struct member_log log = membership_log(membership);
        log.is_whole &= !membership->engine->loading.conf.lacks; /* an earlier run may have ended before noting that */
        member_start(&membership->member, &log, is_copy, clock_now_ms());
        membership_settle(membership);
        return 0;
    }
    return replica_of && replica_of[0] ? membership_join_seeds(membership, errmsg) : 0;
}

static void on_tick_closed(uv_handle_t *handle) { membership_part_closed(handle->data); }

void membership_close(struct membership *membership, void (*on_closed)(void *user), void *user)
{
    membership->on_closed = on_closed;
    membership->user = user;
    membership->closing += 3;
    membership_identify_expire(membership, INT64_MAX);
    if (membership->member.identity.committed_is_unsaved)
        save_committed(&membership->host);
    engine_watch_log(membership->engine, NULL, NULL);
    liveness_observe((struct liveness_observer){0});
    store_remove_info_source(&membership->engine->store, &membership->info);
    membership_stop_following(membership);
    uv_close((uv_handle_t *)&membership->tick, on_tick_closed);
    feeders_close(&membership->feeders, membership_part_closed);
    peers_close(&membership->peers, membership_part_closed, membership);
}
