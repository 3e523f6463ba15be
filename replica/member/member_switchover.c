/* Switchover: the primary stops reading requests, waits until the target has every record, and steps down in its
 * favour. The clients are disconnected, and find the new primary by themselves.
 *
 *    member_switch_over ──> clients paused ──> drained ──> stepped down ──> membership saved ──> target notified
 *                                └───────────────┴── target blocked, or timeout: clients resume
 */
#include "kvcore/base/error.h"
#include "replica/member/member_internal.h"

enum {
    SWITCHOVER_TIMEOUT_MS = 2000,
    FAILED_DRAIN_MS = 100, /* after this time, a failed log has sent what it can */
    NOTICE_TIMEOUT_MS = 3000,
    LOG_SWITCHOVER_PERIOD_MS = 60000, /* between switchovers for a write that may be too large for any disk */
};

static bool is_better(const struct member_replica *a, const struct member_replica *b)
{
    if (a->ack.disk_health != b->ack.disk_health)
        return a->ack.disk_health < b->ack.disk_health;
    if (a->ack.bucket_epoch != b->ack.bucket_epoch) /* the other one could not read cold files */
        return a->ack.bucket_epoch > b->ack.bucket_epoch;
    return a->priority != b->priority ? a->priority < b->priority : a->ack.matched > b->ack.matched;
}

/* Returns `node` if that replica can take over. If `node` is 0, returns the replica with the best disk, bucket,
 * priority and log. Returns 0 if no replica qualifies. `worst` is the worst acceptable disk. With `needs_better_link`,
 * the sentinels must rate the replica's link much better than this node's. */
static uint64_t choose_target(const struct member *member, uint64_t node, enum disk_health worst,
                              bool needs_better_link)
{
    const struct shard_config *config = &member->shard.config;
    struct member_replica replica, best = {0};
    uint64_t target = 0;

    for (const struct shard_member *entry = config->members; entry < config->members + config->count; entry++) {
        /* Only an in-sync replica has every acknowledged write, and only a connected one can receive the rest. */
        if (!entry->in_sync || !member->host->find_replica(member->host, entry->node, &replica))
            continue;
        if (replica.blocked_reason[0] || replica.ack.disk_health > worst)
            continue;
        if (needs_better_link && !links_is_better(member, entry->node))
            continue;

        /* A replica with priority 0 takes over only if the operator names it. */
        if (node ? entry->node != node : !replica.priority)
            continue;

        if (!target || is_better(&replica, &best)) {
            target = entry->node;
            best = replica;
        }
    }
    return target;
}

bool member_switch_over(struct member *member, uint64_t node, int64_t now_ms)
{
    struct member_switchover *switchover = &member->switchover;
    member->now_ms = now_ms;
    if (!member_is_primary(member) || switchover->target || !member_has_quorum(member) ||
        !(switchover->target = choose_target(member, node, member_disk_health(member), false)))
        return false;
    switchover->start_ms = now_ms;
    switchover->deadline_ms = now_ms + shard_scale_ms(&member->options.times, SWITCHOVER_TIMEOUT_MS);
    switchover->stage = SWITCHOVER_DRAINING;
    member->host->pause_clients(member->host, true);
    member->host->heartbeat(member->host);
    if (member_is_monitored(member))
        member_read_register(member);
    return true;
}

static void finish(struct member *member, int error, const char *text)
{
    member->switchover.target = 0;
    member->switchover.stage = SWITCHOVER_NONE;
    if (error)
        member->host->pause_clients(member->host, false);
    member->host->admin_done(member->host, error, text);
}

static void on_target_notified(struct member *member, const struct member_status *status, int64_t now_ms)
{
    const struct membership *membership = &member->file.membership;
    member->now_ms = now_ms;
    if (status && status->membership.shard == membership->shard)
        finish(member, 0, membership_address(membership, member->switchover.target));
    else
        finish(member, KV_UNCERTAIN,
               "this node has stepped down, but the new primary does not reply; keep this node running until "
               "`kv replicas` shows a primary");
}

/* Without sentinels, only this node has the new membership. The operator may stop this node as soon as the switchover
 * has succeeded, so the target must have replied by then. */
static void notify_members(struct member *member)
{
    const struct membership *membership = &member->file.membership;
    const struct status_request notice = {.membership = *membership};
    const char *address = membership_address(membership, membership->config.primary);
    uint32_t timeout_ms = (uint32_t)shard_scale_ms(&member->options.times, NOTICE_TIMEOUT_MS);
    member_broadcast(member, member->file.node, &notice);
    member->switchover.stage = SWITCHOVER_NOTIFYING;
    member->switchover.target = membership->config.primary;
    if (member_is_monitored(member))
        finish(member, 0, address);
    else if (!member->host->query(member->host, address, &notice, timeout_ms, on_target_notified))
        on_target_notified(member, NULL, member->now_ms);
}

/* This node has stepped down, and waits for the next membership. */
static void await_membership(struct member *member)
{
    const struct membership *membership = &member->file.membership;
    char text[ERROR_TEXT_BYTES] = "the shard's configuration could not be saved yet";
    bool has_changed = membership->config.version > member->switchover.old_version;
    bool is_saving =
        member_awaits_register(member, member->shard.proposed.version) ||
        (member->save.stage != STAGED_NONE && !member->save.error && member_disk_health(member) != DISK_HUNG);
    if (has_changed && membership->config.primary != member->file.node) {
        notify_members(member);
    } else if (has_changed) {
        finish(member, -EBUSY, "the shard has changed meanwhile; try again");
    } else if (member->now_ms > member->switchover.deadline_ms && !is_saving) {
        if (member_is_monitored(member))
            member_explain_register(member, text);
        finish(member, KV_UNCERTAIN, text);
    }
}

/* Steps down in favour of the target once no client would lose a reply, and the target is known to be able to serve. */
static void step_down_if_drained(struct member *member, const struct member_replica *target)
{
    struct member_switchover *switchover = &member->switchover;
    struct shard *shard = &member->shard;
    struct shard_actions actions = {0};

    /* A failed log may be unable to send its last records. They are not committed, so no client has seen them. */
    bool cannot_drain = shard->disk_health == DISK_FAILING && member->now_ms - switchover->start_ms > FAILED_DRAIN_MS;
    bool has_committed_all = shard->committed == shard->tail.index || cannot_drain;

    /* The target must acknowledge a new heartbeat first, because it may be paused. The register must reply too, because
     * no node could serve afterwards without it. */
    bool target_responds = target->ack.heartbeat_ms >= switchover->start_ms && !target->is_unconfirmed;
    bool register_responds = !member_is_monitored(member) || member->register_client.reply_ms >= switchover->start_ms;

    /* Once all writes are committed, their replies get one more step to be sent. */
    bool was_drained = switchover->stage == SWITCHOVER_DRAINED;
    bool is_drained = has_committed_all && target_responds && register_responds;
    switchover->stage = is_drained ? SWITCHOVER_DRAINED : SWITCHOVER_DRAINING;
    if (!is_drained || !was_drained || !shard_switch_over(shard, switchover->target, member->now_ms, &actions))
        return;

    member_log(member, LOG_LEVEL_INFO, "switching over to %s",
               membership_address(&member->file.membership, switchover->target));
    switchover->stage = SWITCHOVER_STEPPED_DOWN;
    switchover->old_version = shard->config.version;
    member_run_actions(member, &actions);
    member->host->pause_clients(member->host, false);
}

/* Aborts the switchover if it cannot succeed, and otherwise tries to step down. */
static void await_target(struct member *member)
{
    const struct shard_member *entry = shard_config_find(&member->shard.config, member->switchover.target);
    struct member_replica target;
    char text[ERROR_TEXT_BYTES];

    /* Once this node has stepped down, no member serves until the new membership is stored. So whatever would prevent
     * that is checked now, while the clients can simply resume. */
    if (member_is_register_unreachable(member)) {
        member_explain_register(member, text);
        finish(member, -EBUSY, text);
    } else if (!member_is_primary(member) || member->now_ms > member->switchover.deadline_ms || !entry ||
               !entry->in_sync || !member->host->find_replica(member->host, entry->node, &target)) {
        finish(member, -EBUSY, "the replica has not caught up yet, or does not reply");
    } else if (!member_is_monitored(member) && member_disk_health(member) == DISK_HUNG) {
        finish(member, -EBUSY,
               "this node's disk is hung, so it cannot save the change; stop it, and run `kv promote` at a replica");
    } else if (!member_is_monitored(member) && !vote_allows_epoch(member, member->shard.promised + 1)) {
        finish(member, -EBUSY,
               "this node is collecting votes after a failed promotion; start all members, and try again");
    } else if (target.blocked_reason[0]) {
        finish(member, -EBUSY, target.blocked_reason);
    } else {
        step_down_if_drained(member, &target);
    }
}

void switchover_advance(struct member *member)
{
    if (member->switchover.stage == SWITCHOVER_DRAINING || member->switchover.stage == SWITCHOVER_DRAINED)
        await_target(member);
    if (member->switchover.stage == SWITCHOVER_STEPPED_DOWN)
        await_membership(member);
}

bool switchover_to_better_link(struct member *member)
{
    uint64_t target = choose_target(member, 0, member_disk_health(member), true);
    return target && !member_is_register_unreachable(member) && !member_is_promoting(member) &&
           member_switch_over(member, target, member->now_ms);
}

/* Returns whether this primary would switch over now if its disk kept rejecting writes. */
static bool can_leave_disk(const struct member *member)
{
    const struct member_switchover *switchover = &member->switchover;
    enum disk_health health = member_disk_health(member);
    bool is_healthy = health == DISK_HEALTHY;
    int64_t period_ms = is_healthy ? LOG_SWITCHOVER_PERIOD_MS : 2 * SWITCHOVER_TIMEOUT_MS;

    if (!member_is_primary(member) || !member_is_monitored(member))
        return false;
    if (health == DISK_HUNG && member_count_in_sync(member) <= member->options.min_in_sync)
        return false; /* this node could not promise the next epoch, so the new primary would reject all writes */

    /* If a healthy disk rejects a write, that write may be too large for any disk, and must not cause a series of
     * switchovers. */
    if (switchover->log_switchover_ms && member->now_ms - switchover->log_switchover_ms < period_ms)
        return false;
    if (member_is_register_unreachable(member) || member_is_promoting(member))
        return false;

    /* A switchover helps only if the target's disk is healthy, or better than this one. */
    return choose_target(member, 0, is_healthy ? DISK_HEALTHY : health - 1, false);
}

bool member_expects_switchover(const struct member *member)
{
    return member->switchover.target || can_leave_disk(member);
}

/* Starts a switchover if this primary's disk is full, failing or hung, and a replica can take over. Such a primary
 * still serves reads, so the sentinels would never replace it. Without sentinels, the operator runs `kv failover`. */
void switchover_check_disk(struct member *member, bool log_fails)
{
    struct member_switchover *switchover = &member->switchover;
    enum disk_health health = member_disk_health(member);
    bool is_healthy = health == DISK_HEALTHY;
    int64_t now_ms = member->now_ms;

    if ((!log_fails && is_healthy) || !member_is_primary(member) || !member_is_monitored(member))
        return;

    /* A failure from long ago must not shorten the wait below. */
    if (!switchover->log_failed_ms || now_ms - switchover->log_failed_ms > LOG_SWITCHOVER_PERIOD_MS)
        switchover->log_failed_ms = now_ms;
    if (is_healthy && now_ms - switchover->log_failed_ms < DISK_ERROR_MS)
        return; /* a snapshot may free space, or the replicas may report that their disks are full too */

    if (!can_leave_disk(member) || !member_switch_over(member, 0, now_ms))
        return;
    switchover->log_switchover_ms = now_ms;
    member_log(member, LOG_LEVEL_WARNING, "this primary's disk is %s: switching over to a replica",
               is_healthy ? "full or failing" : disk_health_name(health));
}
