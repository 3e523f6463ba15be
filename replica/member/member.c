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
    BELOW_MIN_GRACE_MS = 3000,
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
    if (text[0] && strcmp(text, member->blocked_reason) != 0)
        member_log(member, LOG_LEVEL_WARNING, "%s", text);
    snprintf(member->blocked_reason, sizeof member->blocked_reason, "%s", text);
}

/* --- queries --- */

uint32_t member_count_in_sync(const struct member *member)
{
    const struct shard *shard = &member->shard;
    uint32_t count = 0;
    for (uint32_t i = 0; i < shard->config.count; i++) {
        const struct shard_member *now = &shard->config.members[i],
                                  *proposed = shard_config_find(&shard->proposed, now->node);
        count += now->in_sync && (!shard->proposed.version || (proposed && proposed->in_sync));
    }
    return count;
}

/* Without sentinels, a primary that reaches fewer than min_in_sync members may have been replaced (election.h). */
bool member_can_read(const struct member *member, int64_t now_ms)
{
    uint32_t least = member_is_monitored(member) ? 0 : member->options.min_in_sync;
    uint32_t members = member->file.membership.config.count;
    return shard_can_read(&member->shard, now_ms) &&
           member_count_in_sync(member) >= (least < members ? least : members);
}

bool member_is_serving(const struct member *member, int64_t now_ms)
{
    return member_is_primary(member) && member->shard.first_index && member_can_read(member, now_ms);
}

/* With fewer than min_in_sync members in sync, only session-only records count as committed, and only once writes are
 * being rejected: otherwise a session that had waited to begin would send a write that waits in turn. This also
 * requires that no member outside the set can be promoted without a loss. Sentinels ensure that; without them, such a
 * member may not know that it has been removed (election.h). */
uint64_t member_releasable_index(const struct member *member, uint64_t session_only_end)
{
    uint64_t committed = member_is_primary(member) ? member->shard.committed : 0;
    uint32_t in_sync = member_count_in_sync(member);
    if (in_sync >= member->options.min_in_sync)
        return committed;
    if (!member->rejects_writes || !(member_is_monitored(member) || in_sync == member->shard.config.count))
        return 0;
    return committed < session_only_end ? committed : session_only_end;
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

struct member_status member_get_status(const struct member *member)
{
    const struct shard_member *listed = shard_config_find(&member->file.membership.config, member->file.node);
    bool has_unsaved_incarnation = member->unsaved && !(listed && listed->incarnation == member->file.incarnation);
    bool is_electable = member->file.state == DISK_CURRENT && !has_unsaved_incarnation;
    bool is_known_copy = member->file.state == DISK_SUPERSEDED || member->identity.is_file_copy;
    return (struct member_status){.node = is_known_copy ? 0 : member->file.node,
                                  .incarnation = member->file.incarnation,
                                  .process = member->process,
                                  .role = member->shard.role,
                                  .is_serving = member_is_serving(member, member->now_ms),
                                  .promised = member->shard.promised,
                                  .tail = is_electable ? member->shard.tail : (struct log_position){0},
                                  .membership = member->file.membership,
                                  .priority = member->options.priority,
                                  .min_in_sync = member->options.min_in_sync,
                                  .register_unreachable = member_is_register_unreachable(member),
                                  .disk_health = member_disk_health(member),
                                  .is_busy = member_is_busy(member),
                                  .is_synced = member->shard.synced >= member->shard.tail.index};
}

/* --- the register --- */

bool member_is_register_unreachable(const struct member *member)
{
    return member_is_monitored(member) && register_client_is_unreachable(&member->register_client, member->now_ms);
}

void member_explain_register(const struct member *member, char ret_text[ERROR_TEXT_BYTES])
{
    register_client_explain(&member->register_client, &member->file.membership, member->now_ms, ret_text);
}

static void call_register(struct member *member, uint32_t sentinel, uint64_t expected, const struct membership *value)
{
    if (!member->host->call_register(member->host, sentinel, expected, value))
        (void)register_client_reply(&member->register_client, &member->file.membership,
                                    &(struct register_reply){.sentinel = sentinel, .is_swap = value}, member->now_ms);
}

static void call_sentinels(struct member *member, const struct register_actions *actions, uint64_t expected,
                           const struct membership *value)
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
    register_client_read(&member->register_client, &member->file.membership, member->now_ms, &actions);
    call_sentinels(member, &actions, 0, NULL);
}

void member_swap_register(struct member *member, uint64_t expected, const struct membership *membership)
{
    struct register_actions actions = {0};
    bool shrinks_to_one = member_is_primary(member) && shard_config_count_in_sync(&membership->config) == 1 &&
                          shard_config_count_in_sync(&member->shard.config) > 1;
    register_client_swap(&member->register_client, &member->file.membership, membership->config.version, shrinks_to_one,
                         member->now_ms, &actions);
    call_sentinels(member, &actions, expected, membership);
}

void member_handle_register_reply(struct member *member, const struct register_reply *reply, int64_t now_ms)
{
    struct register_client *client = &member->register_client;
    bool had_majority = register_client_has_majority(client, &member->file.membership);
    member->now_ms = now_ms;
    if (!register_client_reply(client, &member->file.membership, reply, now_ms) || !member->in_shard)
        return;
    member_install_membership(member, reply->membership, false);
    if (member->shard.role == ROLE_NONE)
        member_confirm(member);
    switchover_advance(member);
    promotion_advance(member);
    if (!had_majority && register_client_has_majority(client, &member->file.membership) &&
        member->shard.proposed.version && member->shard.proposed.version == client->shrink_version)
        member_run_actions(member, &(struct shard_actions){.propose = true});
}

/* Reads the register when that is due, and reports if the shard is blocked because the register is unreachable. */
static void tick_register(struct member *member)
{
    struct register_actions actions = {0};
    char text[ERROR_TEXT_BYTES] = "";
    bool is_active =
        member_is_primary(member) ? member_is_serving(member, member->now_ms) : member->host->has_primary(member->host);
    if (member_is_register_unreachable(member) && !is_active)
        member_explain_register(member, text);
    else if (member->file.state == DISK_OUTDATED && !is_active)
        snprintf(text, sizeof text,
                 "this node's data directory is outdated, and it waits for a member with newer data. If there is none, "
                 "run `kv promote --force` here");
    member_set_blocked(member, text);
    if (member_is_monitored(member) && !member->file.is_sub)
        register_client_tick(&member->register_client, &member->file.membership, is_active, member->now_ms, &actions);
    call_sentinels(member, &actions, 0, NULL);
}

/* --- the next membership --- */

/* The node may listen at another address than before its restart. The next membership publishes the new address. */
static void set_own_address(const struct member *member, struct membership *membership)
{
    const char *announce = member->options.announce;
    const struct shard_file *file = &member->file;
    char address[MEMBER_ADDRESS_BYTES], *port;
    snprintf(address, sizeof address, "%s",
             announce && announce[0] ? announce : membership_address(membership, file->node));
    if (!(announce && announce[0]) && (port = strrchr(address, ':')))
        snprintf(port, (size_t)(address + sizeof address - port), ":%d", member->options.port);
    if (shard_config_find(&membership->config, file->node))
        (void)membership_set_address(membership, file->node, file->incarnation, address);
}

/* Returns whether this disconnected member has left the shard, or another member is connected from its address. In the
 * second case the member has lost its disk, and its id will not return. A node that disconnects just before its first
 * admission is gone too: its address is unknown, so a restarted primary would wait for it and could never poll it. */
static bool is_gone(const struct member *member, const struct membership *membership, uint32_t at)
{
    const struct shard_config *config = &membership->config;
    const struct shard_member *before = shard_config_find(&member->shard.config, config->members[at].node);
    struct member_replica replica;
    if (config->members[at].in_sync)
        return !membership->addresses[at][0] && !(before && before->in_sync);
    for (uint32_t i = 0; i < config->count; i++)
        if (member->host->find_replica(member->host, config->members[i].node, &replica) &&
            strcmp(replica.address, membership->addresses[at]) == 0)
            return true;
    return !membership->addresses[at][0];
}

/* Builds the membership for the proposed configuration, with the members' current addresses and without members that
 * are gone. */
static void build_membership(const struct member *member, struct membership *ret_membership)
{
    struct member_replica replica;
    *ret_membership = member->file.membership;
    membership_set_config(ret_membership, &member->shard.proposed);
    set_own_address(member, ret_membership);
    identity_propose(member, &ret_membership->config);
    for (uint32_t i = ret_membership->config.count; i-- > 0;) {
        const struct shard_member entry = ret_membership->config.members[i];
        if (member->host->find_replica(member->host, entry.node, &replica))
            (void)membership_set_address(ret_membership, entry.node, entry.incarnation, replica.address);
        else if (is_gone(member, ret_membership, i))
            membership_remove(ret_membership, entry.node);
    }
}

/* Returns whether a replica's address has changed or a member is gone. */
static bool is_membership_stale(const struct member *member)
{
    const struct membership *membership = &member->file.membership;
    struct member_replica replica;
    for (uint32_t i = 0; i < membership->config.count; i++)
        if (member->host->find_replica(member->host, membership->config.members[i].node, &replica)
                ? strcmp(replica.address, membership->addresses[i]) != 0
                : is_gone(member, membership, i))
            return true;
    return member->corrected_in == membership->config.version;
}

static void log_sentinel_group(struct member *member)
{
    const struct sentinel_group *group = &member->file.membership.group;
    char all[ERROR_TEXT_BYTES];
    sentinel_list_format(&group->sentinels, all, sizeof all);
    if (group->registers_id)
        member_log(member, LOG_LEVEL_INFO, "the sentinels %s watch this shard, under the name %s", all, group->name);
    else
        member_log(member, LOG_LEVEL_INFO, "no sentinels monitor this shard any more");
}

/* Passes a new membership on to the host and the shard. */
static void publish(struct member *member, const struct membership *before, struct shard_actions *next)
{
    const struct membership *membership = &member->file.membership;
    member->shard.proposes_first = member->file.next_incarnation && membership->group.registers_id;
    member->host->membership_changed(member->host);
    if (membership->group.registers_id != before->group.registers_id ||
        membership->group.since != before->group.since) {
        register_client_reset(&member->register_client);
        log_sentinel_group(member);
    }
    for (uint32_t i = 0; member_is_primary(member) && i < membership->config.count; i++) {
        const struct shard_member *now = &membership->config.members[i],
                                  *then = shard_config_find(&before->config, now->node);
        struct member_replica replica;
        if (now->in_sync == (then && then->in_sync))
            continue;
        if (!now->in_sync && member->host->find_replica(member->host, now->node, &replica) &&
            replica.ack.disk_health != DISK_HEALTHY)
            member_log(member, LOG_LEVEL_WARNING, "%s is no longer in sync, because its disk is %s",
                       membership->addresses[i], disk_health_name(replica.ack.disk_health));
        else
            member_log(member, LOG_LEVEL_INFO, "%s is %s", membership->addresses[i],
                       now->in_sync ? "in sync" : "no longer in sync");
    }
    if (!member->host->is_loading(member->host) && !member->identity.is_unverified) /* otherwise member_resume does */
        shard_set_config(&member->shard, &membership->config, member->now_ms, next);
}

/* Without a register, the configuration has changed once the primary has saved it. */
static void apply_staged(struct member *member)
{
    const struct membership before = member->file.membership;
    struct shard_actions actions = {0};
    member->save.stage = STAGED_NONE;
    member->file.membership = member->save.staged;
    identity_check_membership(member, &member->file.membership);
    publish(member, &before, &actions);
    member_run_actions(member, &actions);
    if (member_is_primary(member))
        member->host->heartbeat(member->host); /* carries the membership */
    switchover_advance(member);
}

void member_install_membership(struct member *member, const struct membership *membership, bool may_lose_writes)
{
    struct shard_actions actions = {0};
    if (membership->shard != member->file.membership.shard ||
        !shard_config_is_newer(&membership->config, &member->file.membership.config))
        return;
    const struct membership before = member->file.membership;
    const struct shard_member *self = shard_config_find(&before.config, member->file.node);
    /* if so, it is elected only if all logs were truncated */
    bool was_truncated = self && self->incarnation != member->file.incarnation;
    if (membership->config.primary == member->file.node && !membership->group.registers_id)
        member->may_lose_writes |= may_lose_writes || was_truncated;
    member->first_record_failed &= membership->config.primary == member->file.node;
    if (membership->config.version <= member->shard.config.version)
        member_reset_shard(member); /* an old disk has forked the configuration, and its versions do not compare */
    member_unstage(member);
    identity_check_membership(member, membership);
    member->file.membership = *membership;
    if (member_is_monitored(member) && membership->group.registers_id == before.group.registers_id &&
        membership->group.since == before.group.since)
        member_save_soon(member);
    else
        member_save(member);
    publish(member, &before, &actions);
    member_run_actions(member, &actions);
}

void member_adopt(struct member *member, const struct membership *membership, int64_t now_ms)
{
    member->now_ms = now_ms;
    member_install_membership(member, membership, false);
}

void member_confirm(struct member *member)
{
    const struct shard_config *config = &member->file.membership.config;
    struct shard_actions actions = {0};
    if (member->host->is_loading(member->host) || member->identity.is_unverified)
        return;
    member->poll.cleared = config->version + 1;
    shard_set_config(&member->shard, config, member->now_ms, &actions);
    member_run_actions(member, &actions);
}

/* --- the shard's actions --- */

static const char *cause_of(const struct shard_config *config)
{
    if (config->cause == CAUSE_RESTART)
        return "";
    return config->cause == CAUSE_SWITCHOVER ? ", after a switchover" : ", after a failover";
}

static void step_down(struct member *member)
{
    member->identity.has_taken_over = false;
    member->host->step_down(member->host);
}

/* Writes the epoch's first record. If that fails or has to wait, the next save or tick retries. */
static void become_primary(struct member *member, struct shard_actions *next)
{
    struct shard *shard = &member->shard;
    uint64_t index = 0;
    member->may_lose_writes |= shard->config.cause == CAUSE_UNCLEAN_FAILOVER;
    identity_record_takeover(member);
    if (member->unsaved) /* a restart must not forget this epoch */
        return;
    int rc = member->host->become_primary(member->host, member->may_lose_writes, &index);
    if (rc == -EINPROGRESS)
        return;
    if (rc < 0 && !member->first_record_failed)
        member_log(member, LOG_LEVEL_ERROR, "this node was elected primary, but cannot write to its log: %s",
                   error_text(rc));
    member->first_record_failed = rc < 0;
    if (rc < 0)
        return;
    if (member->may_lose_writes)
        member_log(member, LOG_LEVEL_WARNING, "acknowledged writes may be missing after index %llu",
                   (unsigned long long)shard->tail.index);
    member->promotions[member->may_lose_writes ? CAUSE_UNCLEAN_FAILOVER : shard->config.cause]++;
    member->may_lose_writes = false;
    member_log(member, LOG_LEVEL_INFO, "this node is the primary of epoch %llu, from index %llu on%s",
               (unsigned long long)shard->epoch, (unsigned long long)index, cause_of(&shard->config));
    member->identity.has_taken_over = true;
    shard_set_first_index(shard, index, member->now_ms, next);
    member->poll.due_ms = 0;
    if (member_is_monitored(member))
        member_read_register(member); /* finds a responsive sentinel before the first compare-and-swap */
}

/* Returns whether the proposal removes a member from the in-sync set, or changes the epoch without a switchover. */
static bool needs_poll(const struct shard *shard)
{
    const struct shard_config *now = &shard->config, *proposed = &shard->proposed;
    for (uint32_t i = 0; i < now->count; i++) {
        const struct shard_member *entry = shard_config_find(proposed, now->members[i].node);
        if (now->members[i].in_sync && !(entry && entry->in_sync))
            return true;
    }
    return proposed->primary == now->primary && proposed->epoch != now->epoch;
}

/* If the configuration does not change, shard_tick proposes it again. */
static void propose(struct member *member)
{
    struct membership membership;
    build_membership(member, &membership);
    bool renews =
        membership.config.primary == member->file.node && membership.config.epoch != member->shard.config.epoch;
    if (member_is_monitored(member) && (renews || (member->shard.proposes_first && !member_is_primary(member))) &&
        (member->unsaved || member->first_record_failed))
        return; /* this node could not begin that epoch, and would obstruct the sentinels */
    if (member_is_monitored(member))
        member_swap_register(member, member->shard.config.version, &membership);
    else if (!needs_poll(&member->shard) || member->poll.cleared == membership.config.version)
        member_stage(member, &membership);
    else if (member_is_primary(member)) /* otherwise POLL_START is due */
        poll_start(member, POLL_REMOVAL, 0);
}

/* While fewer than min_in_sync members are in sync, writes wait. New writes are rejected only after BELOW_MIN_GRACE_MS,
 * so that clients do not notice a switchover. */
static void check_min_in_sync(struct member *member)
{
    if (!member_is_primary(member) || member_count_in_sync(member) >= member->options.min_in_sync)
        member->below_min_ms = 0;
    else if (!member->below_min_ms)
        member->below_min_ms = member->now_ms;
    member->rejects_writes = member->below_min_ms && member->now_ms - member->below_min_ms >=
                                                         shard_scale_ms(&member->options.times, BELOW_MIN_GRACE_MS);
}

void member_set_min_in_sync(struct member *member, uint32_t count)
{
    member->options.min_in_sync = member->shard.min_in_sync = count;
}

void member_run_actions(struct member *member, const struct shard_actions *first)
{
    struct shard_actions actions = *first;
    while (actions.save || actions.sync || actions.step_down || actions.become_primary || actions.propose) {
        struct shard_actions next = {0};
        if (actions.save)
            member_save(member);
        if (actions.sync)
            member->host->sync(member->host);
        if (actions.step_down)
            step_down(member);
        if (actions.become_primary)
            become_primary(member, &next);
        if (actions.propose)
            propose(member);
        actions = next;
    }
    check_min_in_sync(member);
    identity_record_commit(member);
}

void member_continue_after_save(struct member *member)
{
    if (member->save.stage == STAGED_SAVED)
        apply_staged(member);
    if (member_is_primary(member) && !member->shard.first_index)
        member_run_actions(member, &(struct shard_actions){.become_primary = true});
    promotion_advance(member);
}

bool member_promise(struct member *member, uint64_t epoch)
{
    struct shard_actions actions = {0};
    bool granted =
        !member->host->is_loading(member->host) && shard_promise(&member->shard, epoch, member->now_ms, &actions);
    member_run_actions(member, &actions);
    return granted && !member->unsaved;
}

/* --- entering and leaving a shard --- */

static void init_shard(struct member *member, struct log_position tail, uint64_t synced)
{
    const struct shard_file *file = &member->file;
    shard_init(&member->shard, &member->options.times, file->node, file->incarnation, file->promised, tail, synced,
               member->now_ms);
    member->shard.min_in_sync = member->options.min_in_sync;
    shard_restore_promise(&member->shard, file->promised_lease_ms, member->now_ms);
    member->shard.proposes_first = file->next_incarnation && file->membership.group.registers_id;
}

void member_reset_shard(struct member *member)
{
    if (member_is_primary(member))
        step_down(member);
    member_unstage(member);
    member->first_record_failed = false;
    member->poll.due_ms = 0;
    init_shard(member, member->shard.tail, member->shard.synced);
}

void member_resume(struct member *member)
{
    struct shard_file *file = &member->file;
    struct shard_actions actions = {0};
    if (member->identity.is_unverified)
        return;
    set_own_address(member, &file->membership);
    member->host->membership_changed(member->host);
    if (file->membership.config.primary == file->node || member->host->is_loading(member->host))
        return; /* the register or a poll must first confirm that it is still the primary */
    shard_set_config(&member->shard, &file->membership.config, member->now_ms, &actions);
    member_run_actions(member, &actions);
}

/* Reinitializes the shard state, at a start and after the log was truncated or replaced. */
static void restart_shard(struct member *member, const struct member_log *log)
{
    init_shard(member, member->file.is_foreign ? (struct log_position){0} : log->tail, log->synced);
    member->in_shard = true;
    member->host->membership_changed(member->host);
    member_resume(member);
}

void member_reload_log(struct member *member, const struct member_log *log, int64_t now_ms)
{
    member->now_ms = now_ms;
    if (!log->is_complete)
        identity_lose_log(member);
    if (log_position_is_after(member->file.committed, log->tail))
        member->file.committed = log->tail;
    if (log->tail.epoch > member->file.promised) /* a replica logs records while it saves the promise of their epoch */
        member->file.promised = log->tail.epoch;
    member_save(member);
    restart_shard(member, log);
}

void member_begin_full_sync(struct member *member, int64_t now_ms)
{
    member->now_ms = now_ms;
    identity_lose_log(member);
}

void member_start(struct member *member, const struct member_log *log, bool is_file_copy, int64_t now_ms)
{
    member->now_ms = now_ms;
    identity_start(member, is_file_copy);
    member_reload_log(member, log, now_ms);
    identity_tick(member);
}

void member_bootstrap(struct member *member, uint64_t node, const char *address, const struct member_log *log,
                      int64_t now_ms)
{
    struct shard_file *file = &member->file;
    struct shard_config *config = &file->membership.config;
    member->now_ms = now_ms;
    *file = (struct shard_file){.node = node,
                                .incarnation = member_next_incarnation(member, file->incarnation, now_ms),
                                .promised = log->tail.epoch + 1};
    while (file->membership.shard == 0)
        file->membership.shard = member_random(member);
    CHECK(membership_set_address(&file->membership, node, file->incarnation, address));
    config->members[0].in_sync = true;
    config->primary = node;
    config->epoch = log->tail.epoch + 1;
    config->version = shard_config_next_version(config, config->epoch);
    member_save(member);
}

void member_finish_bootstrap(struct member *member, const struct member_log *log, int64_t now_ms)
{
    struct shard_actions actions = {0};
    member->now_ms = now_ms;
    restart_shard(member, log);
    shard_set_config(&member->shard, &member->file.membership.config, now_ms, &actions);
    member_run_actions(member, &actions);
}

void member_join(struct member *member, const struct membership *membership, const struct member_log *log,
                 int64_t now_ms)
{
    member->now_ms = now_ms;
    member->file.membership = *membership;
    member_save(member);
    restart_shard(member, log);
    if (membership->group.registers_id)
        log_sentinel_group(member);
}

void member_leave(struct member *member)
{
    member->in_shard = member->unsaved = member->first_record_failed = member->rejects_writes = false;
    member->file = (struct shard_file){.incarnation = member->file.incarnation};
    member->shard = (struct shard){0};
    member->save = (struct member_save){0};
    member->blocked_reason[0] = '\0';
    member->identity = (struct member_identity){0};
    register_client_reset(&member->register_client);
}

/* --- steps --- */

void member_advance_log(struct member *member, uint64_t index, uint64_t synced, int64_t now_ms)
{
    struct shard_actions actions = {0};
    member->now_ms = now_ms;
    member->shard.synced = synced;
    if (!member_is_primary(member))
        return;
    actions.sync = shard_commits_synced(&member->shard) && synced < index;
    shard_advance_log(&member->shard, index, synced, now_ms, &actions);
    member_run_actions(member, &actions);
}

bool member_accept_append(struct member *member, const struct append *append, int64_t now_ms, struct ack *ret_ack)
{
    struct shard_actions actions = {0};
    member->now_ms = now_ms;
    bool accepts = shard_accept_append(&member->shard, append->epoch, append->heartbeat_ms, now_ms, &actions);
    ret_ack->epoch = append->epoch;
    ret_ack->promised = member->shard.promised;
    ret_ack->lease_ms = member->shard.times.lease_ms;
    if (!accepts)
        return false;
    member_run_actions(member, &actions);
    return true;
}

void member_handle_ack(struct member *member, const struct sync_request *replica, const struct ack *ack, int64_t now_ms)
{
    const struct shard_peer peer = {.node = replica->node,
                                    .incarnation = replica->incarnation,
                                    .matched = ack->matched,
                                    .heartbeat_ms = ack->heartbeat_ms,
                                    .lease_ms = ack->lease_ms,
                                    .partial_bytes = ack->partial_bytes,
                                    .disk_health = ack->disk_health,
                                    .is_saving = ack->is_saving};
    struct shard_actions actions = {0};
    member->now_ms = now_ms;
    if (ack->promised > ack->epoch && member_is_monitored(member)) {
        shard_handle_rejection(&member->shard, ack->epoch, ack->promised, now_ms, &actions);
    } else if (ack->promised > ack->epoch && ack->epoch == member->shard.epoch) {
        member->poll.rejected_for = ack->promised;
        poll_start(member, POLL_REMOVAL, 0);
    } else {
        shard_handle_ack(&member->shard, ack->epoch, &peer, now_ms, &actions);
    }
    member_run_actions(member, &actions);
    switchover_advance(member);
}

/* Handles the sentinel group in a status request. With invitation->since, it invites an unmonitored primary to
 * enroll. */
static void handle_invitation(struct member *member, const struct sentinel_group *invitation)
{
    if (invitation->registers_id && invitation->registers_id == member->file.membership.group.registers_id)
        member->register_client.probed_ms = member->now_ms;
    if (!invitation->since || !invitation->registers_id || member_is_monitored(member) ||
        !member_is_serving(member, member->now_ms) || member->shard.proposed.version || member->switchover.target ||
        member->unsaved)
        return;
    struct membership membership = member->file.membership;
    membership.config.version =
        invitation->since > membership.config.version ? invitation->since : membership.config.version + 1;
    membership.group = *invitation;
    membership.group.since = membership.config.version;
    member_stage(member, &membership);
}

void member_handle_status_request(struct member *member, const struct status_request *request, int64_t now_ms,
                                  struct member_status *ret_status)
{
    bool granted = false, is_ours = member->in_shard && request->membership.shard == member->file.membership.shard;
    member->now_ms = now_ms;
    if (is_ours)
        member_install_membership(member, &request->membership, false);
    if (is_ours && request->leaving_node && request->leaving_node != member->file.node && member_is_primary(member))
        membership_clear_address(&member->file.membership, request->leaving_node);
    if (member->in_shard)
        handle_invitation(member, &request->invitation);
    if (is_ours && request->epoch &&
        request->membership.group.registers_id == member->file.membership.group.registers_id)
        granted = member_promise(member, request->epoch);
    *ret_status = member_get_status(member);
    ret_status->granted = granted;
}

void member_tick(struct member *member, bool log_fails, int64_t now_ms)
{
    struct shard_actions actions = {0};
    member->now_ms = now_ms;
    member->ticks++;
    member_retry_save(member);
    if (!member->in_shard || member->host->is_loading(member->host))
        return;
    if (member->identity.is_unverified) {
        identity_tick(member);
        return;
    }
    tick_register(member);
    if (member->identity.committed_is_unsaved && !member->save.is_running &&
        member->ticks % TICKS_PER_COMMIT_SAVE == 0) {
        member->identity.committed_is_unsaved = false;
        member->host->save_committed(member->host);
    }
    member_continue_after_save(member);
    member->shard.disk_health = member_disk_health(member);
    shard_tick(&member->shard, now_ms, &actions);
    if ((member->file.next_incarnation && !member->unsaved) ||
        (member->ticks % TICKS_PER_SECOND == 0 && is_membership_stale(member)))
        shard_renew(&member->shard, now_ms, &actions);
    member_run_actions(member, &actions);
    if (member->ticks % TICKS_PER_HEARTBEAT == 0)
        member->host->heartbeat(member->host);
    switchover_check_disk(member, log_fails);
    switchover_advance(member);
    poll_start_if_due(member);
}
