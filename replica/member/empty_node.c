#include "replica/member/empty_node.h"

#include "replica/member/member.h"

enum empty_node_state empty_node_initial_state(const struct empty_node_settings *settings)
{
    if (settings->shard_member != TRISTATE_UNSET)
        return settings->shard_member == TRISTATE_YES ? EMPTY_AWAITS_OPERATOR : EMPTY_NOT_WAITING;
    return settings->has_log && settings->has_fixed_address && !settings->has_seeds ? EMPTY_AWAITS_POLL
                                                                                    : EMPTY_NOT_WAITING;
}

bool empty_node_is_expected(const struct status_request *poll, uint64_t shard)
{
    if (!poll->membership.shard)
        return poll->expects_slot_owner;
    return poll->membership.shard != shard && !poll->leaving_node;
}

bool empty_node_should_probe(const struct member *member, int64_t now_ms)
{
    if (!member->in_shard || member->file.is_sub)
        return false;

    /* A replica leaves the probes to its primary, which knows the members that are connected. */
    return member_is_primary(member) || !member_has_primary(member, now_ms);
}
