/* Records that this member's log would survive a power failure with every acknowledged write.
 *
 * A primary with the durability `synced` acknowledges a write only once every in-sync member has synced it. A member
 * that has also synced all records from before the current configuration therefore has every acknowledged write on
 * disk while that configuration lasts. The member saves that version, and the sentinels compare it with theirs.
 *
 * The level may rise during a configuration: the goal is the end of the primary's log when it first reports the
 * version, which covers every write that it has acknowledged at a lower level. The level falls only with a restart,
 * after which the node can serve only in a new configuration.
 */
#include "replica/member/member_internal.h"

uint64_t member_synced_version(const struct member *member)
{
    bool applies = member->options.syncs_writes && member_is_monitored(member) && member->shard.committed;
    return applies ? member->shard.config.version : 0;
}

uint64_t member_acknowledged_index(const struct member *member)
{
    const struct shard *shard = &member->shard;
    if (!member_synced_version(member))
        return shard->committed;
    uint64_t synced = member_synced_by_all(member, shard->synced);
    return synced < shard->first_index ? 0 : synced < shard->committed ? synced : shard->committed;
}

void synced_set_goal(struct member *member, uint64_t version, uint64_t end)
{
    if (version && version != member->sync_goal.version)
        member->sync_goal = (struct sync_goal){version, end};
}

void synced_tick(struct member *member)
{
    const struct shard *shard = &member->shard;
    const struct shard_member *self = shard_config_find(&shard->config, shard->node);
    const struct sync_goal *goal = &member->sync_goal;
    synced_set_goal(member, member_synced_version(member), shard->tail.index);
    if (goal->version != shard->config.version || goal->version == member->file.synced_version || !self ||
        !self->in_sync || self->incarnation != shard->incarnation || shard->tail.index < goal->index)
        return;
    if (shard->synced < goal->index) {
        member->host->sync(member->host);
        return;
    }
    member->file.synced_version = goal->version;
    member_save_soon(member);
}
