/* The source side of a slot migration. migrator.h has the state diagram. */
#include "kvcore/base/error.h"
#include "kvcore/store/migrate/attr_handoff.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/lock_handoff.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/state/export.h"
#include "replica/migrate/migrator_internal.h"

#include <stdarg.h>
#include <stdio.h>

enum {
    WALK_BYTES = 32 << 10,      /* the target applies this much in a fraction of a millisecond */
    BATCH_BYTES = 4 << 20,      /* the largest batch; the slots are not frozen while the backlog exceeds it */
    BATCH_BYTES_MIN = 16 << 10, /* the lower bound of that limit, on a slow link */
    EXPIRED_MAX = 512,          /* inodes removed in one step */
    RECALLING_LEASES = 3,       /* a dead mount costs one lease duration, and a failover another */
};

void migration_reset(struct migrator *migrator)
{
    struct shard_runtime *runtime = &migrator->store->runtime;
    wait_disown_all(&migrator->migration.recalls);
    export_free(migrator->migration.exporter);
    runtime->exporter = NULL;
    runtime->is_freezing = false;
    migrator->migration = (struct migration){0};
    for (int i = 0; i < CROSS_RENAMES_MAX; i++)
        migrator->renames[i].position = 0;
}

static void enter(struct migrator *migrator, enum migration_phase phase)
{
    migrator->migration.phase = phase;
    migrator->migration.since_ms = migrator->now_ms;
    if (phase >= MIGRATION_COMMITTING)
        migrator->swapped_ms = INT32_MIN;
    migrator_wake_in(migrator, 0);
}

__attribute__((format(printf, 2, 3))) static void cancel(struct migrator *migrator, const char *format, ...)
{
    struct shard_runtime *runtime = &migrator->store->runtime;
    const struct migration migration = migrator->migration;
    va_list args;
    va_start(args, format);
    vsnprintf(runtime->failure, sizeof runtime->failure, format, args);
    va_end(args);
    runtime->failed_migration = migration.number;
    migration_reset(migrator);
    migrator->migration.number = migration.number;
    migrator->migration.to = migration.to;
    enter(migrator, MIGRATION_CANCELLING);
    store_wake_parked(migrator->store);
}

static void begin(struct migrator *migrator, const struct map_migration *wanted)
{
    struct store *store = migrator->store;
    struct migration *migration = &migrator->migration;
    *migration = (struct migration){.number = wanted->number,
                                    .to = wanted->to,
                                    .run = migrator->seed + ++migrator->tags,
                                    .progress_ms = migrator->now_ms,
                                    .batch_bytes = 2 * WALK_BYTES};
    enter(migrator, MIGRATION_SENDING);
    if (store->state.ownership.stage == STAGE_FROZEN)
        cancel(migrator, "the source has changed its primary during the migration");
    else if (!(store->runtime.exporter = migration->exporter = export_new(&store->state, &wanted->slots)))
        cancel(migrator, "the source is out of memory");
}

/* --- the stream --- */

static void send_batch(struct migrator *migrator)
{
    struct migration *migration = &migrator->migration;
    struct export_progress progress = export_progress(migration->exporter);
    struct migrate_request request = {.kind = MIGRATE_BATCH,
                                      .number = migration->number,
                                      .attempt = migration->run,
                                      .position = progress.acknowledged};
    struct buf handoff = {0}, attrs = {0};
    if (progress.acknowledged == progress.end && migration->phase != MIGRATION_DELIVERING) {
        migration->progress_ms = migrator->now_ms;
        return;
    }
    if (!migrator_can_send(migrator, &migration->rpc))
        return;
    request.effects = export_batch(migration->exporter,
                                   migration->phase == MIGRATION_DELIVERING ? BATCH_BYTES : migration->batch_bytes);
    migration->sent_ms = migrator->now_ms;
    int rc = 0;
    if (migration->phase == MIGRATION_DELIVERING && request.position + request.effects.len == progress.end) {
        request.kind = MIGRATE_LAST;
        rc = lock_handoff_encode(&handoff, migrator->store,
                                 &(struct migrating_set){.slots = &migrator_ownership(migrator)->migration->slots});
        if (rc == 0)
            rc = attr_handoff_encode(&attrs, migrator->store);
        request.handoff = buf_bytes(&handoff);
        request.attrs = buf_bytes(&attrs);
    }
    migration->is_last = request.kind == MIGRATE_LAST;
    if (rc == 0)
        migrator_send(migrator, &migration->rpc, migration->to, &request, !migration->has_replied);
    buf_close(&handoff);
    buf_close(&attrs);
    if (rc < 0)
        cancel(migrator, "the source is out of memory");
}

/* Adjusts the batch size after the target has accepted `bytes` in one batch. */
static void measure_link(struct migrator *migrator, uint64_t bytes)
{
    struct migration *migration = &migrator->migration;
    uint64_t elapsed_ms = (uint64_t)(migrator->now_ms - migration->sent_ms) + 1;
    uint64_t limit = bytes * (uint64_t)migrator->frozen_limit_ms / 2 / elapsed_ms;
    if (limit >= bytes && limit < migration->batch_bytes && bytes < BATCH_BYTES_MIN)
        return; /* a small batch shows the latency, not the bandwidth */
    migration->batch_bytes = limit < BATCH_BYTES_MIN ? BATCH_BYTES_MIN : limit < BATCH_BYTES ? limit : BATCH_BYTES;
}

/* Records how much of the stream the target has. Begins the commit once the target has confirmed the last batch, and
 * cancels the migration if the target has rejected or lost data. */
void migration_handle_reply(struct migrator *migrator, const struct migrate_reply *result, const struct kv_reply *reply)
{
    struct migration *migration = &migrator->migration;
    struct bytes reason =
        result ? result->text
               : bytes_of(reply->text[0] ? reply->text : error_text(reply->error ? reply->error : -EPROTO));
    uint64_t before = export_progress(migration->exporter).acknowledged;

    /* A failed RPC cancels nothing: the batch is sent again, and cancel_if_overdue reports the last reason. */
    snprintf(migration->last_error, sizeof migration->last_error, "%.*s", (int)reason.len,
             reason.len ? reason.data : "");
    if (!result)
        return;

    migration->has_replied = true;
    if (result->position > before && result->position <= export_progress(migration->exporter).end)
        measure_link(migrator, result->position - before);

    /* The target confirms the last batch only once it has synced all data, so only that reply allows the commit. */
    if (result->status == MIGRATE_REPLY_REJECTED)
        cancel(migrator, "shard %u rejects the slots: %.*s", migration->to, (int)reason.len, reason.data);
    else if (!export_acknowledge(migration->exporter, result->position))
        cancel(migrator, "shard %u has lost data that it had acknowledged", migration->to);
    else if (result->status == MIGRATE_REPLY_OK && migration->is_last)
        enter(migrator, MIGRATION_COMMITTING);
    else if (result->position > before)
        migration->progress_ms = migrator->now_ms;
}

/* --- the freeze --- */

static bool has_rename(const struct migrator *migrator, const struct migrating_set *migrating)
{
    const struct slot_ownership *ownership = migrator_ownership(migrator);
    for (uint32_t i = 0; i < ownership->intent_count; i++)
        if (store_is_migrating(migrator->store, migrating, ownership->intents[i].id))
            return true;
    return false;
}

/* A client may have seen an inode expire while its copy is still live by the target's expiry clock. So the stream must
 * remove the inode before the freeze. Returns false if expired inodes exist and none could be removed. */
static bool remove_expired(struct migrator *migrator)
{
    struct store *store = migrator->store;
    bool is_due = store_has_expired(store);
    size_t removed = store_expire(store, EXPIRED_MAX);
    if (removed)
        store_reap(store, EXPIRED_MAX);
    migrator->migration.has_expired = removed == EXPIRED_MAX;
    return removed || !is_due;
}

static bool awaits_reclaims(struct store *store)
{
    return !store_end_grace_if_due(store) && sessions_may_reclaim_any(&store->state.sessions);
}

/* Blocks new cross-shard renames from the slots, but not in the grace period, which a dead mount extends to a lease. */
static void block_renames(struct store *store) { store->runtime.is_freezing |= !awaits_reclaims(store); }

/* Returns the reason why the slots cannot be frozen now, or NULL if they can. */
static const char *freeze_blocker(struct migrator *migrator, const struct migrating_set *migrating, bool is_walked)
{
    struct export_progress progress = export_progress(migrator->migration.exporter);
    if (migrator->migration.recalls)
        return "a mount does not acknowledge the recall of its cached data";
    if (awaits_reclaims(migrator->store))
        return "clients of the previous primary may still reclaim their state";
    if (!is_walked || progress.end - progress.acknowledged > migrator->migration.batch_bytes)
        return "the slots are written faster than the target can import them";
    if (has_rename(migrator, migrating))
        return "a file is still being renamed to another shard";
    if (migrator->store->runtime.is_paused_for_dump)
        return "a dump is waiting for another shard";
    if (migrator->migration.has_expired)
        return "expired keys are still being removed";
    return store_is_reaping(migrator->store) ? "expired directories are still being removed" : NULL;
}

static void freeze(struct migrator *migrator, const struct migrating_set *migrating)
{
    struct store *store = migrator->store;
    struct migration *migration = &migrator->migration;
    int rc = store_freeze(store);
    if (rc == 0)
        rc = lock_handoff_recall_leases(store, migrating, &migration->recalls);
    if (rc < 0) {
        cancel(migrator, "the source cannot freeze the slots: %s", error_text(rc));
        return;
    }
    export_finish(migration->exporter);
    migration->frozen_index = store->state.index;
    migration->frozen_ms = migrator->now_ms;
    enter(migrator, MIGRATION_FROZEN);
}

/* Freezes the slots if nothing prevents that. Otherwise tries again later, or cancels the migration after a timeout. */
static void try_freeze(struct migrator *migrator, const struct migrating_set *migrating, bool is_walked)
{
    const struct coherence *coherence = migrator->store->coherence;
    int64_t waited_ms = migrator->now_ms - migrator->migration.since_ms;

    /* New renames from the slots could otherwise delay the freeze indefinitely. */
    block_renames(migrator->store);
    const char *reason = freeze_blocker(migrator, migrating, is_walked);
    const struct session *locker = reason ? NULL : lock_handoff_blocker(migrator->store, migrating);

    /* Waiting lock requests are failed only when the freeze is otherwise possible. Their clients resend them. */
    if (!reason && !locker) {
        store_cancel_migrating_locks(migrator->store, migrating);
        /* removing a waiter may grant the lock to another */
        locker = lock_handoff_blocker(migrator->store, migrating);
    }

    /* The timeout for a blocker includes several leases, because a dead mount holds up a recall until its lease
     * ends. */
    if (!reason && !locker)
        freeze(migrator, migrating);
    else if (locker && waited_ms >= MIGRATOR_TIMEOUT_MS)
        cancel(migrator,
               "session %llu holds a lock in these slots and is not resumable, so the lock cannot migrate; `kv locks` "
               "shows it",
               (unsigned long long)locker->id);
    else if (reason && waited_ms >= MIGRATOR_TIMEOUT_MS + (coherence ? RECALLING_LEASES * coherence->lease_ms : 0))
        cancel(migrator, "%s", reason);
    else
        migrator_wake_in(migrator, locker ? MIGRATOR_RETRY_MS : MIGRATOR_POLL_MS);
}

static void advance(struct migrator *migrator, bool is_walked)
{
    struct migration *migration = &migrator->migration;
    const struct migrating_set migrating = {.slots = &migrator_ownership(migrator)->migration->slots};
    if (migration->phase == MIGRATION_SENDING && is_walked && migration->has_replied) {
        block_renames(migrator->store);
        enter(migrator, MIGRATION_RECALLING);
        if (lock_handoff_recall_leases(migrator->store, &migrating, &migration->recalls) < 0)
            cancel(migrator, "the source is out of memory");
    } else if (migration->phase == MIGRATION_RECALLING) {
        try_freeze(migrator, &migrating, is_walked);
    } else if (migration->phase == MIGRATION_FROZEN) {
        if (migrator->host->is_durable(migrator->host->user, migration->frozen_index) && !migration->recalls)
            enter(migrator, MIGRATION_DELIVERING);
        migrator_wake_in(migrator, MIGRATOR_POLL_MS);
    }
}

static void cancel_if_overdue(struct migrator *migrator)
{
    const struct migration *migration = &migrator->migration;
    bool is_frozen = migration->phase >= MIGRATION_FROZEN;
    int64_t timeout_ms = migrator->frozen_limit_ms * MIGRATOR_TIMEOUT_MS / MIGRATOR_FROZEN_MS;
    int64_t due_ms = is_frozen ? migration->frozen_ms + migrator->frozen_limit_ms : migration->progress_ms + timeout_ms;
    if (!is_frozen && migration->rpc.tag && migration->sent_ms < due_ms)
        return; /* the batch may be on a slow link; it fails by its own timeout if no bytes arrive */
    int64_t left_ms = due_ms - migrator->now_ms;
    migrator_wake_in(migrator, left_ms);
    if (left_ms > 0)
        return;
    if (migration->phase == MIGRATION_FROZEN)
        cancel(migrator, "the slots were frozen for %lld ms, while %s", (long long)migrator->frozen_limit_ms,
               migration->recalls ? "a mount did not acknowledge a recall" : "the source's log was not synced");
    else
        cancel(migrator, "shard %u has not imported the slots in time: %s", migration->to,
               migration->last_error[0] ? migration->last_error : "it does not reply");
}

/* Advances the migration that the slot map assigns to this shard as its source, up to the compare-and-swap that ends
 * it. */
void migration_step(struct migrator *migrator)
{
    const struct slot_ownership *ownership = migrator_ownership(migrator);
    const struct map_migration *wanted =
        ownership->migration && ownership->migration->from == ownership->number ? ownership->migration : NULL;
    struct shard_runtime *runtime = &migrator->store->runtime;
    struct migration *migration = &migrator->migration;

    /* The slot map alone begins and ends a migration. Requests that were parked for the previous one can then
     * proceed. */
    if (migration->number != (wanted ? wanted->number : 0)) {
        migration_reset(migrator);
        store_wake_parked(migrator->store);
        if (wanted)
            begin(migrator, wanted);
    }

    /* From COMMITTING on, only the register is left to change, which poll_register does. */
    if (!migration->number || migration->phase >= MIGRATION_COMMITTING)
        return;

    /* The stream has only the bytes in memory, and an upload may complete at any time. */
    if (migrator->store->tier || migrator->store->state.tree->cold.objects.count) {
        cancel(migrator, "the source has a bucket, so its slots cannot migrate; stop using the bucket first");
        return;
    }
    if (migration->phase == MIGRATION_RECALLING && !remove_expired(migrator)) {
        cancel(migrator, "the source has no space to log the removal of expired keys; free space on its disk");
        return;
    }

    size_t bytes = migration->rpc.tag ? 2 * WALK_BYTES : WALK_BYTES; /* build the next batch while one is in flight */
    bool is_walked = export_walk(migration->exporter, bytes);
    struct export_progress progress = export_progress(migration->exporter);
    runtime->sent_inodes = progress.inodes;
    runtime->sent_bytes = progress.acknowledged;
    if (progress.failure) {
        cancel(migrator, "%s", progress.failure);
        return;
    }

    /* The walk continues at once only while the backlog is small. Otherwise the target's next reply triggers it. */
    if (!is_walked && progress.end - progress.acknowledged < bytes)
        migrator_wake_in(migrator, 0);

    /* Each of these calls may cancel the migration, which frees the exporter. */
    advance(migrator, is_walked);
    if (migration->phase < MIGRATION_COMMITTING)
        send_batch(migrator);
    if (migration->phase < MIGRATION_COMMITTING)
        cancel_if_overdue(migrator);
}
