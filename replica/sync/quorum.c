#include "replica/sync/quorum.h"

static uint32_t size_of(uint32_t set) { return (uint32_t)__builtin_popcount(set); }
static bool contains(uint32_t set, struct quorum quorum) { return size_of(set & quorum.voters) >= quorum.size; }

uint32_t quorum_bit(const struct membership *membership, uint64_t node)
{
    const struct shard_member *member = shard_config_find(&membership->config, node);
    return member ? 1u << (member - membership->config.members) : 0;
}

uint32_t quorum_in_sync(const struct membership *membership, const struct shard_config *config)
{
    uint32_t set = 0;
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync)
            set |= quorum_bit(membership, config->members[i].node);
    return set;
}

struct quorum quorum_make(uint32_t voters, uint32_t min_in_sync)
{
    uint32_t half = (size_of(voters) + 1) / 2, size = min_in_sync ? min_in_sync : 1;
    return (struct quorum){voters, size < half ? size : half};
}

void quorum_set_default(struct membership *membership, uint32_t min_in_sync)
{
    if (!membership->quorum.size)
        membership->quorum = quorum_make((1u << membership->config.count) - 1, min_in_sync);
}

bool quorum_is_met(const struct membership *membership, uint32_t set)
{
    return contains(set, membership->quorum) && contains(set, membership->next_quorum);
}

bool quorum_can_elect(const struct membership *membership, uint32_t set)
{
    return !contains(~set, membership->quorum) &&
           !(membership->next_quorum.size && contains(~set, membership->next_quorum));
}

bool quorum_advance(struct membership *membership, struct quorum wanted, uint32_t saved)
{
    uint32_t in_sync = quorum_in_sync(membership, &membership->config);
    if (membership->next_quorum.size) {
        if (!quorum_is_met(membership, saved & in_sync))
            return false;
        membership->quorum = membership->next_quorum;
        membership->next_quorum = (struct quorum){0};
        return true;
    }
    /* A change cannot be withdrawn, so it begins only if the in-sync members can complete it. */
    if ((wanted.voters == membership->quorum.voters && wanted.size == membership->quorum.size) ||
        !contains(in_sync, wanted) || !contains(in_sync, membership->quorum))
        return false;
    if (contains(quorum_bit(membership, membership->config.primary), membership->quorum))
        membership->quorum = wanted; /* every election needs the primary, which saves this version first */
    else
        membership->next_quorum = wanted;
    return true;
}
