/* Slow and busy members: heartbeats during a long operation, and the report that a replica is too far away. The rules
 * are in shard.h. */
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>

void replication_on_progress(void *user)
{
    struct replication *replication = user;
    struct member_heartbeats heartbeats;
    if (!member_report_progress(&replication->member, clock_now_ms(), &heartbeats))
        return;
    senders_send_heartbeat(&replication->senders, heartbeats.to_replicas_ms, engine_time_ns(replication->engine));
    if (heartbeats.to_primary_ms)
        primary_link_report_progress(replication->primary_link, heartbeats.to_primary_ms);
}

/* A node that has little to write has no reason to wait. Its disk has probably failed, and a failover ends that. */
void replication_on_blocked(void *user)
{
    struct replication *replication = user;
    const struct aof_writer *writer = replication_aof_writer(replication);
    if (!writer || !writer->aof)
        return;
    int64_t blocked_ms = clock_now_ms() - replication->member.shard.tick_ms;
    if (blocked_ms < disk_expected_wait_ms(aof_unsynced_bytes(writer->aof)))
        replication_on_progress(replication);
}

bool replication_explain_slow(const struct replication *replication, const struct replica_link *link,
                              char text[ERROR_TEXT_BYTES])
{
    const struct shard_times *times = &replication->member.shard.times;
    int64_t round_trip_ms,
        required_ms = shard_required_ms(&replication->member.shard, link->replica.node, &round_trip_ms);
    if (!required_ms)
        return false;
    int64_t advised_ms = (required_ms * 5 / 4 + 99) / 100 * 100; /* with a margin for jitter */
    bool sets_lease = times->lease_ms != times->timeout_ms || link->ack.lease_ms != times->lease_ms;
    bool may_stretch = replication->member.shard.keeps_min_in_sync && required_ms < STRETCH_MS_MAX;
    snprintf(text, ERROR_TEXT_BYTES,
             "too slow for the in-sync set: a heartbeat took %lld ms to return; %s raise "
             "replica-timeout%s to %lldms on every member",
             (long long)round_trip_ms,
             may_stretch ? "if all replicas stay this slow, the primary lengthens its timeouts by itself; otherwise"
                         : "to admit this replica,",
             sets_lease ? " (and primary-lease, where it is set)" : "", (long long)advised_ms);
    return true;
}

void replication_log_slow(const struct replication *replication, struct replica_link *link)
{
    char text[ERROR_TEXT_BYTES];
    bool is_slow = replication_explain_slow(replication, link, text);
    if (is_slow && !link->is_logged_slow)
        log_warning("%s is %s", link->replica.address, text);
    link->is_logged_slow = is_slow;
}
