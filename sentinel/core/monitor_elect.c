/* Whom a monitor names, of the members that have promised. monitor.h says why that is safe. */
#include "sentinel/core/monitor_internal.h"

/* Has it promised, and does it have every acknowledged change? */
static bool is_whole(const struct monitor *monitor, uint32_t i)
{
    const struct shard_member *member = &monitor->roster.config.members[i];
    const struct promise *promise = &monitor->nodes[i].promise;
    return member->in_sync && promise->is_given && promise->incarnation == member->incarnation;
}

/* The old primary may go on whatever its priority. */
static bool is_willing(const struct monitor *monitor, uint32_t i)
{
    return monitor->nodes[i].last.priority || i == monitor_primary_at(monitor);
}

/* Whatever kept the old primary from serving may do so again, and so would a register that it cannot reach. */
static bool is_better(const struct monitor *monitor, uint32_t a, uint32_t b)
{
    const struct monitor_node *first = &monitor->nodes[a], *second = &monitor->nodes[b];
    uint32_t primary = monitor_primary_at(monitor);
    if (a == primary || b == primary)
        return b == primary;
    if (first->last.misses_register != second->last.misses_register)
        return second->last.misses_register;
    if (first->last.priority != second->last.priority)
        return first->last.priority < second->last.priority;
    return log_position_is_after(first->promise.tail, second->promise.tail);
}

static bool has_lost_all(const struct monitor *monitor)
{
    const struct shard_config *config = &monitor->roster.config;
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync && (!monitor->nodes[i].promise.is_given || is_whole(monitor, i)))
            return false;
    return true;
}

/* The longest log, in the set or not: a shorter one would have the others give up what they have beyond it. */
static int salvage(const struct monitor *monitor)
{
    struct log_position longest = {0};
    int best = -1;
    for (uint32_t i = 0; i < monitor->roster.config.count; i++) {
        const struct promise *promise = &monitor->nodes[i].promise;
        if (!promise->is_given || !promise->tail.index || log_position_is_after(longest, promise->tail))
            continue;
        if (log_position_is_after(promise->tail, longest))
            best = -1;
        longest = promise->tail;
        if (is_willing(monitor, i) && (best < 0 || is_better(monitor, i, (uint32_t)best)))
            best = (int)i;
    }
    return best;
}

int monitor_candidate(const struct monitor *monitor)
{
    int best = -1;
    if (has_lost_all(monitor))
        return salvage(monitor);
    for (uint32_t i = 0; i < monitor->roster.config.count; i++)
        if (is_whole(monitor, i) && is_willing(monitor, i) && (best < 0 || is_better(monitor, i, (uint32_t)best)))
            best = (int)i;
    return best;
}

bool monitor_has_all(const struct monitor *monitor, uint32_t candidate)
{
    const struct shard_config *config = &monitor->roster.config;
    for (uint32_t i = 0; i < config->count; i++) {
        bool counts = !is_whole(monitor, candidate) || (config->members[i].in_sync && i != monitor_primary_at(monitor));
        if (counts && !monitor->nodes[i].promise.is_given)
            return false;
    }
    return true;
}

void monitor_elect(const struct monitor *monitor, uint32_t candidate, struct membership *ret_roster)
{
    const struct shard_config *before = &monitor->roster.config;
    const struct promise *promise = &monitor->nodes[candidate].promise;
    struct shard_config *config = &ret_roster->config;
    bool salvages = !is_whole(monitor, candidate);
    bool untold =
        before->cause == CAUSE_UNCLEAN_FAILOVER && promise->tail.epoch < before->epoch; /* no record tells of it yet */
    *ret_roster = monitor->roster;
    config->version++;
    config->epoch = monitor->epoch;
    config->cause = salvages || untold ? CAUSE_UNCLEAN_FAILOVER : CAUSE_FAILOVER;
    config->old_primary = before->primary;
    config->primary = before->members[candidate].node;
    for (uint32_t i = 0; salvages && i < config->count; i++)
        config->members[i].in_sync = false;
    config->members[candidate] = (struct shard_member){config->primary, promise->incarnation, true};
}
