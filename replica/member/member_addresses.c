/* Applies the results of peer_search.h to this node's copy of the membership. */
#include "replica/member/member_internal.h"

bool member_has_primary(const struct member *member, int64_t now_ms)
{
    return member_is_serving(member, now_ms) || member->host->has_primary(member->host);
}

static bool is_connected(const struct member *member, uint64_t node)
{
    struct member_replica replica;
    return member->host->find_replica(member->host, node, &replica);
}

static bool has_all_peers(const struct member *member)
{
    const struct shard_config *config = &member->file.membership.config;
    for (uint32_t i = 0; member_is_primary(member) && i < config->count; i++)
        if (config->members[i].node != config->primary && !is_connected(member, config->members[i].node))
            return false;
    return member_has_primary(member, member->now_ms);
}

/* A connected replica is skipped, because it reports its address itself. */
void member_find_moved(struct member *member, struct peer_search *search, int64_t now_ms)
{
    struct membership *membership = &member->file.membership;
    member->now_ms = now_ms;
    if (!member->in_shard || member->file.is_sub || member->identity.is_unverified)
        return;
    peer_search_tick(search, membership, has_all_peers(member), now_ms);
    for (uint32_t i = 0; i < membership->config.count; i++) {
        uint64_t node = membership->config.members[i].node;
        if (is_connected(member, node) || !peer_search_correct(search, membership, i, now_ms))
            continue;
        member->corrected_in = membership->config.version;
        member_log(member, LOG_LEVEL_INFO, "member %016llx has moved to %s", (unsigned long long)node,
                   membership->addresses[i]);
        member->host->membership_changed(member->host);
    }
}
