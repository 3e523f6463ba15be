#include "replica/member/member.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "replica/member/member_internal.h"

#include <stdarg.h>
#include <stdio.h>

enum {
    TICKS_PER_HEARTBEAT = SHARD_HEARTBEAT_MS / SHARD_TICK_MS,
    TICKS_PER_SECOND = 1000 / SHARD_TICK_MS,
    TICKS_PER_COMMIT_SAVE = 5,
    SHORTAGE_MS = 3000,
};

void member_init(struct member *member, struct member_host *host, const struct member_options *options, uint64_t seed,
                 int64_t wall_ms, int64_t now_ms)
{
    *member = (struct member){
        .host = host, .options = *options, .now_ms = now_ms, .wall_offset_ms = wall_ms - now_ms, .random = seed};
    member->process = member_random(member) | 1;
}

void member_log(struct member *member, enum log_level level, const char *format, ...)
{
    char text[2 * ERROR_TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    member->host->log(member->host, level, text);
}

/* SplitMix64 (Steele, Lea and Flood, 2014). */
uint64_t member_random(struct member *member)
{
    uint64_t x = member->random += 0x9E3779B97F4A7C15ull;
    x = (x ^ x >> 30) * 0xBF58476D1CE4E5B9ull;
    x = (x ^ x >> 27) * 0x94D049BB133111EBull;
    return x ^ x >> 31;
}

void member_set_blocked(struct member *member, const char *text)
{
    if (text[0] && strcmp(text, member->blocked) != 0)
        member_log(member, LOG_LEVEL_WARNING, "%s", text);
    snprintf(member->blocked, sizeof member->blocked, "%s", text);
}

int member_save(struct member *member)
{
    if (member->shard.promised > member->file.promised)
        member->file.promised = member->shard.promised;
    if (member->in_shard)
        member->file.promised_lease_ms = member->shard.promised_lease_ms;
    int rc = member->host->save(member->host);
    if (rc < 0 && !member->unsaved)
        member_log(member, LOG_LEVEL_ERROR, "%s cannot be written: %s; until it can, this node acknowledges nothing",
                   SHARD_FILE_NAME, error_text(rc));
    member->unsaved = rc < 0;
    return rc;
}

/* --- queries ------------------------------------------------------------------------------------------------------ */

static uint32_t count_in_sync(const struct shard_config *config)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < config->count; i++)
        count += config->members[i].in_sync;
    return count;
}

uint32_t member_count_in_sync(const struct member *member)
{
    const struct shard *shard = &member->shard;
    uint32_t count = 0;
    for (uint32_t i = 0; i < shard->config.count; i++) {
        const struct shard_member *now = &shard->config.members[i],
                                  *wanted = shard_config_find(&shard->wanted, now->node);
        count += now->in_sync && (!shard->wanted.version || (wanted && wanted->in_sync));
    }
    return count;
}

/* Without sentinels, a primary that hears fewer than min_in_sync members may have been replaced (convene.h). */
bool member_may_read(const struct member *member, int64_t now_ms)
{
    uint32_t least = member_is_watched(member) ? 0 : member->options.min_in_sync;
    uint32_t members = member->file.roster.config.count;
    return shard_may_read(&member->shard, now_ms) &&
           member_count_in_sync(member) >= (least < members ? least : members);
}

bool member_serves(const struct member *member, int64_t now_ms)
{
    return member_leads(member) && member->shard.begun && member_may_read(member, now_ms);
}

/* With fewer than min_in_sync members in sync, only minor records count as committed, and only once writes are
 * rejected: otherwise a session that had waited to begin would make a write that waits in turn. That also requires that
 * no member outside the set can be promoted without a loss. Sentinels ensure this; without them, such a member may not
 * know that it has been removed (convene.h). */
uint64_t member_releasable(const struct member *member, uint64_t minor_end)
{
    uint64_t committed = member_leads(member) ? member->shard.committed : 0;
    uint32_t in_sync = member_count_in_sync(member);
    if (in_sync >= member->options.min_in_sync)
        return committed;
    if (!member->rejects_writes || !(member_is_watched(member) || in_sync == member->shard.config.count))
        return 0;
    return committed < minor_end ? committed : minor_end;
}

uint64_t member_synced_by_all(const struct member *member, uint64_t synced)
{
    const struct shard_config *config = &member->shard.config;
    struct member_replica replica;
    for (uint32_t i = 0; i < config->count; i++) {
        if (!config->members[i].in_sync || config->members[i].node == member->file.node)
            continue;
        if (!member->host->find_replica(member->host, config->members[i].node, &replica))
            return 0;
        synced = replica.ack.synced < synced ? replica.ack.synced : synced;
    }
    return synced;
}

struct standing member_status(const struct member *member)
{
    const struct shard_member *listed = shard_config_find(&member->file.roster.config, member->file.node);
    bool has_unsaved_incarnation = member->unsaved && !(listed && listed->incarnation == member->file.incarnation);
    bool is_electable = member->file.state == DISK_CURRENT && !has_unsaved_incarnation;
    bool is_known_copy = member->file.state == DISK_SUPERSEDED || member->identity.is_file_copy;
    return (struct standing){.node = is_known_copy ? 0 : member->file.node,
                             .incarnation = member->file.incarnation,
                             .process = member->process,
                             .role = member->shard.role,
                             .serves = member_serves(member, member->now_ms),
                             .promised = member->shard.promised,
                             .tail = is_electable ? member->shard.tail : (struct shard_place){0},
                             .roster = member->file.roster,
                             .priority = member->options.priority,
                             .min_in_sync = member->options.min_in_sync,
                             .misses_register = member_misses_register(member)};
}

/* --- the register ------------------------------------------------------------------------------------------------- */

bool member_misses_register(const struct member *member)
{
    return member_is_watched(member) && register_client_is_unreachable(&member->register_client, member->now_ms);
}

void member_explain_register(const struct member *member, char ret_text[ERROR_TEXT_BYTES])
{
    register_client_explain(&member->register_client, &member->file.roster, member->now_ms, ret_text);
}

static void call_register(struct member *member, uint32_t sentinel, uint64_t expected, const struct roster *value)
{
    if (!member->host->call_register(member->host, sentinel, expected, value))
        (void)register_client_reply(&member->register_client, &member->file.roster,
                                    &(struct register_reply){.sentinel = sentinel, .is_swap = value}, member->now_ms);
}

static void call_sentinels(struct member *member, const struct register_actions *actions, uint64_t expected,
                           const struct roster *value)
{
    for (uint32_t i = 0; i < SENTINELS_MAX; i++) {
        if (actions->reads & 1u << i)
            call_register(member, i, 0, NULL);
        if (actions->swaps & 1u << i)
            call_register(member, i, expected, value);
    }
}

void member_read_register(struct member *member)
{
    struct register_actions actions = {0};
    register_client_read(&member->register_client, &member->file.roster, member->now_ms, &actions);
    call_sentinels(member, &actions, 0, NULL);
}

void member_swap_register(struct member *member, uint64_t expected, const struct roster *roster)
{
    struct register_actions actions = {0};
    bool leaves_alone =
        member_leads(member) && count_in_sync(&roster->config) == 1 && count_in_sync(&member->shard.config) > 1;
    register_client_swap(&member->register_client, &member->file.roster, roster->config.version, leaves_alone,
                         member->now_ms, &actions);
    call_sentinels(member, &actions, expected, roster);
}

void member_register_reply(struct member *member, const struct register_reply *reply, int64_t now_ms)
{
    struct register_client *client = &member->register_client;
    bool had_majority = register_client_has_majority(client, &member->file.roster);
    member->now_ms = now_ms;
    if (!register_client_reply(client, &member->file.roster, reply, now_ms) || !member->in_shard)
        return;
    member_take_roster(member, reply->roster, false);
    if (member->shard.role == SHARD_WAITS)
        member_confirm(member);
    switchover_advance(member);
    promotion_advance(member);
    if (!had_majority && register_client_has_majority(client, &member->file.roster) && member->shard.wanted.version &&
        member->shard.wanted.version == client->alone_version)
        member_act(member, &(struct shard_todo){.propose = true});
}

/* Reads the register when that is due, and reports if the shard is blocked because the register is unreachable. */
static void tick_register(struct member *member)
{
    struct register_actions actions = {0};
    char text[ERROR_TEXT_BYTES] = "";
    bool is_active =
        member_leads(member) ? member_serves(member, member->now_ms) : member->host->has_primary(member->host);
    if (member_misses_register(member) && !is_active)
        member_explain_register(member, text);
    else if (member->file.state == DISK_OUTDATED && !is_active)
        snprintf(text, sizeof text,
                 "this node's data directory is outdated, and it waits for a member with newer data. If there is none, "
                 "run `kv promote --force` here");
    member_set_blocked(member, text);
    if (member_is_watched(member) && !member->file.is_sub)
        register_client_tick(&member->register_client, &member->file.roster, is_active, member->now_ms, &actions);
    call_sentinels(member, &actions, 0, NULL);
}

/* --- the next roster ---------------------------------------------------------------------------------------------- */

/* The node may listen at another address than before its restart. The next roster tells the others. */
static void set_own_address(const struct member *member, struct roster *roster)
{
    const char *announce = member->options.announce;
    const struct shard_file *file = &member->file;
    char address[ROSTER_ADDRESS_BYTES], *port;
    snprintf(address, sizeof address, "%s", announce && announce[0] ? announce : roster_address(roster, file->node));
    if (!(announce && announce[0]) && (port = strrchr(address, ':')))
        snprintf(port, (size_t)(address + sizeof address - port), ":%d", member->options.port);
    if (shard_config_find(&roster->config, file->node))
        (void)roster_name(roster, file->node, file->incarnation, address);
}

/* Has this disconnected member left the shard, or is another member connected from its address? In the second case it
 * has lost its disk, and its id will not return. */
static bool is_gone(const struct member *member, const struct roster *roster, uint32_t at)
{
    const struct shard_config *config = &roster->config;
    struct member_replica replica;
    if (config->members[at].in_sync)
        return false;
    for (uint32_t i = 0; i < config->count; i++)
        if (member->host->find_replica(member->host, config->members[i].node, &replica) &&
            strcmp(replica.address, roster->addresses[at]) == 0)
            return true;
    return !roster->addresses[at][0];
}

/* The roster of the proposed configuration, with the members' current addresses, and without those that are gone. */
static void build_roster(const struct member *member, struct roster *ret_roster)
{
    struct member_replica replica;
    *ret_roster = member->file.roster;
    roster_configure(ret_roster, &member->shard.wanted);
    set_own_address(member, ret_roster);
    identity_propose(member, &ret_roster->config);
    for (uint32_t i = ret_roster->config.count; i-- > 0;) {
        const struct shard_member entry = ret_roster->config.members[i];
        if (member->host->find_replica(member->host, entry.node, &replica))
            (void)roster_name(ret_roster, entry.node, entry.incarnation, replica.address);
        else if (is_gone(member, ret_roster, i))
            roster_remove(ret_roster, entry.node);
    }
}

/* Has a replica's address changed, or is a member gone? */
static bool roster_is_stale(const struct member *member)
{
    const struct roster *roster = &member->file.roster;
    struct member_replica replica;
    for (uint32_t i = 0; i < roster->config.count; i++)
        if (member->host->find_replica(member->host, roster->config.members[i].node, &replica)
                ? strcmp(replica.address, roster->addresses[i]) != 0
                : is_gone(member, roster, i))
            return true;
    return member->corrected_in == roster->config.version;
}

static void log_home(struct member *member)
{
    const struct roster_home *home = &member->file.roster.home;
    char all[ERROR_TEXT_BYTES];
    sentinel_list_text(&home->sentinels, all, sizeof all);
    if (home->registers_id)
        member_log(member, LOG_LEVEL_INFO, "the sentinels %s watch this shard, under the name %s", all, home->name);
    else
        member_log(member, LOG_LEVEL_INFO, "no sentinels watch this shard any more");
}

/* Passes a new roster on to the host and the shard. */
static void publish(struct member *member, const struct roster *before, struct shard_todo *next)
{
    const struct roster *roster = &member->file.roster;
    member->shard.proposes_first = member->file.next_incarnation && roster->home.registers_id;
    member->host->roster_changed(member->host);
    if (roster->home.registers_id != before->home.registers_id || roster->home.since != before->home.since) {
        register_client_reset(&member->register_client);
        log_home(member);
    }
    for (uint32_t i = 0; member_leads(member) && i < roster->config.count; i++) {
        const struct shard_member *now = &roster->config.members[i],
                                  *then = shard_config_find(&before->config, now->node);
        if (now->in_sync != (then && then->in_sync))
            member_log(member, LOG_LEVEL_INFO, "%s is %s", roster->addresses[i],
                       now->in_sync ? "in sync" : "not in sync any more");
    }
    if (!member->host->is_loading(member->host) && !member->identity.is_unverified) /* otherwise member_resume does */
        shard_configured(&member->shard, &roster->config, member->now_ms, next);
}

/* Without a register, the configuration has changed once the primary has saved it. The caller retries an error. */
static void establish(struct member *member, const struct roster *roster, struct shard_todo *next)
{
    const struct roster before = member->file.roster;
    member->file.roster = *roster;
    if (member_save(member) < 0) {
        member->file.roster = before;
        return;
    }
    identity_take_roster(member, roster);
    publish(member, &before, next);
}

void member_take_roster(struct member *member, const struct roster *roster, bool lost)
{
    struct shard_todo todo = {0};
    if (roster->shard != member->file.roster.shard || !roster_is_later(&roster->config, &member->file.roster.config))
        return;
    const struct roster before = member->file.roster;
    const struct shard_member *self = shard_config_find(&before.config, member->file.node);
    bool was_cut = self && self->incarnation != member->file.incarnation; /* it is elected only if all logs were cut */
    if (roster->config.primary == member->file.node && !roster->home.registers_id)
        member->lost |= lost || was_cut;
    member->lead_failed &= roster->config.primary == member->file.node;
    if (roster->config.version <= member->shard.config.version)
        member_reset_shard(member); /* an old disk has forked the configuration, and its versions do not compare */
    identity_take_roster(member, roster);
    member->file.roster = *roster;
    (void)member_save(member);
    publish(member, &before, &todo);
    member_act(member, &todo);
}

void member_adopt(struct member *member, const struct roster *roster, int64_t now_ms)
{
    member->now_ms = now_ms;
    member_take_roster(member, roster, false);
}

void member_confirm(struct member *member)
{
    const struct shard_config *config = &member->file.roster.config;
    struct shard_todo todo = {0};
    if (member->host->is_loading(member->host) || member->identity.is_unverified)
        return;
    member->poll.cleared = config->version + 1;
    shard_configured(&member->shard, config, member->now_ms, &todo);
    member_act(member, &todo);
}

/* --- the shard's actions ------------------------------------------------------------------------------------------ */

static const char *cause_of(const struct shard_config *config)
{
    if (config->cause == SHARD_RENEWED)
        return "";
    return config->cause == SHARD_HANDED ? ": the former one has handed over" : ": the former one has failed";
}

static void step_down(struct member *member)
{
    member->identity.has_taken_over = false;
    member->host->step_down(member->host);
}

/* After a failure the next tick retries. */
static void lead(struct member *member, struct shard_todo *next)
{
    struct shard *shard = &member->shard;
    uint64_t index = 0;
    member->lost |= shard->config.cause == SHARD_SALVAGED;
    int rc = member->unsaved ? member_save(member) : 0; /* a restart must not forget this epoch */
    if (rc == 0)
        rc = identity_lead(member);
    if (rc == 0)
        rc = member->host->lead(member->host, member->lost, &index);
    if (rc < 0 && !member->lead_failed)
        member_log(member, LOG_LEVEL_ERROR, "this node is to be the primary, and cannot write to its log: %s",
                   error_text(rc));
    member->lead_failed = rc < 0;
    if (rc < 0)
        return;
    if (member->lost)
        member_log(member, LOG_LEVEL_WARNING, "acknowledged changes may be missing behind index %llu",
                   (unsigned long long)shard->tail.index);
    member->lost = false;
    member_log(member, LOG_LEVEL_INFO, "this node is the primary of epoch %llu, from index %llu on%s",
               (unsigned long long)shard->epoch, (unsigned long long)index, cause_of(&shard->config));
    member->identity.has_taken_over = true;
    shard_begun(shard, index, member->now_ms, next);
    member->poll.due_ms = 0;
    if (member_is_watched(member))
        member_read_register(member); /* finds a responsive sentinel before the first compare-and-swap */
}

/* Does the proposal remove a member from the in-sync set, or change the epoch without a switchover? */
static bool needs_poll(const struct shard *shard)
{
    const struct shard_config *now = &shard->config, *wanted = &shard->wanted;
    for (uint32_t i = 0; i < now->count; i++) {
        const struct shard_member *entry = shard_config_find(wanted, now->members[i].node);
        if (now->members[i].in_sync && !(entry && entry->in_sync))
            return true;
    }
    return wanted->primary == now->primary && wanted->epoch != now->epoch;
}

/* If the configuration does not change, shard_tick proposes it again. */
static void propose(struct member *member, struct shard_todo *next)
{
    struct roster roster;
    build_roster(member, &roster);
    bool renews = roster.config.primary == member->file.node && roster.config.epoch != member->shard.config.epoch;
    if (member_is_watched(member) && (renews || (member->shard.proposes_first && !member_leads(member))) &&
        (member->unsaved || member->lead_failed))
        return; /* it could not lead that epoch, and would obstruct the sentinels */
    if (member_is_watched(member))
        member_swap_register(member, member->shard.config.version, &roster);
    else if (!needs_poll(&member->shard) || member->poll.cleared == roster.config.version)
        establish(member, &roster, next);
    else if (member_leads(member)) /* otherwise POLL_START is due */
        poll_start(member, POLL_REMOVAL, 0);
}

/* While fewer than min_in_sync members are in sync, writes wait. New ones are rejected only after SHORTAGE_MS, so that
 * clients do not notice a switchover. */
static void check_shortage(struct member *member)
{
    if (!member_leads(member) || member_count_in_sync(member) >= member->options.min_in_sync)
        member->short_ms = 0;
    else if (!member->short_ms)
        member->short_ms = member->now_ms;
    member->rejects_writes =
        member->short_ms && member->now_ms - member->short_ms >= shard_scale_ms(&member->options.times, SHORTAGE_MS);
}

void member_act(struct member *member, const struct shard_todo *first)
{
    struct shard_todo todo = *first;
    bool has_proposed = false;
    while (todo.save || todo.sync || todo.step_down || todo.lead || todo.propose) {
        struct shard_todo next = {0};
        if (todo.save)
            (void)member_save(member);
        if (todo.sync)
            member->host->sync(member->host);
        if (todo.step_down)
            step_down(member);
        if (todo.lead)
            lead(member, &next);
        if (todo.propose)
            propose(member, &next);
        has_proposed |= todo.propose;
        todo = next;
    }
    check_shortage(member);
    identity_note_commit(member);
    if (has_proposed && !member_leads(member))
        member->host->heartbeat(member->host); /* carries the roster to the new primary */
}

bool member_promise(struct member *member, uint64_t epoch)
{
    struct shard_todo todo = {0};
    bool granted =
        !member->host->is_loading(member->host) && shard_promise(&member->shard, epoch, member->now_ms, &todo);
    member_act(member, &todo);
    return granted && !member->unsaved;
}

/* --- entering and leaving a shard --------------------------------------------------------------------------------- */

static void init_shard(struct member *member, struct shard_place tail, uint64_t synced)
{
    const struct shard_file *file = &member->file;
    shard_init(&member->shard, &member->options.times, file->node, file->incarnation, file->promised, tail, synced,
               member->now_ms);
    member->shard.min_in_sync = member->options.min_in_sync;
    shard_restore_promise(&member->shard, file->promised_lease_ms, member->now_ms);
    member->shard.proposes_first = file->next_incarnation && file->roster.home.registers_id;
}

void member_reset_shard(struct member *member)
{
    if (member_leads(member))
        step_down(member);
    member->lead_failed = false;
    member->poll.due_ms = 0;
    init_shard(member, member->shard.tail, member->shard.synced);
}

void member_resume(struct member *member)
{
    struct shard_file *file = &member->file;
    struct shard_todo todo = {0};
    if (member->identity.is_unverified)
        return;
    set_own_address(member, &file->roster);
    member->host->roster_changed(member->host);
    if (file->roster.config.primary == file->node || member->host->is_loading(member->host))
        return; /* the register or a poll must first confirm that it is still the primary */
    shard_configured(&member->shard, &file->roster.config, member->now_ms, &todo);
    member_act(member, &todo);
}

/* At a start, and when the end of the log has moved. */
static void restart_shard(struct member *member, const struct member_log *log)
{
    init_shard(member, member->file.is_foreign ? (struct shard_place){0} : log->tail, log->synced);
    member->in_shard = true;
    member->host->roster_changed(member->host);
    member_resume(member);
}

void member_log_reloaded(struct member *member, const struct member_log *log, int64_t now_ms)
{
    member->now_ms = now_ms;
    if (!log->is_whole)
        identity_lose_log(member);
    if (shard_is_ahead(member->file.committed, log->tail))
        member->file.committed = log->tail;
    (void)member_save(member);
    restart_shard(member, log);
}

void member_log_replaced(struct member *member, int64_t now_ms)
{
    member->now_ms = now_ms;
    identity_lose_log(member);
    (void)member_save(member);
}

void member_start(struct member *member, const struct member_log *log, bool is_file_copy, int64_t now_ms)
{
    member->now_ms = now_ms;
    identity_start(member, is_file_copy);
    member_log_reloaded(member, log, now_ms);
    identity_tick(member);
}

int member_bootstrap(struct member *member, uint64_t node, const char *address, const struct member_log *log,
                     int64_t now_ms)
{
    struct shard_file *file = &member->file;
    struct shard_config *config = &file->roster.config;
    struct shard_todo todo = {0};
    member->now_ms = now_ms;
    *file = (struct shard_file){.node = node,
                                .incarnation = member_next_incarnation(member, file->incarnation, now_ms),
                                .promised = log->tail.epoch};
    while (file->roster.shard == 0)
        file->roster.shard = member_random(member);
    CHECK(roster_name(&file->roster, node, file->incarnation, address));
    config->members[0].in_sync = true;
    config->primary = node;
    config->epoch = log->tail.epoch + 1;
    config->version = roster_version(config, config->epoch);
    int rc = member_save(member);
    if (rc < 0)
        return rc;
    restart_shard(member, log);
    shard_configured(&member->shard, config, now_ms, &todo);
    member_act(member, &todo);
    return 0;
}

int member_join(struct member *member, const struct roster *roster, const struct member_log *log, int64_t now_ms)
{
    member->now_ms = now_ms;
    member->file.roster = *roster;
    int rc = member_save(member);
    if (rc == 0)
        restart_shard(member, log);
    return rc;
}

void member_leave(struct member *member)
{
    member->in_shard = member->unsaved = member->lead_failed = member->rejects_writes = false;
    member->file = (struct shard_file){.incarnation = member->file.incarnation};
    member->shard = (struct shard){0};
    member->blocked[0] = '\0';
    member->identity = (struct member_identity){0};
    register_client_reset(&member->register_client);
}

/* --- steps -------------------------------------------------------------------------------------------------------- */

void member_log_grew(struct member *member, uint64_t index, uint64_t synced, int64_t now_ms)
{
    struct shard_todo todo = {0};
    member->now_ms = now_ms;
    if (!member_leads(member) || !member->shard.begun)
        return;
    todo.sync = shard_commits_synced(&member->shard) && synced < index;
    shard_written(&member->shard, index, synced, now_ms, &todo);
    member_act(member, &todo);
}

bool member_accept_feed(struct member *member, const struct fed *fed, int64_t now_ms, struct ack *ret_ack)
{
    struct shard_todo todo = {0};
    member->now_ms = now_ms;
    bool accepts = shard_heeds(&member->shard, fed->epoch, fed->beat_ms, now_ms, &todo);
    ret_ack->epoch = fed->epoch;
    ret_ack->promised = member->shard.promised;
    ret_ack->lease_ms = member->shard.times.lease_ms;
    if (!accepts)
        return false;
    member_act(member, &todo);
    return !member->unsaved || member_save(member) == 0;
}

void member_acknowledged(struct member *member, const struct joining *who, const struct ack *ack, int64_t now_ms)
{
    const struct shard_peer peer = {.node = who->node,
                                    .incarnation = who->incarnation,
                                    .matched = ack->matched,
                                    .beat_ms = ack->beat_ms,
                                    .lease_ms = ack->lease_ms,
                                    .partial_bytes = ack->partial_bytes};
    struct shard_todo todo = {0};
    member->now_ms = now_ms;
    if (ack->promised > ack->epoch && member_is_watched(member)) {
        shard_refused(&member->shard, ack->epoch, ack->promised, now_ms, &todo);
    } else if (ack->promised > ack->epoch && ack->epoch == member->shard.epoch) {
        member->poll.refused = ack->promised;
        poll_start(member, POLL_REMOVAL, 0);
    } else {
        shard_acknowledged(&member->shard, ack->epoch, &peer, now_ms, &todo);
    }
    member_act(member, &todo);
    switchover_advance(member);
}

/* A sentinel has sent a status request. With offer->since it invites a primary without sentinels to enroll. */
static void consider_offer(struct member *member, const struct roster_home *offer)
{
    struct shard_todo todo = {0};
    if (offer->registers_id && offer->registers_id == member->file.roster.home.registers_id)
        member->register_client.probed_ms = member->now_ms;
    if (!offer->since || !offer->registers_id || member_is_watched(member) || !member_serves(member, member->now_ms) ||
        member->shard.wanted.version || member->switchover.target || member->unsaved)
        return;
    struct roster roster = member->file.roster;
    roster.config.version = offer->since > roster.config.version ? offer->since : roster.config.version + 1;
    roster.home = *offer;
    roster.home.since = roster.config.version;
    establish(member, &roster, &todo);
    member_act(member, &todo);
}

void member_status_request(struct member *member, const struct question *question, int64_t now_ms,
                           struct standing *ret_status)
{
    bool granted = false, is_ours = member->in_shard && question->roster.shard == member->file.roster.shard;
    member->now_ms = now_ms;
    if (is_ours)
        member_take_roster(member, &question->roster, false);
    if (is_ours && question->leaves && question->leaves != member->file.node && member_leads(member))
        roster_name_nowhere(&member->file.roster, question->leaves);
    if (member->in_shard)
        consider_offer(member, &question->offer);
    if (is_ours && question->epoch && question->roster.home.registers_id == member->file.roster.home.registers_id)
        granted = member_promise(member, question->epoch);
    *ret_status = member_status(member);
    ret_status->granted = granted;
}

void member_tick(struct member *member, bool log_fails, int64_t now_ms)
{
    struct shard_todo todo = {0};
    member->now_ms = now_ms;
    member->ticks++;
    if (!member->in_shard || member->host->is_loading(member->host))
        return;
    if (member->identity.is_unverified) {
        identity_tick(member);
        return;
    }
    tick_register(member);
    if (member->identity.committed_is_unsaved && member->ticks % TICKS_PER_COMMIT_SAVE == 0) {
        member->identity.committed_is_unsaved = false;
        member->host->save_committed(member->host);
    }
    if (member->unsaved)
        (void)member_save(member);
    todo.lead = member->lead_failed && member_leads(member);
    shard_tick(&member->shard, now_ms, &todo);
    if ((member->file.next_incarnation && !member->unsaved) ||
        (member->ticks % TICKS_PER_SECOND == 0 && roster_is_stale(member)))
        shard_renew(&member->shard, now_ms, &todo);
    member_act(member, &todo);
    if (member->ticks % TICKS_PER_HEARTBEAT == 0)
        member->host->heartbeat(member->host);
    switchover_check_log(member, log_fails);
    switchover_advance(member);
    promotion_advance(member);
    poll_start_if_due(member);
}
