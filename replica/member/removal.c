#include "replica/member/removal.h"

#include "kvcore/topology/store_register.h"

bool removal_excludes(const struct member *member, const struct removals *removals, uint64_t node)
{
    const struct shard_config *config = &member->file.membership.config;
    const struct shard_member *entry = shard_config_find(config, node);
    if (!member_is_primary(member) || !store_register_is_removed(removals->value, node))
        return false;
    /* member_count_in_sync would admit the node again while its exclusion is being proposed. */
    return !entry || !entry->in_sync || shard_config_count_in_sync(config) > member->options.min_in_sync;
}

/* An earlier primary forgot a member only after its id was recorded. A read in this node's own epoch therefore returns
 * every removed id that the membership no longer lists. */
const char *removal_check_replica(const struct member *member, const struct removals *removals,
                                  const struct sync_request *replica)
{
    if (!member_is_primary(member) || !member_is_monitored(member))
        return NULL;
    if (removal_excludes(member, removals, replica->node))
        return REMOVAL_TEXT;
    if (replica->shard == member->file.membership.shard && !replica->is_sub && removals->epoch != member->shard.epoch &&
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
