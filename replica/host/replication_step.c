/* Acts on the member's state after each event: releases committed replies, sends records to the replicas, and starts
 * the save or the link to the primary that is due. Their results are events too, so replication_save.c and
 * replication_replica.c call back into this file.
 */
#include "kvcore/base/error.h"
#include "kvcore/store/session/exec_scope.h"
#include "replica/host/replication_internal.h"

enum { COMMIT_PUSH_MS = 2 }; /* with timers in whole milliseconds, a delay of 1 could end at once */

struct log_position replication_tail(const struct replication *replication)
{
    struct log_end end = engine_log_end(replication->engine);
    return replication->member.file.is_foreign ? (struct log_position){0} : (struct log_position){end.epoch, end.index};
}

struct member_log replication_log(const struct replication *replication)
{
    return (struct member_log){.tail = replication_tail(replication),
                               .synced = engine_log_synced(replication->engine),
                               .is_complete = engine_is_complete(replication->engine)};
}

void replication_on_part_closed(void *user)
{
    struct replication *replication = user;
    if (--replication->closing > 0 || !replication->on_closed)
        return;
    buf_close(&replication->rows);
    buf_close(&replication->text);
    replication->on_closed(replication->user);
}

/* A hung replica is not waited for: if min-in-sync requires it, it would stop the large writes permanently. */
static enum backpressure backpressure_for_replicas(const struct replication *replication)
{
    enum backpressure pressure = BACKPRESSURE_NONE;
    for (const struct replica_link *link = replication->senders.first; link; link = link->next) {
        if (!link->conn || link->ack.pressure <= pressure || link->ack.disk_health == DISK_HUNG)
            continue;
        const struct shard_member *member = shard_config_find(&replication->member.shard.config, link->replica.node);
        if (member && member->in_sync)
            pressure = link->ack.pressure;
    }
    return pressure;
}

static void release_replies(struct replication *replication)
{
    const struct member *member = &replication->member;
    struct store *store = &replication->engine->store;
    const char *readonly_reason = NULL;
    if (member->rejects_writes)
        readonly_reason = !member_has_quorum(member) && member_count_in_sync(member) >= member->options.min_in_sync
                              ? MEMBER_NO_QUORUM_TEXT
                              : replication->min_in_sync_error;
    role_set_readonly(&store->role, readonly_reason);
    if (member_is_primary(member) && replication_aof_writer(replication))
        aof_writer_set_backpressure(replication_aof_writer(replication), PRESSURE_FROM_REPLICA,
                                    backpressure_for_replicas(replication));

    uint64_t committed = member_releasable_index(member, store_session_only_end(store));
    if (!committed || (member->rejects_writes && committed <= store->committed))
        return;
    uint64_t synced = member_synced_by_all(member, engine_log_synced(replication->engine));
    aof_writer_set_committed(replication_aof_writer(replication), committed, synced < committed ? synced : committed);
}

static void on_commit_timer(uv_timer_t *timer)
{
    struct replication *replication = timer->data;
    if (member_is_primary(&replication->member))
        replication_push(replication, true);
}

/* A replica applies a record only when a later message says that it is committed. Under load, the next record is that
 * message, and each commit postpones the timer. After the last write the timer sends a heartbeat early, so that readers
 * of a replica do not wait for the periodic one. */
static void schedule_commit_push(struct replication *replication)
{
    uint64_t committed = replication->member.shard.committed;
    if (!replication->senders.first || committed == replication->scheduled_commit)
        return;
    replication->scheduled_commit = committed;
    uv_timer_start(&replication->commit_timer, on_commit_timer, COMMIT_PUSH_MS, 0);
}

static void poll_forget(struct replication *replication)
{
    const struct member *member = &replication->member;
    if (!replication->pending.conn || replication->pending.op != KV_OP_FORGET)
        return;
    if (!shard_config_find(&member->file.membership.config, replication->forget_node))
        replication->host.admin_done(&replication->host, 0, "forgotten");
    else if (!member_is_primary(member) || clock_now_ms() > replication->forget_deadline_ms)
        replication->host.admin_done(
            &replication->host, KV_UNCERTAIN,
            "no quorum has saved the removal yet; try again if `kv replicas` still lists the member");
}

void replication_finish_step(struct replication *replication)
{
    replication_start_save(replication);
    if (!replication->member.in_shard)
        return;

    /* Clients are not redirected while this node may be a clone. */
    if (replication->hides_primary != replication->member.identity.is_unverified)
        replication->host.membership_changed(&replication->host);

    release_replies(replication);
    poll_forget(replication);
    if (replication->lease_expired && member_is_serving(&replication->member, clock_now_ms())) {
        replication->lease_expired = false;
        replication->server.on_lease_renewed(replication->server.user);
    }
    role_set_blocked(&replication->engine->store.role,
                     replication->member.blocked_reason[0] ? replication->member.blocked_reason : NULL);

    if (member_is_primary(&replication->member)) {
        replication_close_link(replication);
        schedule_commit_push(replication);
        return;
    }

    /* Only sub-replicas may stay connected to a replica. */
    senders_disconnect_all(&replication->senders, false);

    /* The primary attributes acknowledgements to the incarnation in the sync request, so a new incarnation needs a new
     * link. */
    const struct primary_link *link = replication->primary_link;
    if (link && link->state != PRIMARY_LINK_LOADING && replication->link_incarnation &&
        !member_can_keep_link(&replication->member, replication->link_incarnation))
        replication_close_link(replication);
    if (!replication->primary_link)
        replication_find_primary(replication);
}

void replication_push(struct replication *replication, bool with_heartbeat)
{
    const struct shard *shard = &replication->member.shard;
    struct append head = {.epoch = shard->epoch,
                          .heartbeat_ms = member_is_primary(&replication->member)
                                              ? shard_heartbeat_ms(shard, clock_now_ms())
                                              : clock_now_ms(),
                          .time_ns = engine_time_ns(replication->engine),
                          .committed = shard->committed,
                          .end = shard->tail.index,
                          .stretch_ms = shard->stretch.ms,
                          .synced_version = member_synced_version(&replication->member),
                          .acknowledged = member_acknowledged_index(&replication->member),
                          .to_sync = aof_writer_sync_wanted(replication_aof_writer(replication))};
    if (!member_is_primary(&replication->member)) { /* sub-replicas receive only committed records */
        uint64_t committed = replication->primary.committed;
        head.committed = head.end = committed < shard->tail.index ? committed : shard->tail.index;
        head.to_sync = 0;
    }
    replication->senders.forced_epoch = replication->member.file.forced_epoch;
    replication->senders.log_epoch = engine_log_end(replication->engine).epoch;
    senders_push(&replication->senders, &head, with_heartbeat);
}
