/* Evidence that a member was rolled back to a snapshot. If its machine also runs a sentinel, the snapshot restores that
 * sentinel's votes. Together with a sentinel that was cut off, it then forms a majority that has an old membership, in
 * which outdated members are still in sync.
 *
 * The commit position: an in-sync member has every record that was committed in this epoch, unless it was rolled back.
 * A diverged member's position does not count once it is out of the in-sync set, because the shard has then continued
 * without its records.
 *
 * The register: such a majority can also overwrite the newest membership with the old one. A sentinel writes the newest
 * back once every member has replied, provided that no later epoch has begun from the old one
 * (monitor_restore_register).
 *
 * Otherwise a rollback looks like a restart, a power failure or a pause, and leaves no evidence until a newer member
 * returns. If both sides have acknowledged writes by then, that member has diverged (replica/member/member_identity.c).
 * It may not even connect to the primary, because both sides have used the same epochs and versions for different
 * memberships (monitor_has_lost_membership).
 *
 * Rejected: suspecting a member that was restarted while this sentinel could not reach it. A member that hangs and is
 * then killed looks the same, so a complete majority waited for the operator.
 */
#include "sentinel/core/monitor_internal.h"

static bool is_diverged_and_out_of_sync(const struct monitor *monitor, uint32_t i)
{
    return !monitor->membership.config.members[i].in_sync && monitor_is_diverged(monitor, i);
}

bool monitor_lacks_committed(const struct monitor *monitor, uint32_t i)
{
    const struct shard_config *config = &monitor->membership.config;
    for (uint32_t other = 0; other < config->count; other++) {
        const struct node_status *last = &monitor->nodes[other].last;
        bool is_of_this_epoch = last->shard == monitor->membership.shard && last->committed.epoch == config->epoch;
        if (!is_of_this_epoch)
            continue;
        if (is_diverged_and_out_of_sync(monitor, other))
            continue; /* the shard has continued without its records */
        if (log_position_is_after(last->committed, monitor->nodes[i].promise.tail))
            return true;
    }
    return false;
}

/* Ignores the in-sync set. After a rollback, a failover can reuse a version, so a sentinel that was down may still list
 * a diverged member as in sync. Until the next version, that sentinel may also elect the member. */
bool monitor_is_diverged(const struct monitor *monitor, uint32_t i)
{
    uint64_t node = monitor->membership.config.members[i].node;
    return monitor->nodes[i].last.diverged_node == node ||
           monitor->nodes[monitor_primary_index(monitor)].last.diverged_node == node;
}

/* A member adopts only a later epoch, or a later version of its own epoch. A sentinel adopts only a later version. */
bool monitor_has_lost_membership(const struct monitor *monitor, uint32_t i)
{
    const struct shard_config *config = &monitor->membership.config;
    const struct node_status *last = &monitor->nodes[i].last;
    bool is_tie = last->epoch == config->epoch && last->version == config->version;
    return monitor_is_ours(monitor, last) && last->version <= config->version &&
           (last->epoch > config->epoch || (is_tie && last->primary != config->primary));
}
