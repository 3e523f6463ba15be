/* Evidence that a member was rolled back to a snapshot. If its machine also runs a sentinel, the snapshot restores that
 * sentinel's votes. Together with a sentinel that was cut off, it then forms a majority that has an old membership, in
 * which outdated members are still in sync.
 *
 * A restart behind a partition: a dead process refuses connections, and a machine that has lost power returns with a
 * new incarnation. So if most members time out, and one returns as a new process with its old incarnation, their
 * machines were running while this sentinel was cut off. They may have continued without it, and only the restarted
 * member's disk says that they have not. This sentinel then takes no part in a failover until the primary replies.
 * Two kinds of members do not count. One that was shut down or has rebooted times out too, and may keep its
 * incarnation. One that stopped replying while the primary still served had a failure of its own.
 *
 * The commit position: an in-sync member has every record that was committed in this epoch, unless it was rolled back.
 * A diverged member's position does not count, because the shard has already continued without its records.
 *
 * The register: such a majority can also overwrite the newest membership with the old one. A sentinel writes the newest
 * back once every member has replied, provided that no later epoch has begun from the old one
 * (monitor_restore_register).
 *
 * A rollback with a reboot looks like a power failure, and one that includes the memory looks like a pause. Neither
 * leaves evidence until a newer member returns. If both sides have acknowledged writes by then, that member has
 * diverged (replica/member/member_identity.c). It may not even connect to the primary, because both sides have used the
 * same epochs and versions for different memberships (monitor_has_lost_membership).
 */
#include "sentinel/core/monitor_internal.h"

enum { RETURN_MS = 2 * MONITOR_TIMEOUT_MS }; /* after a partition, every running member has replied within this time */

void monitor_check_return(struct monitor *monitor, uint32_t i, const struct member_status *status)
{
    const struct shard_config *config = &monitor->membership.config;
    if (status->process == monitor->nodes[i].cut_off_process || status->incarnation != config->members[i].incarnation ||
        !status->was_killed)
        monitor->nodes[i].cut_off_process = 0;
    for (uint32_t other = 0; status->node == config->primary && other < config->count; other++)
        monitor->nodes[other].cut_off_process = 0;
}

const struct monitor_node *monitor_find_restarted(const struct monitor *monitor)
{
    const struct monitor_node *end = monitor->nodes + monitor->membership.config.count;
    for (const struct monitor_node *node = monitor->nodes; node < end; node++)
        if (node->cut_off_process && node->last.process != node->cut_off_process)
            return node;
    return NULL;
}

void monitor_check_rollback(struct monitor *monitor, int64_t now_ms)
{
    uint32_t count = monitor->membership.config.count, cut_off = 0;
    for (uint32_t i = 0; i < count; i++)
        cut_off += monitor->nodes[i].cut_off_process != 0;
    if (monitor->register_error[0])
        monitor->cut_off_ms = now_ms;
    monitor->suspects_rollback =
        cut_off > count / 2 && (now_ms - monitor->cut_off_ms < RETURN_MS || monitor_find_restarted(monitor));
}

bool monitor_lacks_committed(const struct monitor *monitor, uint32_t i)
{
    const struct shard_config *config = &monitor->membership.config;
    for (const struct monitor_node *node = monitor->nodes; node < monitor->nodes + config->count; node++)
        if (node->last.shard == monitor->membership.shard && node->last.committed.epoch == config->epoch &&
            !monitor_is_diverged(monitor, (uint32_t)(node - monitor->nodes)) &&
            log_position_is_after(node->last.committed, monitor->nodes[i].promise.tail))
            return true;
    return false;
}

bool monitor_is_diverged(const struct monitor *monitor, uint32_t i)
{
    const struct shard_member *member = &monitor->membership.config.members[i];
    return !member->in_sync && (monitor->nodes[i].last.diverged_node == member->node ||
                                monitor->nodes[monitor_primary_index(monitor)].last.diverged_node == member->node);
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
