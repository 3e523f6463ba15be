#include "replica/member/member.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "replica/member/member_internal.h"

enum {
    TICKS_PER_HEARTBEAT = SHARD_HEARTBEAT_MS / SHARD_TICK_MS,
    TICKS_PER_SECOND = 1000 / SHARD_TICK_MS,
    TICKS_PER_COMMIT_SAVE = 5,
    INVITATION_MS = 3000,
};

void member_init(struct member *member, struct member_host *host, const struct member_options *options, uint64_t seed,
                 int64_t wall_ms, int64_t now_ms)
{
    *member = (struct member){
        .host = host, .options = *options, .now_ms = now_ms, .wall_offset_ms = wall_ms - now_ms, .random = seed};
    member->process = member_random(member) | 1;
}

/* --- entering and leaving a shard --- */

void member_reload_log(struct member *member, const struct member_log *log, int64_t now_ms)
{
    member->now_ms = now_ms;
    if (!log->is_complete)
        identity_lose_log(member);
    if (log_position_is_after(member->file.committed, log->tail)) {
        member->file.committed = log->tail;
        member->file.synced_version = 0; /* the disk has lost acknowledged writes */
    }
    if (log->tail.epoch > member->file.promised) /* a replica logs records while it saves the promise of their epoch */
        member->file.promised = log->tail.epoch;
    member_save(member);
    member_restart_shard(member, log);
}

void member_begin_full_sync(struct member *member, int64_t now_ms)
{
    member->now_ms = now_ms;
    member->file.synced_version = 0;
    identity_lose_log(member);
}

void member_start(struct member *member, const struct member_log *log, bool is_file_copy, int64_t now_ms)
{
    member->now_ms = now_ms;
    if (is_file_copy)
        member->file.synced_version = 0;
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
    quorum_set_default(&file->membership, 1);
    config->epoch = log->tail.epoch + 1;
    config->version = shard_config_next_version(config, config->epoch);
    member_save(member);
}

void member_finish_bootstrap(struct member *member, const struct member_log *log, int64_t now_ms)
{
    struct shard_actions actions = {0};
    member->now_ms = now_ms;
    member_restart_shard(member, log);
    shard_set_config(&member->shard, &member->file.membership.config, now_ms, &actions);
    member_run_actions(member, &actions);
}

void member_join(struct member *member, const struct membership *membership, const struct member_log *log,
                 int64_t now_ms)
{
    member->now_ms = now_ms;
    member->file.membership = *membership;
    member_save(member);
    member_restart_shard(member, log);
    if (membership->group.registers_id)
        member_log_sentinel_group(member);
}

/* The epoch certifies that this node has voted in no later election. */
struct status_request member_leave_notice(const struct member *member)
{
    const struct membership *membership = &member->file.membership;
    bool is_current = !member_is_monitored(member) && member->shard.promised == membership->config.epoch;
    return (struct status_request){.epoch = is_current ? membership->config.epoch : 0,
                                   .leaving_node = member->file.node,
                                   .membership = *membership};
}

void member_leave(struct member *member)
{
    member->in_shard = member->unsaved = member->first_record_failed = member->rejects_writes = false;
    member->file = (struct shard_file){.incarnation = member->file.incarnation};
    member->shard = (struct shard){0};
    member->save = (struct member_save){0};
    member->vote = (struct member_vote){0};
    member->blocked_reason[0] = '\0';
    member->identity = (struct member_identity){0};
    member->sync_goal = (struct sync_goal){0};
    register_client_reset(&member->register_client);
}

/* --- steps --- */

void member_adopt(struct member *member, const struct membership *membership, int64_t now_ms)
{
    member->now_ms = now_ms;
    member_install_membership(member, membership, false);
}

void member_set_min_in_sync(struct member *member, uint32_t count)
{
    member->options.min_in_sync = member->shard.min_in_sync = count;
}

void member_keep_min_in_sync(struct member *member, bool keeps)
{
    member->options.keeps_min_in_sync = keeps;
    member->shard.keeps_min_in_sync = keeps && member->file.membership.group.registers_id;
}

/* Without a register, the configuration has changed once the primary has saved it. */
static void apply_staged(struct member *member)
{
    const struct membership before = member->file.membership;
    struct shard_actions actions = {0};
    member->save.stage = STAGED_NONE;
    member->file.membership = member->save.staged;
    identity_check_membership(member, &member->file.membership);
    member_publish(member, &before, &actions);
    member_run_actions(member, &actions);
    if (member_is_primary(member))
        member->host->heartbeat(member->host); /* carries the membership */
    switchover_advance(member);
}

/* Takes the steps that have waited for shard.conf or node.conf. */
static void continue_after_save(struct member *member)
{
    if (member->save.stage == STAGED_SAVED)
        apply_staged(member);
    if (member_is_primary(member) && !member->shard.first_index)
        member_run_actions(member, &(struct shard_actions){.become_primary = true});
    promotion_advance(member);
}

/* After a failure the same half of the file is written again, because the other half is the only intact one. */
void member_end_save(struct member *member, const struct shard_file *file, int rc, int64_t now_ms)
{
    struct member_save *save = &member->save;
    member->now_ms = now_ms;
    if (rc < 0 && !save->error)
        member_log(member, LOG_LEVEL_ERROR, "cannot write %s: %s; this node acknowledges nothing until it can",
                   SHARD_FILE_NAME, error_text(rc));
    save->is_running = false;
    save->error = rc;
    member->unsaved = rc < 0 || !save->covers_unsaved;
    if (rc < 0)
        return;
    member->file.saves = file->saves;
    if (save->stage == STAGED_SAVING)
        save->stage = STAGED_SAVED;
    if (member->in_shard && !member->host->is_loading(member->host) && !member->identity.is_unverified)
        continue_after_save(member);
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
    if (accepts && append->heartbeat_ms && !append->part.len)
        shard_follow_stretch(&member->shard, append->stretch_ms, now_ms, &actions);
    ret_ack->epoch = append->epoch;
    ret_ack->promised = member->shard.promised;
    ret_ack->lease_ms = member->shard.times.lease_ms;
    if (!accepts)
        return false;
    synced_set_goal(member, append->synced_version, append->end);
    member_run_actions(member, &actions);
    return true;
}

static void log_stretch(struct member *member, int64_t before_ms)
{
    long long lease_ms = member->shard.times.lease_ms;
    if (member->shard.stretch.ms > before_ms)
        member_log(member, LOG_LEVEL_INFO, "all replicas are slow: the lease is %lld ms, and a failover takes longer",
                   lease_ms);
    else if (member->shard.stretch.ms < before_ms)
        member_log(member, LOG_LEVEL_INFO, "the replicas are faster again: the lease is %lld ms", lease_ms);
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
    int64_t stretch_ms = member->shard.stretch.ms;
    if (ack->promised > ack->epoch && member_is_monitored(member)) {
        shard_handle_rejection(&member->shard, ack->epoch, ack->promised, now_ms, &actions);
    } else if (ack->promised > ack->epoch && ack->epoch == member->shard.epoch) {
        member->poll.rejected_for = ack->promised;
        poll_start(member, POLL_REMOVAL, 0);
    } else {
        shard_handle_ack(&member->shard, ack->epoch, &peer, now_ms, &actions);
    }
    log_stretch(member, stretch_ms);
    member_run_actions(member, &actions);
    switchover_advance(member);
}

/* Handles the sentinel group in a status request. With invitation->since, it invites an unmonitored primary to
 * enroll. */
static void handle_invitation(struct member *member, const struct sentinel_group *invitation)
{
    if (invitation->registers_id && invitation->registers_id == member->file.membership.group.registers_id)
        member->register_client.probed_ms = member->now_ms;

    bool is_invited = invitation->since && invitation->registers_id && !member_is_monitored(member);
    if (!is_invited)
        return;

    /* The sentinels copy the next version into the register, so it must come from the serving primary, with no other
     * change in progress. They repeat the invitation. */
    bool is_changing = member->shard.proposed.version || member->switchover.target || member->unsaved;
    if (!member_is_serving(member, member->now_ms) || is_changing)
        return;

    /* The register replaces the quorum, so every promotion must first come to need this node's vote. */
    struct membership membership = member->file.membership;
    member->invited_until_ms = member->now_ms + INVITATION_MS;
    if (!quorum_is_met(&membership, quorum_bit(&membership, member->file.node)))
        return;

    /* The sentinel sets `since` above the register's version, so that the new membership can replace the stored one. */
    membership.config.version =
        invitation->since > membership.config.version ? invitation->since : membership.config.version + 1;
    membership.group = *invitation;
    membership.quorum = membership.next_quorum = (struct quorum){0};
    membership.group.since = membership.config.version;
    member_stage(member, &membership);
}

void member_handle_status_request(struct member *member, const struct status_request *request, int64_t now_ms,
                                  struct member_status *ret_status)
{
    bool granted = false, is_ours = member->in_shard && request->membership.shard == member->file.membership.shard;
    member->now_ms = now_ms;

    /* The sender's membership is adopted first, so that a promise is decided on the newest one. */
    if (is_ours)
        member_install_membership(member, &request->membership, false);
    if (is_ours && request->leaving_node && request->leaving_node != member->file.node && member_is_primary(member))
        member_forget(member, request->leaving_node, request->epoch == member->shard.epoch);
    if (member->in_shard)
        handle_invitation(member, &request->invitation);

    /* The epoch in a leave notice requests nothing. A member promises nothing to another group of sentinels, which
     * could otherwise promote a second primary. */
    if (is_ours && request->epoch && !request->leaving_node &&
        request->membership.group.registers_id == member->file.membership.group.registers_id)
        granted = request->candidate ? vote_grant(member, request->epoch, request->candidate)
                                     : member_promise(member, request->epoch);

    *ret_status = member_get_status(member);
    ret_status->granted = granted;
    if (is_ours && member_is_monitored(member) &&
        request->invitation.registers_id == member->file.membership.group.registers_id)
        ret_status->link = links_handle_report(member, &request->links);
}

void member_tick(struct member *member, bool log_fails, int64_t now_ms)
{
    struct shard_actions actions = {0};
    member->now_ms = now_ms;
    member->ticks++;

    /* While the store is loading, the end of the log is unknown, so only the save proceeds. */
    member_retry_save(member);
    if (!member->in_shard || member->host->is_loading(member->host))
        return;

    /* A node that may be a copy of a member takes no part in the shard. */
    if (member->identity.is_unverified) {
        CHECK(!member_is_primary(member));
        identity_tick(member);
        return;
    }

    member_tick_register(member);
    if (member->identity.committed_is_unsaved && !member->save.is_running &&
        member->ticks % TICKS_PER_COMMIT_SAVE == 0) {
        member->identity.committed_is_unsaved = false;
        member->host->save_committed(member->host);
    }
    continue_after_save(member);

    /* shard_tick decides on the in-sync set by the state of the disks and links, so those are updated first. */
    member->shard.disk_health = member_disk_health(member);
    links_tick(member);
    synced_tick(member);
    int64_t stretch_ms = member->shard.stretch.ms;
    shard_tick(&member->shard, now_ms, &actions);
    log_stretch(member, stretch_ms);

    /* A new incarnation, quorum or address is published with a new version of the same configuration. The incarnation
     * must be on disk first. */
    bool has_new_incarnation = member->file.next_incarnation && !member->unsaved;
    if (has_new_incarnation || member_is_quorum_stale(member) ||
        (member->ticks % TICKS_PER_SECOND == 0 && member_is_membership_stale(member)))
        shard_renew(&member->shard, now_ms, &actions);
    member_run_actions(member, &actions);

    if (member->ticks % TICKS_PER_HEARTBEAT == 0)
        member->host->heartbeat(member->host);
    switchover_check_disk(member, log_fails);
    switchover_advance(member);
    poll_start_if_due(member);
}
