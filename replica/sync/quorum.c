#include "replica/sync/quorum.h"

static uint32_t size_of(uint32_t set) { return (uint32_t)__builtin_popcount(set); }
static uint32_t lower(uint32_t a, uint32_t b) { return a < b ? a : b; }
static uint32_t half_of(uint32_t set) { return (size_of(set) + 1) / 2; }

static bool can_commit(uint32_t set, struct quorum quorum)
{
    return size_of(set & quorum.voters) >= (quorum.size ? quorum.size : size_of(quorum.voters));
}

static bool contains(uint32_t set, struct quorum quorum)
{
    return can_commit(set, (struct quorum){quorum.voters, lower(quorum.size, half_of(quorum.voters))});
}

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
    return (struct quorum){voters, lower(min_in_sync ? min_in_sync : 1, size_of(voters))};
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

bool quorum_can_commit(const struct membership *membership, uint32_t set)
{
    return can_commit(set, membership->quorum) && can_commit(set, membership->next_quorum);
}

bool quorum_has_all_writes(const struct membership *membership, uint32_t set)
{
    return !can_commit(~set, membership->quorum) &&
           !(membership->next_quorum.size && can_commit(~set, membership->next_quorum));
}

/* The two steps are those of Raft's joint consensus: first both quorums apply, and then only the new one. One step
 * suffices if the primary alone is a quorum. */
bool quorum_advance(struct membership *membership, struct quorum wanted, uint32_t saved, uint32_t departed)
{
    const struct quorum old = membership->quorum, next = membership->next_quorum;
    uint32_t in_sync = quorum_in_sync(membership, &membership->config);

    /* A change ends once a quorum of each side has saved it, so that every later election learns of it. A departed
     * member never votes again, so it blocks an election just like one that has saved the change. A next quorum of size
     * 0 is no new quorum: it only waits until its voters have saved `kv sentinel release`. */
    if (next.voters) {
        if (!quorum_is_met(membership, (next.size ? saved & in_sync : saved) | departed))
            return false;
        membership->quorum = next.size ? next : old;
        membership->next_quorum = (struct quorum){0};
        return true;
    }

    /* A change cannot be withdrawn, so it begins only if the in-sync members can complete it. */
    if (!contains(in_sync, wanted) || !contains(in_sync | departed, old))
        return false;

    /* The new size must also hold for earlier writes, which only the in-sync voters are known to have. With the same
     * voters, the old size holds already, so a member that falls out of sync does not lower it. */
    uint32_t copies = size_of(in_sync & wanted.voters);
    wanted.size = lower(wanted.size, wanted.voters == old.voters && old.size > copies ? old.size : copies);
    if (wanted.voters == old.voters && wanted.size == old.size)
        return false;

    if (contains(quorum_bit(membership, membership->config.primary), old))
        membership->quorum = wanted; /* every election needs the primary, which saves this version first */
    else
        membership->next_quorum = wanted;
    return true;
}
