/* Builds a monitor's messages for the operator: events, and the reason why a shard is blocked. Keep a reason to about
 * 100 bytes, because in a client's error message it follows the addresses of all sentinels.
 */
#include "sentinel/core/monitor_internal.h"

#include "kvcore/base/errmsg.h"

#include <stdarg.h>
#include <stdio.h>

enum {
    BLOCKED_AFTER_MS = 1000,      /* a normal failover takes less time and needs no explanation */
    PHASE_BLOCKED_AFTER_MS = 200, /* each of its phases takes less than this */
};

void monitor_emit(const struct monitor *monitor, const char *event, const char *format, ...)
{
    char text[ERROR_TEXT_BYTES];
    va_list args;
    if (!monitor->on_event)
        return;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    monitor->on_event(monitor->user, event, text);
}

/* --- events ------------------------------------------------------------------------------------------------------- */

static void emit_epoch(const struct monitor *monitor)
{
    const struct membership *membership = &monitor->membership;
    const char *primary = membership_address(membership, membership->config.primary);
    const char *former = membership_address(membership, membership->config.old_primary);
    unsigned long long epoch = membership->config.epoch;
    switch (membership->config.cause) {
    case CAUSE_RESTART:
        monitor_emit(monitor, "epoch",
                     "%s stays the primary, in epoch %llu: it was restarted, or a failover was started and not needed",
                     primary, epoch);
        break;
    case CAUSE_SWITCHOVER:
        monitor_emit(monitor, "hand-over", "%s is the primary, in epoch %llu: switchover from %s", primary, epoch,
                     former);
        break;
    case CAUSE_FAILOVER:
        monitor_emit(monitor, "failover", "%s is the primary, in epoch %llu: it was in sync, and %s did not serve",
                     primary, epoch, former);
        break;
    case CAUSE_UNCLEAN_FAILOVER:
        monitor_emit(monitor, "loss",
                     "%s is the primary, in epoch %llu: its log shows the index from which writes may be missing. "
                     "Writes with the durability synced are kept, unless the promotion was forced or a disk lost them",
                     primary, epoch);
        break;
    }
}

void monitor_emit_changes(const struct monitor *monitor, const struct membership *before)
{
    const struct membership *membership = &monitor->membership;

    /* Members can be compared only within one shard, so a tombstone or a new shard gets a single event. */
    if (!membership->shard) {
        if (before->shard)
            monitor_emit(monitor, "vacant", "the shard's data is discarded, and its former members are fenced");
        return;
    }
    if (membership->shard != before->shard) {
        monitor_emit(monitor, "found", "monitoring %u members, of which %s is the primary", membership->config.count,
                     membership_address(membership, membership->config.primary));
        return;
    }

    if (membership->config.epoch != before->config.epoch)
        emit_epoch(monitor);

    for (uint32_t i = 0; i < membership->config.count; i++) {
        const struct shard_member *now = &membership->config.members[i];
        const struct shard_member *then = shard_config_find(&before->config, now->node);
        if (then && membership->addresses[i][0] &&
            strcmp(membership->addresses[i], membership_address(before, now->node)) != 0)
            monitor_emit(monitor, "moved", "%s has moved to %s", membership_address(before, now->node),
                         membership->addresses[i]);
        if (now->in_sync && !(then && then->in_sync))
            monitor_emit(monitor, "in-sync", "%s has every acknowledged write", membership->addresses[i]);
        else if (!now->in_sync && then && then->in_sync)
            monitor_emit(monitor, "out-of-sync", "%s has left the in-sync set", membership->addresses[i]);
    }
}

/* Returns why the node does not qualify as the serving primary. */
static const char *describe_node(const struct monitor *monitor, const struct monitor_node *node)
{
    if (node->last_error[0])
        return node->last_error;
    if (!node->last_recv_ms)
        return "no reply";
    if (node->last.is_foreign)
        return "monitored by other sentinels or under another name; if that monitor no longer exists, run "
               "`kv sentinel release`";
    if (!node->last.shard)
        return monitor_has_membership(monitor) ? "it is loading its data, has lost it, or has left the shard"
                                               : "it is a standalone node, is loading, or awaits `kv replicaof none`";
    if (monitor_has_membership(monitor) && node->last.shard != monitor->membership.shard)
        return "a node of another shard has its address";
    if (node->last.register_unreachable)
        return "it cannot reach the sentinels";
    return node->last.is_serving ? "no reply" : "it replies but does not serve";
}

void monitor_emit_down(const struct monitor *monitor)
{
    const struct monitor_node *primary = &monitor->nodes[monitor_primary_index(monitor)];
    monitor_emit(monitor, "down", "the primary %s has not served for %u ms: %s", primary->address,
                 monitor->settings->down_after_ms, describe_node(monitor, primary));
}

/* --- blocked reason --- */

static enum monitor_blocker describe_search(const struct monitor *monitor, struct errmsg *reason)
{
    const struct monitor_node *best = &monitor->nodes[0];
    for (uint32_t i = 1; i < monitor->node_count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        if (node->last_recv_ms && !node->last_error[0] &&
            (best->last_error[0] || !best->last_recv_ms || node->last.is_foreign))
            best = node;
    }
    errmsg_append(reason, "%s%s: %s", best->last.is_foreign ? "" : "no shard found yet; ", best->address,
                  describe_node(monitor, best));
    return best->last_error[0] || !best->last_recv_ms ? BLOCKER_MEMBER : BLOCKER_OTHER;
}

/* Explains why no member can be promoted. Returns BLOCKER_MEMBER if the reason is that in-sync members do not reply. */
static enum monitor_blocker describe_stall(const struct monitor *monitor, struct errmsg *reason, int64_t now_ms)
{
    const struct shard_config *config = &monitor->membership.config;
    uint32_t primary = monitor_primary_index(monitor);

    /* An in-sync member that replies could take over, so the reason why it has not promised comes first. */
    for (uint32_t i = 0; i < config->count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        if (!config->members[i].in_sync || !monitor_is_responsive(monitor, i, now_ms))
            continue;

        bool is_disk_failing = node->last.disk_health >= DISK_FAILING;
        if (!node->promise.is_given && (node->last.is_busy || is_disk_failing)) {
            errmsg_append(reason, "the failover waits for %s, whose disk is %s", node->address,
                          is_disk_failing ? disk_health_name(node->last.disk_health) : "slow");
            return BLOCKER_OTHER;
        }

        /* A replica promises a higher epoch only after the primary's lease has expired. */
        if (i != primary && node->last.promised <= config->epoch) {
            errmsg_append(
                reason,
                "%s is still in contact with the primary, or cannot write to its disk; the primary, seen from here: %s",
                node->address, describe_node(monitor, &monitor->nodes[primary]));
            return BLOCKER_OTHER;
        }
    }

    uint32_t missing = 0;
    errmsg_append(reason, "no member can take over (in sync, priority above 0): ");
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync && !monitor_is_responsive(monitor, i, now_ms))
            errmsg_append(reason, "%s%s", missing++ ? " or " : "start ", monitor->nodes[i].address);

    /* A running primary cannot drop the missing members while the in-sync set is at min-in-sync. It needs a lower
     * minimum, not a promotion. */
    const struct node_status *last = &monitor->nodes[primary].last;
    bool is_at_minimum = monitor_is_responsive(monitor, primary, now_ms) && last->role == ROLE_PRIMARY &&
                         shard_config_count_in_sync(config) <= last->min_in_sync;
    errmsg_append(reason, "%s%s", missing ? ", or " : "",
                  missing && is_at_minimum ? "lower min-in-sync" : "`kv -s kv://NODE promote`");
    return missing ? BLOCKER_MEMBER : BLOCKER_OTHER;
}

/* Returns a member's address at which another store replies. Returns NULL if there is none, or if a member replies. */
static const char *find_replaced(const struct monitor *monitor, int64_t now_ms)
{
    const char *address = NULL;
    for (uint32_t i = 0; i < monitor->node_count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        bool is_other = monitor_is_other_store(monitor, node);
        if (!is_other && monitor_has_replied(node, now_ms))
            return NULL;
        if (is_other && !address && i < monitor->membership.config.count)
            address = node->address;
    }
    return address;
}

static void describe_replaced(const struct monitor *monitor, const char *address, struct errmsg *reason)
{
    errmsg_append(reason, "%s lacks the shard's data: restore it, or abandon it with ", address);
    if (monitor->map_entry.cluster)
        errmsg_append(reason, "`kv cluster add --force %s`", address);
    else
        errmsg_append(reason, "`kv sentinel adopt %s`", monitor->settings->name);
}

/* Appends the first reason that keeps the shard from having a primary or from failing over, if there is one. Returns
 * the kind of daemon whose replies are missing, so that health_check.c can attribute the reason to that daemon.
 * Returns BLOCKER_OTHER for any other reason, and if there is none. */
static enum monitor_blocker build_blocked_reason(const struct monitor *monitor, uint32_t votes, int64_t now_ms,
                                                 struct errmsg *reason)
{
    /* Every failover needs the register, so its problems are reported even while the primary serves. */
    if (monitor->register_error[0]) {
        errmsg_append(reason, "%s", monitor->register_error);
        return BLOCKER_REGISTER;
    }
    if (monitor->is_behind) {
        errmsg_append(reason,
                      "the register has lost the shard's latest membership: run `kv sentinel release` at the primary");
        return BLOCKER_OTHER;
    }

    /* A search or a failover needs an explanation only if it takes longer than usual. */
    if (!monitor_has_membership(monitor) && now_ms - monitor->phase_ms >= BLOCKED_AFTER_MS)
        return describe_search(monitor, reason);
    if (monitor->phase == MONITOR_IDLE || now_ms - monitor->suspected_ms < BLOCKED_AFTER_MS)
        return BLOCKER_OTHER;

    /* No failover can help if only other stores reply at the members' addresses. */
    const char *replaced = find_replaced(monitor, now_ms);
    if (replaced) {
        describe_replaced(monitor, replaced, reason);
        return BLOCKER_OTHER;
    }

    /* These keep a failover from starting (step_sdown). */
    if (monitor_awaits_catch_up(monitor, now_ms)) {
        errmsg_append(reason, "too few members are in sync, and a replica is catching up: wait, or lower min-in-sync");
        return BLOCKER_OTHER;
    }
    if (votes < monitor_quorum(monitor)) {
        errmsg_append(reason,
                      "%u of %u sentinels consider the primary down, and the quorum is %u; see `kv sentinel status`",
                      votes, monitor->group.sentinels.count, monitor_quorum(monitor));
        return BLOCKER_QUORUM;
    }

    /* An attempt that has left MONITOR_SDOWN no longer waits for enough members to be ready. */
    if (monitor->phase == MONITOR_SDOWN && monitor_awaits_members(monitor, now_ms)) {
        errmsg_append(reason, "too few members are ready for a failover: start them, or wait until they have loaded");
        return BLOCKER_MEMBER;
    }

    /* A blocked failover restarts again and again. Until this attempt can be diagnosed, the last one's reason stays, so
     * that each attempt does not emit it again. */
    if (now_ms - monitor->phase_ms < PHASE_BLOCKED_AFTER_MS) {
        errmsg_append(reason, "%s", monitor->blocked_reason);
        return monitor->blocker;
    }

    if (monitor->phase != MONITOR_PREPARE) {
        errmsg_append(reason,
                      "the failover waits for the sentinels' register; `kv sentinel status` shows which of them reply");
        return BLOCKER_REGISTER;
    }

    /* With a candidate, the failover is not blocked. step_prepare then waits only for a disk that is making progress,
     * or for a limited time for further promises. */
    return monitor_candidate(monitor) < 0 ? describe_stall(monitor, reason, now_ms) : BLOCKER_OTHER;
}

void monitor_update_blocked_reason(struct monitor *monitor, uint32_t votes, int64_t now_ms)
{
    struct errmsg reason;
    reason.text[0] = '\0';
    if (!monitor_is_inactive(monitor))
        monitor->blocker = build_blocked_reason(monitor, votes, now_ms, &reason);
    if (strncmp(reason.text, monitor->blocked_reason, sizeof monitor->blocked_reason - 1) == 0)
        return;
    errmsg_copy(&reason, monitor->blocked_reason, sizeof monitor->blocked_reason);
    if (monitor->blocked_reason[0])
        monitor_emit(monitor, "waits", "%s", monitor->blocked_reason);
}
