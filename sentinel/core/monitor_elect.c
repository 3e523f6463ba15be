/* Chooses the member to promote among those that have promised the new epoch. monitor.h explains why the choice is
 * safe.
 */
#include "kvcore/base/check.h"
#include "sentinel/core/monitor_internal.h"

bool monitor_has_all_writes(const struct monitor *monitor, uint32_t i)
{
    const struct shard_member *member = &monitor->membership.config.members[i];
    const struct epoch_promise *promise = &monitor->nodes[i].promise;
    return member->in_sync && promise->is_given && promise->incarnation == member->incarnation &&
           !monitor_lacks_committed(monitor, i);
}

/* Priority 0 excludes a replica, but the old primary may always continue. */
static bool is_eligible(const struct monitor *monitor, uint32_t i)
{
    return monitor->nodes[i].last.priority || i == monitor_primary_index(monitor);
}

/* Among equal disks, the old primary ranks last, because its failure may recur. A member that cannot reach the register
 * or has a lossy link ranks next to last, for the same reason. */
static bool is_better(const struct monitor *monitor, uint32_t a, uint32_t b)
{
    const struct monitor_node *first = &monitor->nodes[a], *second = &monitor->nodes[b];
    uint32_t primary = monitor_primary_index(monitor);
    if (first->last.disk_health != second->last.disk_health)
        return first->last.disk_health < second->last.disk_health;
    if (a == primary || b == primary)
        return b == primary;
    if (first->last.register_unreachable != second->last.register_unreachable)
        return second->last.register_unreachable;
    if (monitor_is_lossy(&first->link) != monitor_is_lossy(&second->link))
        return monitor_is_lossy(&second->link);
    if (first->last.priority != second->last.priority)
        return first->last.priority < second->last.priority;
    return log_position_is_after(first->promise.tail, second->promise.tail);
}

static bool lacks_promise(const struct monitor *monitor)
{
    const struct shard_config *config = &monitor->membership.config;
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync && !monitor->nodes[i].promise.is_given)
            return true;
    return false;
}

/* Returns whether no member that has promised has kept its incarnation, and no other member is needed. A disk
 * that was restored from a recent snapshot also claims to be synced, so a second synced log is required, unless that
 * would mean waiting for every in-sync member. */
static bool has_lost_all(const struct monitor *monitor)
{
    const struct shard_config *config = &monitor->membership.config;
    uint32_t synced_logs = 0, needed = shard_config_count_in_sync(config) > 2 ? 2 : 1;
    for (uint32_t i = 0; i < config->count; i++) {
        const struct epoch_promise *promise = &monitor->nodes[i].promise;
        if (monitor_has_all_writes(monitor, i))
            return false;
        synced_logs += config->members[i].in_sync && promise->is_given && promise->tail.index &&
                       promise->synced_version == config->version;
    }
    return synced_logs >= needed || !lacks_promise(monitor);
}

bool monitor_skips_members(const struct monitor *monitor, uint32_t candidate)
{
    return !monitor_has_all_writes(monitor, candidate) && lacks_promise(monitor);
}

/* Picks the longest log, whether in sync or not. With a shorter log, the other members would have to discard their
 * later records. */
static int pick_unclean_candidate(const struct monitor *monitor)
{
    struct log_position longest = {0};
    int best = -1;
    for (uint32_t i = 0; i < monitor->membership.config.count; i++) {
        const struct epoch_promise *promise = &monitor->nodes[i].promise;
        if (!promise->is_given || !promise->tail.index || log_position_is_after(longest, promise->tail))
            continue;
        if (log_position_is_after(promise->tail, longest))
            best = -1;
        longest = promise->tail;
        if (is_eligible(monitor, i) && (best < 0 || is_better(monitor, i, (uint32_t)best)))
            best = (int)i;
    }
    return best;
}

int monitor_candidate(const struct monitor *monitor)
{
    int best = -1;
    if (has_lost_all(monitor))
        return pick_unclean_candidate(monitor);
    for (uint32_t i = 0; i < monitor->membership.config.count; i++)
        if (monitor_has_all_writes(monitor, i) && is_eligible(monitor, i) &&
            (best < 0 || is_better(monitor, i, (uint32_t)best)))
            best = (int)i;
    return best;
}

bool monitor_has_all_promises(const struct monitor *monitor, uint32_t candidate)
{
    const struct shard_config *config = &monitor->membership.config;
    for (uint32_t i = 0; i < config->count; i++) {
        bool counts = !monitor_has_all_writes(monitor, candidate) ||
                      (config->members[i].in_sync && i != monitor_primary_index(monitor));
        if (counts && !monitor->nodes[i].promise.is_given)
            return false;
    }
    return true;
}

/* A candidate that would be alone in the in-sync set must have synced its log. It must also be able to serve, because
 * no other member could replace it. Only a primary decides whether the set may shrink below min-in-sync. */
static bool drops_old_primary(const struct monitor *monitor, uint32_t candidate)
{
    const struct monitor_node *node = &monitor->nodes[candidate];
    uint32_t in_sync = shard_config_count_in_sync(&monitor->membership.config);
    if (monitor->nodes[monitor_primary_index(monitor)].promise.is_given || in_sync <= node->last.min_in_sync)
        return false;
    return in_sync > 2 ||
           (node->promise.is_synced && node->last.disk_health == DISK_HEALTHY && !node->last.register_unreachable);
}

void monitor_elect(const struct monitor *monitor, uint32_t candidate, struct membership *ret_membership)
{
    const struct shard_config *before = &monitor->membership.config;
    const struct epoch_promise *promise = &monitor->nodes[candidate].promise;
    struct shard_config *config = &ret_membership->config;
    bool is_unclean = !monitor_has_all_writes(monitor, candidate);
    bool loss_not_logged =
        /* no log record marks the earlier loss yet */
        before->cause == CAUSE_UNCLEAN_FAILOVER && promise->tail.epoch < before->epoch;
    CHECK(promise->is_given && is_eligible(monitor, candidate));
    CHECK(!is_unclean || (has_lost_all(monitor) && promise->tail.index));
    *ret_membership = monitor->membership;
    config->version++;
    config->epoch = monitor->epoch;
    config->cause = is_unclean || loss_not_logged ? CAUSE_UNCLEAN_FAILOVER : CAUSE_FAILOVER;
    config->old_primary = before->primary;
    config->primary = before->members[candidate].node;
    for (uint32_t i = 0; is_unclean && i < config->count; i++)
        config->members[i].in_sync = false;
    if (drops_old_primary(monitor, candidate))
        config->members[monitor_primary_index(monitor)].in_sync = false;
    config->members[candidate] = (struct shard_member){config->primary, promise->incarnation, true};
}
