/* Sends the files of open intents to their targets (kvcore/store/migrate/transfer.h), each by itself. */
#include "kvcore/base/error.h"
#include "kvcore/store/migrate/companions.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/transfer.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/state/export.h"
#include "replica/migrate/migrator_internal.h"

#include <stdio.h>

enum {
    REST_MS = 20, /* after two renames have met: time for the other one */
    PAUSE_MAX_MS = 200,
    STEP_BYTES = 256 << 10, /* no further piece is packed in a step that has packed so much */
};

void sending_forget(struct sending *sending)
{
    wait_disown_all(&sending->recalls);
    *sending = (struct sending){0};
}

static void end(struct mover *mover, struct sending *sending, int error, struct bytes text)
{
    if (error == KV_BUSY || error == KV_MOVED) {
        mover->store->cluster.renames_paused = true;
        mover->rests_until_ms = mover->now_ms + (error == KV_BUSY ? REST_MS : MOVER_POLL_MS);
    }
    if (transfer_end(mover->store, sending->number, error, text) == 0)
        sending_forget(sending);
    else /* the target is asked again, and says the same */
        sending->errand.again_ms = mover->now_ms + MOVER_FROZEN_MS;
}

static void pause_sending(struct mover *mover, struct sending *sending, struct bytes why)
{
    struct shard_runtime *cluster = &mover->store->cluster;
    sending->pause_ms = sending->pause_ms ? 2 * sending->pause_ms : MOVER_POLL_MS;
    sending->errand.again_ms += sending->pause_ms;
    if (sending->pause_ms < PAUSE_MAX_MS / 2)
        return;
    sending->pause_ms = PAUSE_MAX_MS / 2;
    snprintf(cluster->rename_error, sizeof cluster->rename_error, "shard %u does not take a file: %.*s",
             slot_ownership_intent(mover_placement(mover), sending->number)->to, (int)why.len, why.data);
}

void sending_answered(struct mover *mover, struct sending *sending, const struct carried *carried,
                      const struct kv_reply *reply)
{
    if (reply->error == -ENOSPC || reply->error == -EDQUOT)
        sending->given_up = reply->error;
    if (!carried || carried->status == CARRIED_LATER) {
        pause_sending(mover, sending,
                      carried ? carried->text : bytes_of(reply->text[0] ? reply->text : error_text(reply->error)));
        sending->probes = !carried;
        return;
    }
    if (sending->probes) {
        sending->probes = false;
        return;
    }
    if (carried->status == CARRIED_MORE) {
        sending->piece = carried->position;
        sending->pause_ms = 0;
        return;
    }
    end(mover, sending, carried->error == KV_BUSY && sending->given_up ? sending->given_up : carried->error,
        carried->text);
}

static int recall(struct mover *mover, const struct rename_intent *intent, struct sending *sending)
{
    return store_recall(mover->store, &(struct migrating_set){.id = intent->id}, &sending->recalls);
}

/* The place of an intent, which is taken if it has none yet. NULL: out of memory. */
static struct sending *find_or_begin(struct mover *mover, const struct rename_intent *intent)
{
    struct sending *free_one = NULL;
    for (struct sending *sending = mover->sendings; sending < mover->sendings + TRANSFERS_MAX; sending++) {
        if (sending->number == intent->number)
            return sending;
        free_one = free_one || sending->number ? free_one : sending;
    }
    if (!transfer_is_readable(mover->store, intent) && recall(mover, intent, free_one) < 0)
        return NULL;
    free_one->number = intent->number;
    free_one->index = mover->store->state.index;
    free_one->position =
        mover->move.exporter && mover->move.to == intent->to ? export_progress(mover->move.exporter).end : 0;
    return free_one;
}

static bool is_ready(struct mover *mover, const struct rename_intent *intent, struct sending *sending)
{
    struct store *store = mover->store;
    const struct exporter *exporter = mover->move.exporter;
    locks_dismiss_leaving(store, &(struct migrating_set){.id = intent->id});
    /* it was waiting when the intent began */
    if (companions_hindrance(store, &(struct migrating_set){.id = intent->id}))
        sending->given_up = -EXDEV;
    if (!mover->io->is_safe(mover->io->user, sending->index) || sending->recalls)
        return false;
    if (exporter && export_progress(exporter).acknowledged < sending->position)
        return false;
    return store_end_claims_if_due(store) || !sessions_may_reclaim_lock(&store->state.sessions, intent->id);
}

/* Returns how many bytes it has packed. */
static uint64_t send_file(struct mover *mover, const struct rename_intent *intent, struct sending *sending)
{
    struct buf bytes = {0};
    struct carry carry = {.kind = CARRY_MAP};
    uint64_t position = sending->given_up ? CARRIED_DECIDED : sending->piece;
    int rc = sending->probes ? 0 : transfer_pack(mover->store, intent, position, &bytes, &carry);
    uint64_t packed = bytes.len;
    bool is_last = rc == 0 && carry.id && !carry.next;
    if (is_last && transfer_is_readable(mover->store, intent)) { /* it is packed again when no cache has the file */
        rc = recall(mover, intent, sending);
        if (rc == 0)
            transfer_hide(mover->store, intent->number);
        mover_wake_in(mover, rc == 0 ? 0 : MOVER_AGAIN_MS);
    } else {
        if (rc == 0)
            mover_send(mover, &sending->errand, intent->to, &carry, false);
        else
            mover_wake_in(mover, MOVER_AGAIN_MS);
        sending->probes |= !sending->errand.tag;
    }
    buf_close(&bytes);
    return packed;
}

static void end_rest(struct mover *mover)
{
    struct shard_runtime *cluster = &mover->store->cluster;
    if (cluster->renames_paused && mover->now_ms < mover->rests_until_ms) {
        mover_wake_in(mover, mover->rests_until_ms - mover->now_ms);
    } else if (cluster->renames_paused) {
        cluster->renames_paused = false;
        store_wake(mover->store);
    }
}

void sendings_step(struct mover *mover)
{
    const struct slot_ownership *placement = mover_placement(mover);
    uint64_t packed = 0;
    if (!placement->intent_count)
        mover->store->cluster.rename_error[0] = '\0';
    for (uint32_t i = placement->intent_count; i-- > 0;) {
        const struct rename_intent *intent = &placement->intents[i];
        struct sending *sending = find_or_begin(mover, intent);
        if (sending && !mover_may_send(mover, &sending->errand))
            continue;
        if (sending &&
            !slot_map_shard(placement->map, intent->to)) /* removed by force: to keep the file loses nothing */
            end(mover, sending, KV_MOVED, (struct bytes){0});
        else if (!sending || !is_ready(mover, intent, sending) || packed >= STEP_BYTES)
            mover_wake_in(mover, MOVER_POLL_MS);
        else
            packed += send_file(mover, intent, sending);
    }
    end_rest(mover);
}
