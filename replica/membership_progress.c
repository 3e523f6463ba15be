/* Slow and busy members: heartbeats during a long operation, and the report that a replica is too far away. The rules
 * are in shard.h. */
#include "kvcore/base/log.h"
#include "replica/membership_parts.h"

#include <stdio.h>

enum { BUSY_MS = 2 * SHARD_TICK_MS }; /* without a tick for this long, heartbeats are sent from the operation itself */

void member_on_progress(void *user)
{
    struct membership *membership = user;
    struct shard *shard = &membership->member.shard;
    int64_t now_ms = member_now_ms();
    if (!membership->member.in_shard || engine_is_loading(membership->engine) || now_ms - shard->tick_ms < BUSY_MS ||
        now_ms - membership->progress_ms < BUSY_MS)
        return;
    membership->progress_ms = now_ms;
    feeders_send_heartbeat(&membership->feeders, member_leads(&membership->member) ? shard_busy(shard, now_ms) : now_ms,
                           engine_time_ns(membership->engine));
    if (membership->upstream && !membership->member.unsaved)
        upstream_report_progress(membership->upstream, shard_extend_promise(shard, now_ms));
}

bool member_explain_slow(const struct membership *membership, const struct feeder *feeder, char text[ERROR_TEXT_BYTES])
{
    const struct shard_times *times = &membership->member.shard.times;
    int64_t round_trip_ms, required_ms = shard_required_ms(&membership->member.shard, feeder->who.node, &round_trip_ms);
    if (!required_ms)
        return false;
    int64_t advised_ms = (required_ms * 5 / 4 + 99) / 100 * 100; /* with a margin for jitter */
    bool sets_lease = times->lease_ms != times->silent_ms || feeder->ack.lease_ms != times->lease_ms;
    snprintf(text, ERROR_TEXT_BYTES,
             "too slow for the in-sync set: a heartbeat took %lld ms to return; to admit this replica, raise "
             "replica-timeout%s to %lldms on every member",
             (long long)round_trip_ms, sets_lease ? " (and primary-lease, where it is set)" : "",
             (long long)advised_ms);
    return true;
}

void member_log_slow(const struct membership *membership, struct feeder *feeder)
{
    char text[ERROR_TEXT_BYTES];
    bool is_slow = member_explain_slow(membership, feeder, text);
    if (is_slow && !feeder->is_logged_slow)
        log_warning("%s is %s", feeder->who.address, text);
    feeder->is_logged_slow = is_slow;
}
