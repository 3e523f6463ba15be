/* The invariants of a member. They relate only fields that the member itself sets, and so hold whatever its peers send
 * and whatever shard.conf contains.
 */
#include "kvcore/base/check.h"
#include "replica/member/member_internal.h"

/* A change that waits for shard.conf has a save that is due, running, or to be retried. */
static void check_save(const struct member *member)
{
    const struct member_save *save = &member->save;
    CHECK(!member->unsaved || save->is_due || save->is_running || save->error);
    CHECK(save->error >= 0 || member->unsaved);
    CHECK(save->stage != STAGED_DUE || save->is_due);
    CHECK(save->stage != STAGED_SAVING || save->is_running || save->error);
}

void member_check_invariants(const struct member *member)
{
    shard_check_invariants(&member->shard, SHARD_CHECK_RELEASE);
    check_save(member);
    CHECK(member->poll.kind != POLL_NONE || !member->poll.in_flight);
    CHECK(member->poll.in_flight <= SHARD_MEMBERS_MAX && member->poll.reply_count <= SHARD_MEMBERS_MAX);
    CHECK((member->switchover.stage == SWITCHOVER_NONE) == !member->switchover.target);
}
