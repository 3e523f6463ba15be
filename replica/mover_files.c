/* Sends the files of open intents to their targets (kvcore/store/transfer.h), each by itself. */
#include "kvcore/base/error.h"
#include "kvcore/store/companions.h"
#include "kvcore/store/export.h"
#include "kvcore/store/transfer.h"
#include "replica/mover_parts.h"

enum { REST_MS = 20 }; /* after two renames have met: time for the other one */

void sending_forget(struct sending *sending)
{
    wait_disown_all(&sending->recalls);
    *sending = (struct sending){0};
}

static void end(struct mover *mover, struct sending *sending, int error, struct bytes text)
{
    if (error == KV_BUSY || error == KV_MOVED) {
        mover->store->cluster.rests = true;
        mover->rests_until_ms = mover->now_ms + (error == KV_BUSY ? REST_MS : MOVER_POLL_MS);
    }
    if (transfer_end(mover->store, sending->number, error, text) == 0)
        sending_forget(sending);
    else /* the target is asked again, and says the same */
        sending->errand.again_ms = mover->now_ms + MOVER_FROZEN_MS;
}

void sending_answered(struct mover *mover, struct sending *sending, const struct carried *carried,
                      const struct kv_reply *reply)
{
    if (reply->error == -ENOSPC || reply->error == -EDQUOT)
        sending->given_up = reply->error;
    if (!carried || carried->status == CARRIED_LATER)
        return;
    end(mover, sending, carried->error == -ENOENT && sending->given_up ? sending->given_up : carried->error,
        carried->text);
}

/* The place of an intent, which is taken if it has none yet. NULL: out of memory. */
static struct sending *find_or_begin(struct mover *mover, const struct intent *intent)
{
    struct sending *free_one = NULL;
    for (struct sending *sending = mover->sendings; sending < mover->sendings + TRANSFERS_MAX; sending++) {
        if (sending->number == intent->number)
            return sending;
        free_one = free_one || sending->number ? free_one : sending;
    }
    if (store_recall(mover->store, &(struct leaving){.id = intent->id}, &free_one->recalls) < 0)
        return NULL;
    free_one->number = intent->number;
    free_one->index = mover->store->state.index;
    free_one->position =
        mover->move.export && mover->move.to == intent->to ? export_progress(mover->move.export).end : 0;
    return free_one;
}

static bool is_ready(struct mover *mover, const struct intent *intent, const struct sending *sending)
{
    struct store *store = mover->store;
    const struct export *export = mover->move.export;
    companions_dismiss_waiting(store, &(struct leaving){.id = intent->id});
    if (!mover->io->is_safe(mover->io->user, sending->index) || sending->recalls)
        return false;
    if (export && export_progress(export).acknowledged < sending->position)
        return false;
    return store_end_claims_if_due(store) || !sessions_may_claim_lock(&store->state.sessions, intent->id);
}

static void send_file(struct mover *mover, const struct intent *intent, struct sending *sending)
{
    struct buf bytes = {0};
    struct carry carry = {0};
    int rc = transfer_pack(mover->store, intent, &bytes, &carry);
    if (sending->given_up)
        carry.effects = carry.companions = (struct bytes){0};
    if (rc == 0)
        mover_send(mover, &sending->errand, intent->to, &carry, false);
    else
        mover_wake_in(mover, MOVER_AGAIN_MS);
    buf_close(&bytes);
}

static void end_rest(struct mover *mover)
{
    struct cluster *cluster = &mover->store->cluster;
    if (cluster->rests && mover->now_ms < mover->rests_until_ms) {
        mover_wake_in(mover, mover->rests_until_ms - mover->now_ms);
    } else if (cluster->rests) {
        cluster->rests = false;
        store_wake(mover->store);
    }
}

void sendings_step(struct mover *mover)
{
    const struct placement *placement = mover_placement(mover);
    for (uint32_t i = placement->intent_count; i-- > 0;) {
        const struct intent *intent = &placement->intents[i];
        struct sending *sending = find_or_begin(mover, intent);
        if (sending && !mover_may_send(mover, &sending->errand))
            continue;
        if (sending &&
            !slot_map_shard(placement->map, intent->to)) /* removed by force: to keep the file loses nothing */
            end(mover, sending, KV_MOVED, (struct bytes){0});
        else if (sending && is_ready(mover, intent, sending))
            send_file(mover, intent, sending);
        else
            mover_wake_in(mover, MOVER_POLL_MS);
    }
    end_rest(mover);
}
