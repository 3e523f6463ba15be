/* The source's side of a move; migrator.h has the picture. */
#include "kvcore/base/error.h"
#include "kvcore/store/migrate/companions.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/state/export.h"
#include "replica/migrate/migrator_internal.h"

#include <stdarg.h>
#include <stdio.h>

enum {
    WALK_BYTES = 32 << 10,      /* the target applies so much in a fraction of a millisecond */
    BATCH_BYTES = 4 << 20,      /* at most, where changes have piled up; with more the slots do not freeze */
    BATCH_BYTES_MIN = 16 << 10, /* that limit on a slow link */
    EXPIRED_MAX = 512,          /* nodes that are removed in one step */
    RECALLING_TERMS = 3,        /* a mount that is gone costs one term of its leases, and a failover another */
};

void move_forget(struct mover *mover)
{
    struct shard_runtime *cluster = &mover->store->cluster;
    wait_disown_all(&mover->move.recalls);
    export_free(mover->move.exporter);
    cluster->exporter = NULL;
    cluster->is_freezing = false;
    mover->move = (struct move){0};
    for (int i = 0; i < TRANSFERS_MAX; i++)
        mover->sendings[i].position = 0;
}

static void enter(struct mover *mover, enum move_step step)
{
    mover->move.step = step;
    mover->move.since_ms = mover->now_ms;
    if (step >= MOVE_GIVING)
        mover->swapped_ms = INT32_MIN;
    mover_wake_in(mover, 0);
}

__attribute__((format(printf, 2, 3))) static void cancel(struct mover *mover, const char *format, ...)
{
    struct shard_runtime *cluster = &mover->store->cluster;
    const struct move move = mover->move;
    va_list args;
    va_start(args, format);
    vsnprintf(cluster->failure, sizeof cluster->failure, format, args);
    va_end(args);
    cluster->failed_migration = move.number;
    move_forget(mover);
    mover->move.number = move.number;
    mover->move.to = move.to;
    enter(mover, MOVE_CANCELLING);
    store_wake(mover->store);
}

static void begin(struct mover *mover, const struct map_migration *wanted)
{
    struct store *store = mover->store;
    struct move *move = &mover->move;
    *move = (struct move){.number = wanted->number,
                          .to = wanted->to,
                          .run = mover->chance + ++mover->tags,
                          .heard_ms = mover->now_ms,
                          .batch_bytes = 2 * WALK_BYTES};
    enter(mover, MOVE_SENDING);
    if (store->state.ownership.stage == STAGE_FROZEN)
        cancel(mover, "the source has changed its primary meanwhile");
    else if (!(store->cluster.exporter = move->exporter = export_new(&store->state, &wanted->slots)))
        cancel(mover, "the source is out of memory");
}

/* --- the stream --- */

static void send_batch(struct mover *mover)
{
    struct move *move = &mover->move;
    struct export_progress progress = export_progress(move->exporter);
    struct carry carry = {
        .kind = CARRY_BATCH, .number = move->number, .run = move->run, .position = progress.acknowledged};
    struct buf companions = {0};
    if (progress.acknowledged == progress.end && move->step != MOVE_DELIVERING) {
        move->heard_ms = mover->now_ms;
        return;
    }
    if (!mover_may_send(mover, &move->errand))
        return;
    carry.effects = export_batch(move->exporter, move->step == MOVE_DELIVERING ? BATCH_BYTES : move->batch_bytes);
    move->sent_ms = mover->now_ms;
    int rc = 0;
    if (move->step == MOVE_DELIVERING && carry.position + carry.effects.len == progress.end) {
        carry.kind = CARRY_LAST;
        rc = companions_encode(&companions, mover->store,
                               &(struct migrating_set){.slots = &mover_placement(mover)->migration->slots});
        carry.companions = buf_bytes(&companions);
    }
    move->is_last = carry.kind == CARRY_LAST;
    if (rc == 0)
        mover_send(mover, &move->errand, move->to, &carry, !move->is_taken);
    buf_close(&companions);
    if (rc < 0)
        cancel(mover, "the source is out of memory");
}

/* The target has taken `bytes` in one batch. */
static void measure_link(struct mover *mover, uint64_t bytes)
{
    struct move *move = &mover->move;
    uint64_t elapsed_ms = (uint64_t)(mover->now_ms - move->sent_ms) + 1;
    uint64_t limit = bytes * (uint64_t)mover->frozen_limit_ms / 2 / elapsed_ms;
    if (limit >= bytes && limit < move->batch_bytes && bytes < BATCH_BYTES_MIN)
        return; /* a small batch shows the latency, not the bandwidth */
    move->batch_bytes = limit < BATCH_BYTES_MIN ? BATCH_BYTES_MIN : limit < BATCH_BYTES ? limit : BATCH_BYTES;
}

void move_answered(struct mover *mover, const struct carried *carried, const struct kv_reply *reply)
{
    struct move *move = &mover->move;
    struct bytes why = carried
                           ? carried->text
                           : bytes_of(reply->text[0] ? reply->text : error_text(reply->error ? reply->error : -EPROTO));
    uint64_t before = export_progress(move->exporter).acknowledged;
    snprintf(move->trouble, sizeof move->trouble, "%.*s", (int)why.len, why.len ? why.data : "");
    if (!carried)
        return;
    move->is_taken = true;
    if (carried->position > before && carried->position <= export_progress(move->exporter).end)
        measure_link(mover, carried->position - before);
    if (carried->status == CARRIED_NO)
        cancel(mover, "shard %u refuses them: %.*s", move->to, (int)why.len, why.data);
    else if (!export_acknowledge(move->exporter, carried->position))
        cancel(mover, "shard %u has lost what it had taken", move->to);
    else if (carried->status == CARRIED_YES && move->is_last)
        enter(mover, MOVE_GIVING);
    else if (carried->position > before)
        move->heard_ms = mover->now_ms;
}

/* --- the freeze --- */

static bool has_transfer(const struct mover *mover, const struct migrating_set *leaving)
{
    const struct slot_ownership *placement = mover_placement(mover);
    for (uint32_t i = 0; i < placement->intent_count; i++)
        if (store_is_leaving(mover->store, leaving, placement->intents[i].id))
            return true;
    return false;
}

/* A client may have seen that a node has expired, while its copy lives on by the target's timeline. So the stream has
 * to remove the node before the freeze. False: none can be removed. */
static bool remove_expired(struct mover *mover)
{
    struct store *store = mover->store;
    bool is_due = store_has_expired(store);
    size_t removed = store_expire(store, EXPIRED_MAX);
    if (removed)
        store_reap(store, EXPIRED_MAX);
    mover->move.has_expired = removed == EXPIRED_MAX;
    return removed || !is_due;
}

/* What keeps the slots from being frozen now; NULL: nothing. */
static const char *hindrance(struct mover *mover, const struct migrating_set *leaving, bool is_walked)
{
    struct export_progress progress = export_progress(mover->move.exporter);
    if (mover->move.recalls)
        return "a mount does not give up what it has cached";
    if (!store_end_claims_if_due(mover->store) && sessions_may_reclaim_any(&mover->store->state.sessions))
        return "clients of the last primary are still expected back";
    if (!is_walked || progress.end - progress.acknowledged > mover->move.batch_bytes)
        return "the slots change faster than the target takes them";
    if (has_transfer(mover, leaving))
        return "a file is still being renamed to another shard";
    if (mover->move.has_expired)
        return "expired keys are still being removed";
    return store_reaps(mover->store) ? "expired directories are still being removed" : NULL;
}

static void freeze(struct mover *mover, const struct migrating_set *leaving)
{
    struct store *store = mover->store;
    struct move *move = &mover->move;
    int rc = store_freeze(store);
    if (rc == 0)
        rc = store_recall(store, leaving, &move->recalls);
    if (rc < 0) {
        cancel(mover, "the source cannot freeze the slots: %s", error_text(rc));
        return;
    }
    export_finish(move->exporter);
    move->frozen_index = store->state.index;
    move->frozen_ms = mover->now_ms;
    enter(mover, MOVE_FROZEN);
}

static void try_freeze(struct mover *mover, const struct migrating_set *leaving, bool is_walked)
{
    const struct coherence *coherence = mover->store->coherence;
    int64_t waited_ms = mover->now_ms - mover->move.since_ms;
    const char *why = hindrance(mover, leaving, is_walked);
    const struct session *locker = why ? NULL : companions_hindrance(mover->store, leaving);
    if (!why && !locker) {
        locks_dismiss_leaving(mover->store, leaving);
        locker = companions_hindrance(mover->store, leaving); /* one that leaves the queue may let another in */
    }
    if (!why && !locker)
        freeze(mover, leaving);
    else if (locker && waited_ms >= MOVER_SILENT_MS)
        cancel(mover,
               "session %llu has a lock in these slots, and does not last, so the lock cannot go along; `kv locks` "
               "shows it",
               (unsigned long long)locker->id);
    else if (why && waited_ms >= MOVER_SILENT_MS + (coherence ? RECALLING_TERMS * coherence->term_ms : 0))
        cancel(mover, "%s", why);
    else
        mover_wake_in(mover, locker ? MOVER_AGAIN_MS : MOVER_POLL_MS);
}

static void advance(struct mover *mover, bool is_walked)
{
    struct move *move = &mover->move;
    const struct migrating_set leaving = {.slots = &mover_placement(mover)->migration->slots};
    if (move->step == MOVE_SENDING && is_walked && move->is_taken) {
        mover->store->cluster.is_freezing = true;
        enter(mover, MOVE_RECALLING);
        if (store_recall(mover->store, &leaving, &move->recalls) < 0)
            cancel(mover, "the source is out of memory");
    } else if (move->step == MOVE_RECALLING) {
        try_freeze(mover, &leaving, is_walked);
    } else if (move->step == MOVE_FROZEN) {
        if (mover->io->is_safe(mover->io->user, move->frozen_index) && !move->recalls)
            enter(mover, MOVE_DELIVERING);
        mover_wake_in(mover, MOVER_POLL_MS);
    }
}

static void cancel_if_overdue(struct mover *mover)
{
    const struct move *move = &mover->move;
    bool is_frozen = move->step >= MOVE_FROZEN;
    int64_t silent_ms = mover->frozen_limit_ms * MOVER_SILENT_MS / MOVER_FROZEN_MS;
    int64_t due_ms = is_frozen ? move->frozen_ms + mover->frozen_limit_ms : move->heard_ms + silent_ms;
    if (!is_frozen && move->errand.tag && move->sent_ms < due_ms)
        return; /* the batch may be on a slow link; it fails by its own timeout if no bytes arrive */
    int64_t left_ms = due_ms - mover->now_ms;
    mover_wake_in(mover, left_ms);
    if (left_ms > 0)
        return;
    if (move->step == MOVE_FROZEN)
        cancel(mover, "the slots were frozen for %lld ms, while %s", (long long)mover->frozen_limit_ms,
               move->recalls ? "a mount kept what it had cached" : "the source's log was not synced");
    else
        cancel(mover, "shard %u has not taken the slots in time: %s", move->to,
               move->trouble[0] ? move->trouble : "it does not answer");
}

void move_step(struct mover *mover)
{
    const struct slot_ownership *placement = mover_placement(mover);
    const struct map_migration *wanted =
        placement->migration && placement->migration->from == placement->number ? placement->migration : NULL;
    struct shard_runtime *cluster = &mover->store->cluster;
    struct move *move = &mover->move;
    if (move->number != (wanted ? wanted->number : 0)) {
        move_forget(mover);
        store_wake(mover->store);
        if (wanted)
            begin(mover, wanted);
    }
    if (!move->number || move->step >= MOVE_GIVING)
        return;
    if (move->step == MOVE_RECALLING && !remove_expired(mover)) {
        cancel(mover, "the source has no room to log the removal of expired keys; free space on its disk");
        return;
    }
    size_t bytes = move->errand.tag ? 2 * WALK_BYTES : WALK_BYTES; /* the next batch is made while one is under way */
    bool is_walked = export_walk(move->exporter, bytes);
    struct export_progress progress = export_progress(move->exporter);
    cluster->sent_inodes = progress.inodes;
    cluster->sent_bytes = progress.acknowledged;
    if (progress.failure) {
        cancel(mover, "%s", progress.failure);
        return;
    }
    if (!is_walked && progress.end - progress.acknowledged < bytes)
        mover_wake_in(mover, 0);
    advance(mover, is_walked);
    if (move->step < MOVE_GIVING)
        send_batch(mover);
    if (move->step < MOVE_GIVING)
        cancel_if_overdue(mover);
}
