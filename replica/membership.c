#include "replica/membership.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "replica/membership_parts.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>
#include <sys/stat.h>

enum {
    TICKS_A_BEAT = 3,
    TICKS_A_SECOND = 1000 / SHARD_TICK_MS,
};

/* --- what this node is -------------------------------------------------------------------------------------------- */

/* Time counts, too: a node that has left its shard, and was started again, has forgotten how far it had counted. */
uint64_t member_next_incarnation(uint64_t before)
{
    uint64_t now_s = (uint64_t)clock_real_ns(clock_system()) / 1000000000;
    return now_s > before ? now_s : before + 1;
}

int member_save(struct membership *membership)
{
    if (membership->shard.promised > membership->file.promised)
        membership->file.promised = membership->shard.promised;
    int rc = shard_file_save(membership->engine->disk, &membership->file);
    if (rc < 0 && !membership->unsaved)
        log_error("%s cannot be written: %s; until it can, this node acknowledges nothing", SHARD_FILE_NAME,
                  error_text(rc));
    membership->unsaved = rc < 0;
    return rc;
}

bool member_serves(const struct membership *membership)
{
    return member_leads(membership) && membership->shard.begun && member_may_read(membership);
}

const char *member_primary(const struct membership *membership)
{
    const struct roster *roster = &membership->file.roster;
    return roster->config.primary == membership->file.node ? "" : roster_address(roster, roster->config.primary);
}

/* Writes the addresses of the members and of the primary where answers to clients find them. */
void member_name_all(struct membership *membership)
{
    const struct roster *roster = &membership->file.roster;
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
        engine_follow(membership->engine, member_primary(membership));
}

struct shard_place member_tail(const struct membership *membership)
{
    struct log_end end = engine_log_end(membership->engine);
    return membership->file.is_foreign ? (struct shard_place){0} : (struct shard_place){end.epoch, end.index};
}

void member_begin(struct membership *membership)
{
    struct shard_todo todo = {0};
    shard_init(&membership->shard, &membership->options.times, membership->file.node, membership->file.incarnation,
               membership->file.promised, member_tail(membership), engine_log_synced(membership->engine),
               member_now_ms());
    membership->is_member = true;
    if (membership->file.roster.config.primary == membership->file.node)
        return; /* whether it still is has to be asked first */
    shard_configured(&membership->shard, &membership->file.roster.config, member_now_ms(), &todo);
    member_act(membership, &todo);
}

/* --- carrying out what the shard says ----------------------------------------------------------------------------- */

void member_part_closed(void *user)
{
    struct membership *membership = user;
    if (--membership->closing > 0 || !membership->on_closed)
        return;
    free(membership->standings);
    free(membership->convened);
    buf_close(&membership->rows);
    buf_close(&membership->text);
    membership->on_closed(membership->user);
}

static bool holds_lease(void *user)
{
    struct membership *membership = user;
    bool holds = member_may_read(membership);
    membership->lease_lapsed |= !holds;
    return holds;
}

static void step_down(struct membership *membership)
{
    const char *primary = member_primary(membership);
    log_info("this node is not the primary any more%s%s", primary[0] ? "; that is " : "", primary);
    engine_follow(membership->engine, primary); /* what the ends of sessions would change is the new primary's */
    membership->server.close_clients(membership->server.server);
    journal_share(member_journal(membership), false);
    membership->server.use_lease(membership->server.server, NULL, NULL);
}

static const char *cause_of(const struct shard_config *config)
{
    if (config->cause == SHARD_RENEWED)
        return "";
    return config->cause == SHARD_HANDED ? ": the former one has handed over" : ": the former one has failed";
}

static void lead(struct membership *membership, struct shard_todo *ret_next)
{
    uint64_t index;
    struct log_end before = engine_log_end(membership->engine);
    member_stop_following(membership);
    membership->lost |= membership->shard.config.cause == SHARD_SALVAGED;
    int rc = membership->unsaved ? member_save(membership) : 0; /* a restart must not forget this epoch */
    if (rc == 0)
        rc = engine_lead(membership->engine, membership->shard.epoch, membership->lost, &index);
    if (rc < 0 && !membership->leads_late)
        log_error("this node is to be the primary, and cannot write to its log: %s", error_text(rc));
    membership->leads_late = rc < 0;
    if (rc < 0)
        return;
    if (membership->lost)
        log_warning("acknowledged changes may be missing behind index %llu",
                    (unsigned long long)membership->shard.tail.index);
    membership->lost = false;
    journal_share(member_journal(membership), true);
    membership->server.use_lease(membership->server.server, holds_lease, membership);
    log_info("this node is the primary of epoch %llu, from index %llu on%s",
             (unsigned long long)membership->shard.epoch, (unsigned long long)index,
             cause_of(&membership->shard.config));
    for (uint32_t i = 0; i < membership->file.roster.config.count; i++)
        feeders_expect(&membership->feeders, membership->file.roster.config.members[i].node, before.index,
                       member_now_ms());
    shard_begun(&membership->shard, index, member_now_ms(), ret_next);
    membership->round_ms = 0;
    if (member_is_watched(membership))
        member_read_register(membership); /* to know who answers, before the first swap */
}

/* Is a member to go out of the set, or is the epoch to change without a hand-over? */
static bool removes_any(const struct shard *shard)
{
    const struct shard_config *now = &shard->config, *wanted = &shard->wanted;
    for (uint32_t i = 0; i < now->count; i++) {
        const struct shard_member *member = shard_config_find(wanted, now->members[i].node);
        if (now->members[i].in_sync && !(member && member->in_sync))
            return true;
    }
    return wanted->primary == now->primary && wanted->epoch != now->epoch;
}

/* The node may listen elsewhere than before it was started. The others are told with the next roster. */
static void name_self(const struct membership *membership, struct roster *roster)
{
    const char *announce = membership->options.announce;
    const struct shard_file *file = &membership->file;
    char address[ROSTER_ADDRESS_BYTES], *port;
    snprintf(address, sizeof address, "%s", announce && announce[0] ? announce : roster_address(roster, file->node));
    if (!(announce && announce[0]) && (port = strrchr(address, ':')))
        snprintf(port, (size_t)(address + sizeof address - port), ":%d", membership->options.port);
    if (shard_config_find(&roster->config, file->node))
        (void)roster_name(roster, file->node, file->incarnation, address);
}

/* Is this member out of the set and not connected, while another member is fed at its address? Then its disk was lost,
 * and its id will not come back. */
static bool is_replaced(const struct membership *membership, const struct roster *roster, uint32_t at)
{
    const struct shard_config *config = &roster->config;
    if (config->members[at].in_sync || feeders_of_node(&membership->feeders, config->members[at].node))
        return false;
    for (uint32_t i = 0; i < config->count; i++) {
        const struct feeder *feeder = feeders_of_node(&membership->feeders, config->members[i].node);
        if (feeder && strcmp(feeder->who.address, roster->addresses[at]) == 0)
            return true;
    }
    return false;
}

static bool is_gone(const struct membership *membership, const struct roster *roster, uint32_t at)
{
    bool has_left = !roster->addresses[at][0] && !roster->config.members[at].in_sync;
    return has_left || is_replaced(membership, roster, at);
}

/* The roster of the configuration that the shard wants: with the members where they are now, and without those that
 * have left or were replaced. */
static void wanted_roster(const struct membership *membership, struct roster *ret_roster)
{
    *ret_roster = membership->file.roster;
    roster_configure(ret_roster, &membership->shard.wanted);
    name_self(membership, ret_roster);
    for (uint32_t i = ret_roster->config.count; i-- > 0;) {
        const struct shard_member member = ret_roster->config.members[i];
        const struct feeder *feeder = feeders_of_node(&membership->feeders, member.node);
        if (feeder)
            (void)roster_name(ret_roster, member.node, member.incarnation, feeder->who.address);
        else if (is_gone(membership, ret_roster, i))
            roster_remove(ret_roster, member.node);
    }
}

/* The roster is a new one: tells the log, the clients, the replicas and the shard. */
static void spread(struct membership *membership, const struct roster *before, struct shard_todo *ret_next)
{
    const struct roster *roster = &membership->file.roster;
    member_name_all(membership);
    feeders_tell(&membership->feeders);
    if (roster->home.registers_id != before->home.registers_id || roster->home.since != before->home.since)
        member_home_changed(membership);
    for (uint32_t i = 0; member_leads(membership) && i < roster->config.count; i++) {
        const struct shard_member *now = &roster->config.members[i],
                                  *then = shard_config_find(&before->config, now->node);
        if (now->in_sync != (then && then->in_sync))
            log_info("%s is %s", roster->addresses[i], now->in_sync ? "in sync" : "not in sync any more");
    }
    if (!engine_is_loading(membership->engine)) /* else member_begin follows */
        shard_configured(&membership->shard, &roster->config, member_now_ms(), ret_next);
}

/* Without a register the primary keeps the configuration: it has changed when it is saved. */
static void establish(struct membership *membership, const struct roster *roster, struct shard_todo *ret_next)
{
    const struct roster before = membership->file.roster;
    membership->file.roster = *roster;
    if (member_save(membership) < 0)
        membership->file.roster = before; /* whoever wants it asks again */
    else
        spread(membership, &before, ret_next);
}

void member_establish(struct membership *membership, const struct roster *roster)
{
    struct shard_todo todo = {0};
    establish(membership, roster, &todo);
    member_act(membership, &todo);
}

/* If this does not change the configuration, shard_tick asks again. */
static void configure(struct membership *membership, struct shard_todo *ret_next)
{
    struct roster roster;
    wanted_roster(membership, &roster);
    bool renews =
        roster.config.primary == membership->file.node && roster.config.epoch != membership->shard.config.epoch;
    if (member_is_watched(membership) && renews && (membership->unsaved || membership->leads_late))
        return; /* it could not lead that epoch, and would get in the way of the sentinels */
    if (member_is_watched(membership))
        member_swap_register(membership, membership->shard.config.version, &roster);
    else if (!removes_any(&membership->shard) || membership->cleared == roster.config.version)
        establish(membership, &roster, ret_next);
    else if (member_leads(membership)) /* else ROUND_START is due */
        member_ask(membership, ROUND_REMOVES, 0);
}

/* Has a replica another address than the roster says, or is one gone for good? */
static bool is_outdated(const struct membership *membership)
{
    const struct roster *roster = &membership->file.roster;
    for (uint32_t i = 0; i < roster->config.count; i++) {
        const struct feeder *feeder = feeders_of_node(&membership->feeders, roster->config.members[i].node);
        if (feeder ? strcmp(feeder->who.address, roster->addresses[i]) != 0 : is_gone(membership, roster, i))
            return true;
    }
    return false;
}

/* Makes a new version of a roster that is outdated. The set stays. */
static void renew_roster(struct membership *membership)
{
    struct shard_todo todo = {0};
    if (is_outdated(membership))
        shard_renew(&membership->shard, member_now_ms(), &todo);
    member_act(membership, &todo);
}

/* How much of the log every member in sync has on its disk. */
static uint64_t synced_by_all(struct membership *membership)
{
    const struct shard_config *config = &membership->shard.config;
    uint64_t synced = engine_log_synced(membership->engine);
    for (uint32_t i = 0; i < config->count; i++) {
        const struct feeder *feeder = feeders_of_node(&membership->feeders, config->members[i].node);
        if (!config->members[i].in_sync || config->members[i].node == membership->file.node)
            continue;
        if (!feeder || feeder->ack.synced < synced)
            synced = feeder ? feeder->ack.synced : 0;
    }
    return synced;
}

/* Is a member that is not in sync unable to become the primary without a loss? Sentinels see to that. Without them it
 * may not know that it has left the set (convene.h). */
static bool is_set_binding(const struct membership *membership)
{
    return member_is_watched(membership) || member_count_in_sync(&membership->shard) == membership->shard.config.count;
}

/* With fewer members in sync than min_in_sync, only minor records count as committed (store_minor_end). That begins
 * when changes are refused, so that a session which has waited to begin makes no change that would wait in turn. */
static void let_answers_go(struct membership *membership)
{
    uint64_t committed = membership->shard.committed, synced = synced_by_all(membership);
    if (!member_are_enough(membership)) {
        const struct store *store = &membership->engine->store;
        uint64_t minor_end = store_minor_end(store);
        committed = committed < minor_end ? committed : minor_end;
        if (!store->refusal || !is_set_binding(membership) || committed <= store->committed)
            return;
    }
    if (member_leads(membership) && committed)
        journal_committed(member_journal(membership), committed, synced < committed ? synced : committed);
}

void member_push(struct membership *membership, bool beats)
{
    const struct shard *shard = &membership->shard;
    struct fed head = {.epoch = shard->epoch,
                       .beat_ms = member_leads(membership) ? shard_beat_ms(shard, member_now_ms()) : member_now_ms(),
                       .time_ns = engine_time_ns(membership->engine),
                       .committed = shard->committed,
                       .end = shard->tail.index,
                       .to_sync = journal_sync_wanted(member_journal(membership))};
    if (!member_leads(membership)) { /* sub-replicas get only what is committed */
        uint64_t committed = membership->seen_committed;
        head.committed = head.end = committed < shard->tail.index ? committed : shard->tail.index;
        head.to_sync = 0;
    }
    membership->feeders.log_epoch = engine_log_end(membership->engine).epoch;
    feeders_push(&membership->feeders, &head, beats);
}

void member_act(struct membership *membership, const struct shard_todo *first)
{
    struct shard_todo todo = *first;
    bool was_told = false;
    while (todo.save || todo.sync || todo.step_down || todo.lead || todo.propose || todo.committed) {
        struct shard_todo next = {0};
        if (todo.save)
            (void)member_save(membership);
        if (todo.sync)
            engine_sync(membership->engine);
        if (todo.step_down)
            step_down(membership);
        if (todo.lead)
            lead(membership, &next);
        if (todo.propose)
            configure(membership, &next);
        was_told |= todo.propose;
        todo = next;
    }
    let_answers_go(membership);
    if (membership->shard.role == SHARD_LEADS)
        return;
    if (was_told)
        member_push(membership, true); /* the new primary learns by this that it is one */
    feeders_part(&membership->feeders, false);
    if (!membership->upstream)
        member_seek(membership);
}

void member_adopt(struct membership *membership, const struct roster *roster, bool lost)
{
    struct shard_todo todo = {0};
    if (roster->shard != membership->file.roster.shard ||
        !roster_is_later(&roster->config, &membership->file.roster.config))
        return;
    const struct roster before = membership->file.roster;
    const struct shard_member *self = shard_config_find(&before.config, membership->file.node);
    bool was_cut = self && self->incarnation != membership->file.incarnation; /* it is named only if all others were */
    if (roster->config.primary == membership->file.node && !roster->home.registers_id)
        membership->lost |= lost || was_cut;
    membership->leads_late &= roster->config.primary == membership->file.node;
    membership->file.roster = *roster;
    (void)member_save(membership);
    spread(membership, &before, &todo);
    member_act(membership, &todo);
}

/* While the store is loaded anew, the end of its log is not known. */
bool member_promise(struct membership *membership, uint64_t epoch)
{
    struct shard_todo todo = {0};
    bool granted =
        !engine_is_loading(membership->engine) && shard_promise(&membership->shard, epoch, member_now_ms(), &todo);
    member_act(membership, &todo);
    return granted && !membership->unsaved;
}

void member_confirm(struct membership *membership)
{
    const struct shard_config *config = &membership->file.roster.config;
    struct shard_todo todo = {0};
    if (engine_is_loading(membership->engine))
        return;
    membership->cleared = config->version + 1;
    shard_configured(&membership->shard, config, member_now_ms(), &todo);
    member_act(membership, &todo);
}

int member_found(struct membership *membership, const char *address)
{
    struct log_end end = engine_log_end(membership->engine);
    struct shard_file *file = &membership->file;
    struct shard_todo todo = {0};
    *file = (struct shard_file){.node = member_id(membership),
                                .incarnation = member_next_incarnation(membership->file.incarnation),
                                .promised = end.epoch};
    while (file->roster.shard == 0)
        if (getrandom(&file->roster.shard, sizeof file->roster.shard, 0) != sizeof file->roster.shard)
            return -EIO;
    struct shard_config *config = &file->roster.config;
    CHECK(roster_name(&file->roster, file->node, file->incarnation, address));
    config->members[0].in_sync = true;
    config->primary = file->node;
    config->epoch = end.epoch + 1;
    config->version = roster_version(config, config->epoch);
    int rc = member_save(membership);
    if (rc < 0)
        return rc;
    member_name_all(membership);
    member_begin(membership);
    shard_configured(&membership->shard, config, member_now_ms(), &todo);
    member_act(membership, &todo);
    return 0;
}

/* --- time --------------------------------------------------------------------------------------------------------- */

/* More of the log is written or synced. */
static void on_log(void *user)
{
    struct membership *membership = user;
    struct log_end end = engine_log_end(membership->engine);
    struct shard_todo todo = {0};
    if (membership->upstream)
        upstream_synced(membership->upstream, engine_log_synced(membership->engine));
    if (!member_leads(membership) || !membership->shard.begun)
        return;
    if (shard_commits_synced(&membership->shard))
        engine_sync(membership->engine);
    shard_written(&membership->shard, end.index, engine_log_synced(membership->engine), member_now_ms(), &todo);
    member_push(membership, false);
    member_act(membership, &todo);
}

static void keep_log(struct membership *membership)
{
    if (member_journal(membership))
        aof_keep_from(member_journal(membership)->aof, feeders_needed_from(&membership->feeders, member_now_ms()));
}

static void on_tick(uv_timer_t *timer)
{
    struct membership *membership = timer->data;
    struct shard_todo todo = {0};
    int64_t now_ms = member_now_ms();
    membership->ticks++;
    member_end_handed(membership);
    member_tell_joining(membership);
    if (!membership->is_member || engine_is_loading(membership->engine))
        return;
    member_consult(membership);
    if (membership->unsaved)
        (void)member_save(membership);
    todo.lead = membership->leads_late && member_leads(membership);
    shard_tick(&membership->shard, now_ms, &todo);
    member_act(membership, &todo);
    if ((member_leads(membership) || membership->feeders.first) && membership->ticks % TICKS_A_BEAT == 0)
        member_push(membership, true);
    if (membership->lease_lapsed && member_leads(membership) && member_may_read(membership)) {
        membership->lease_lapsed = false;
        membership->server.lease_back(membership->server.server);
    }
    if (membership->ticks % TICKS_A_SECOND == 0) {
        keep_log(membership);
        renew_roster(membership);
    }
    member_mind_log(membership);
    member_hand_on(membership);
    member_name_on(membership);
    if (membership->upstream)
        upstream_tick(membership->upstream);
    member_seek(membership);
    member_ask_if_due(membership);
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
    *membership = (struct membership){.service = {member_on_message, member_on_conn_closed},
                                      .loop = loop,
                                      .engine = engine,
                                      .server = *server,
                                      .options = *options};
    membership->standings = calloc(SHARD_MEMBERS_MAX, sizeof *membership->standings);
    membership->convened = calloc(1, sizeof *membership->convened);
    int rc = membership->standings && membership->convened
                 ? peers_open(&membership->peers, loop, "kvcored", &options->login)
                 : -ENOMEM;
    if (rc < 0) {
        free(membership->standings);
        free(membership->convened);
        return rc;
    }
    membership->info.add = member_add_info;
    store_add_info_source(&engine->store, &membership->info);
    feeders_open(&membership->feeders, loop, engine->disk, &membership->file.roster, on_want_snapshot, membership);
    uv_timer_init(loop, &membership->tick);
    uv_unref((uv_handle_t *)&membership->tick);
    membership->tick.data = membership;
    return 0;
}

/* No member: the node serves by itself. */
static int start_alone(struct membership *membership, char *why, size_t why_bytes)
{
    int rc = member_leave(membership);
    if (rc < 0)
        snprintf(why, why_bytes, "the node belongs to no shard, and cannot serve by itself: %s", error_text(rc));
    return rc;
}

int membership_start(struct membership *membership, char *why, size_t why_bytes)
{
    const char *replica_of = membership->options.replica_of;
    struct shard_file *file = &membership->file;
    int rc = membership->engine->disk ? shard_file_load(membership->engine->disk, file) : -ENOENT;
    if (rc < 0 && rc != -ENOENT) {
        snprintf(why, why_bytes, "%s cannot be read: %s", SHARD_FILE_NAME, error_text(rc));
        return rc;
    }
    membership->engine->store.node_id = member_id(membership);
    engine_watch_log(membership->engine, on_log, membership);
    uv_timer_start(&membership->tick, on_tick, SHARD_TICK_MS, SHARD_TICK_MS);
    if (rc == 0 && file->node != member_id(membership)) {
        log_warning("this data directory is a copy of a member's: it belongs to no shard, and serves by itself");
        return start_alone(membership, why, why_bytes);
    }
    if (rc == -ENOENT && membership->engine->store.follows && !(replica_of && replica_of[0]))
        return start_alone(membership, why, why_bytes); /* its first save was not finished, so no replica was let in */
    if (rc == 0) {
        if (replica_of && replica_of[0] && !member_is_at(membership, replica_of))
            log_warning("this node belongs to a shard without %s: replica-of does not count; `kv replicas` shows the "
                        "members, `kv replicaof none` leaves them",
                        replica_of);
        /* A run before may have found less than there was, and ended before that was noted here. */
        if (!engine_is_whole(membership->engine) || membership->engine->loading.conf.lacks)
            file->incarnation = member_next_incarnation(file->incarnation);
        name_self(membership, &file->roster);
        (void)member_save(membership);
        member_name_all(membership);
        member_begin(membership);
        return 0;
    }
    return replica_of && replica_of[0]
               ? member_join(membership, replica_of, false, membership->options.is_sub, why, why_bytes)
               : 0;
}

static void on_tick_closed(uv_handle_t *handle) { member_part_closed(handle->data); }

void membership_close(struct membership *membership, void (*on_closed)(void *user), void *user)
{
    membership->on_closed = on_closed;
    membership->user = user;
    membership->closing += 3;
    engine_watch_log(membership->engine, NULL, NULL);
    store_remove_info_source(&membership->engine->store, &membership->info);
    member_stop_following(membership);
    uv_close((uv_handle_t *)&membership->tick, on_tick_closed);
    feeders_close(&membership->feeders, member_part_closed);
    peers_close(&membership->peers, member_part_closed, membership);
}
