/* Heartbeats for a member that misses its ticks because of one long operation. */
#include "replica/member/member.h"

enum { BUSY_MS = 2 * SHARD_TICK_MS }; /* without a tick for this long, heartbeats are sent from the operation itself */

bool member_report_progress(struct member *member, int64_t now_ms, struct member_heartbeats *ret_heartbeats)
{
    struct shard *shard = &member->shard;
    if (!member->in_shard || member->host->is_loading(member->host) || now_ms - shard->tick_ms < BUSY_MS ||
        now_ms - member->progress_ms < BUSY_MS)
        return false;
    member->progress_ms = now_ms;
    bool may_promise = !member->unsaved && member->host->has_primary(member->host);
    *ret_heartbeats = (struct member_heartbeats){
        .to_replicas_ms = member_is_primary(member) ? shard_mark_busy(shard, now_ms) : now_ms,
        .to_primary_ms = may_promise ? shard_extend_promise(shard, now_ms) : 0,
    };
    return true;
}
