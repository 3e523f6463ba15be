#include "replica/member/removal.h"

#include "kvcore/topology/store_register.h"

#include <string.h>

bool removal_excludes(const struct member *member, const struct removals *removals, uint64_t node)
{
    const struct shard_config *config = &member->file.membership.config;
    const struct shard_member *entry = shard_config_find(config, node);
    if (!member_is_primary(member) || !store_register_is_removed(removals->value, node))
        return false;
    /* member_count_in_sync would admit the node again while its exclusion is being proposed. */
    return !entry || !entry->in_sync || shard_config_count_in_sync(config) > member->options.min_in_sync;
}

/* Returns whether the change in flight may drop this node, because another member is connected from its address. */
static bool may_be_dropped(const struct member *member, uint64_t node)
{
    const struct membership *membership = &member->file.membership;
    const struct shard_config *proposed = &member->shard.proposed;
    const struct shard_member *entry = shard_config_find(proposed, node);
    struct member_replica other;
    for (uint32_t i = 0; proposed->version && entry && !entry->in_sync && i < proposed->count; i++)
        if (proposed->members[i].node != node &&
            member->host->find_replica(member->host, proposed->members[i].node, &other) &&
            strcmp(other.address, membership_address(membership, node)) == 0)
            return true;
    return false;
}

/* A removal is complete once the id is recorded and the membership no longer lists it. Any change of the membership can
 * complete it, for example when another node takes the member's address. An unlisted node therefore needs a read that
 * this primary sent after the last change. */
const char *removal_check_replica(const struct member *member, const struct removals *removals,
                                  const struct sync_request *replica)
{
    if (!member_is_primary(member) || !member_is_monitored(member))
        return NULL;
    if (removal_excludes(member, removals, replica->node))
        return REMOVAL_TEXT;
    if (may_be_dropped(member, replica->node)) /* its link would outlast the change, and bypass the next check */
        return "the primary is changing the membership; try again";
    bool is_current =
        removals->epoch == member->shard.epoch && removals->version == member->file.membership.config.version;
    if (replica->shard == member->file.membership.shard && !replica->is_sub && !is_current &&
        !shard_config_find(&member->file.membership.config, replica->node))
        return "the primary has not read the list of removed members from the sentinels yet";
    return NULL;
}

void removal_forget_members(struct member *member, const struct removals *removals)
{
    const struct shard_config *config = &member->file.membership.config;
    struct member_replica replica;
    for (const struct shard_member *entry = config->members; entry < config->members + config->count; entry++)
        if (!entry->in_sync && removal_excludes(member, removals, entry->node) &&
            !member->host->find_replica(member->host, entry->node, &replica))
            member_forget(member, entry->node, false);
}
