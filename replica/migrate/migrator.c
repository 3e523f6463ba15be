/* The mover's steps, its messages, and its dealings with the register. */
#include "kvcore/base/error.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/sweep.h"
#include "kvcore/store/ops/exec_carry.h"
#include "replica/migrate/migrator_internal.h"

#include <stdlib.h>

enum {
    SWEEP_NODES = 256,
    SWEEP_FULL_MS = 1000,
    STALLED_POLL_MS = 1000,
    READ_MOVING_MS = 500,
    READ_ARRIVED_MS = 100, /* the source tells the target; this is in case it has failed */
    READ_BEHIND_MS = 100,  /* while clients name a shard that the map lacks */
    HEDGE_MS = 150,        /* then a swap goes to another sentinel as well */
    CONSULTS_MAX = 3,
    REGISTER_FAILED_MS = 50,
    ADDRESSES_MS = 500,
    TELLS_MAX = 5,
};

struct mover *mover_new(struct store *store, const struct mover_io *io, uint64_t chance)
{
    struct mover *mover = calloc(1, sizeof *mover);
    if (mover)
        *mover = (struct mover){.store = store,
                                .io = io,
                                .chance = chance,
                                .frozen_limit_ms = MOVER_FROZEN_MS,
                                .term = store->cluster.promotions,
                                .consulted_ms = INT32_MIN,
                                .swapped_ms = INT32_MIN};
    return mover;
}

void mover_set_frozen_ms(struct mover *mover, int64_t frozen_ms) { mover->frozen_limit_ms = frozen_ms; }

static void forget(struct mover *mover)
{
    move_forget(mover);
    for (int i = 0; i < TRANSFERS_MAX; i++)
        sending_forget(&mover->sendings[i]);
    mover->store->cluster.renames_paused = false;
    mover->tells_left = 0;
    mover->consulted_ms = INT32_MIN;
    mover->term = mover->store->cluster.promotions;
}

void mover_free(struct mover *mover)
{
    if (!mover)
        return;
    forget(mover);
    free(mover->addresses);
    free(mover);
}

void mover_locate(struct mover *mover, const char *addresses)
{
    if (addresses && mover->addresses && strcmp(addresses, mover->addresses) == 0)
        return;
    free(mover->addresses);
    mover->addresses = addresses ? strdup(addresses) : NULL;
}

/* May the mover act? If its term is over, it forgets that. */
static bool is_at_work(struct mover *mover)
{
    const struct store *store = mover->store;
    bool works = !store->follows && !store->loading && store->state.ownership.map;
    if (!works || mover->term != store->cluster.promotions)
        forget(mover);
    return works;
}

void mover_wake_in(struct mover *mover, int64_t ms)
{
    ms = ms > 0 ? ms : 0;
    mover->wake_ms = ms < mover->wake_ms ? ms : mover->wake_ms;
}

/* --- other shards --- */

bool mover_may_send(struct mover *mover, const struct errand *errand)
{
    if (!errand->tag && mover->now_ms < errand->again_ms)
        mover_wake_in(mover, errand->again_ms - mover->now_ms);
    return !errand->tag && mover->now_ms >= errand->again_ms;
}

void mover_send(struct mover *mover, struct errand *errand, uint32_t to, struct carry *carry, bool with_map)
{
    const struct store *store = mover->store;
    const struct slot_ownership *placement = mover_placement(mover);
    const struct map_shard *shard = slot_map_shard(placement->map, to);
    struct buf map = {0}, message = {0};
    int rc = !shard ? -ENOENT : with_map ? slot_map_encode(&map, placement->map) : 0;
    carry->cluster = placement->map->cluster;
    carry->from = placement->number;
    carry->to = to;
    carry->map_version = placement->map->version;
    carry->map = buf_bytes(&map);
    carry->version = state_version(&store->state, store->state.index);
    carry->timeline_ns = expiry_clock_now_ns(&store->timeline, clock_mono_ms(store->options.clock));
    if (rc == 0)
        rc = carry_encode(&message, carry);
    if (rc == 0)
        rc = mover->io->carry(mover->io->user, shard, buf_bytes(&message),
                              carry->kind == CARRY_LAST || (carry->kind == CARRY_FILE && !carry->next), ++mover->tags);
    buf_close(&map);
    buf_close(&message);
    errand->tag = rc == 0 ? mover->tags : 0;
    errand->again_ms = rc == 0 ? 0 : mover->now_ms + MOVER_AGAIN_MS;
    if (rc < 0)
        mover_wake_in(mover, MOVER_AGAIN_MS);
}

/* Is this the errand's answer? Then the next message may follow, after a pause if this one has failed. */
static bool ends(struct mover *mover, struct errand *errand, uint64_t tag, const struct carried *carried)
{
    if (errand->tag != tag)
        return false;
    errand->tag = 0;
    errand->again_ms = mover->now_ms + (!carried                           ? MOVER_AGAIN_MS
                                        : carried->status == CARRIED_LATER ? 2 * MOVER_POLL_MS
                                                                           : 0);
    return true;
}

void mover_carried(struct mover *mover, uint64_t tag, const struct kv_reply *reply, int64_t now_ms)
{
    static const struct kv_reply no_lease = {.error = KV_BUSY, .text = "this primary waits for its lease"};
    struct carried decoded;
    mover->now_ms = now_ms;
    if (!is_at_work(mover))
        return;
    if (!reply->error && !store_may_log(mover->store)) /* handled as a lost reply: the message is sent again */
        reply = &no_lease;
    const struct carried *carried =
        !reply->error && carried_decode(kv_reply_bytes(reply), &decoded) == 0 ? &decoded : NULL;
    if (carried && carried->map.len)
        (void)store_adopt_map(mover->store, carried->map);
    if (ends(mover, &mover->move.errand, tag, carried))
        move_answered(mover, carried, reply);
    if (ends(mover, &mover->telling, tag, carried) && carried)
        mover->tells_left = 0;
    for (int i = 0; i < TRANSFERS_MAX; i++)
        if (ends(mover, &mover->sendings[i].errand, tag, carried))
            sending_answered(mover, &mover->sendings[i], carried, reply);
}

static void tell_target(struct mover *mover)
{
    const struct map_migration *move = mover_placement(mover)->migration;
    if (mover->move.number && (!move || move->number != mover->move.number)) {
        mover->told = mover->move.to;
        mover->tells_left = TELLS_MAX;
        mover->telling = (struct errand){0};
    }
    if (!mover->tells_left || !mover_may_send(mover, &mover->telling))
        return;
    mover->tells_left--;
    mover_send(mover, &mover->telling, mover->told, &(struct carry){.kind = CARRY_MAP}, true);
}

/* --- the register --- */

void mover_consulted(struct mover *mover, int rc, const struct register_value *value, int64_t now_ms)
{
    mover->now_ms = now_ms;
    mover->consults--;
    if (!is_at_work(mover) || !store_may_log(mover->store)) /* the register is read again later */
        return;
    uint64_t version = mover_placement(mover)->map->version;
    if (rc == 0 && value->version > version)
        (void)store_adopt_map(mover->store, value->bytes);
    if (mover_placement(mover)->map->version > version)
        mover->swapped_ms = INT32_MIN; /* what is still wanted is asked for anew */
}

static void consult(struct mover *mover, const struct register_value *value)
{
    const struct mover_io *io = mover->io;
    mover->consulted_ms = mover->now_ms;
    if (io->consult(io->user, mover_placement(mover)->map->version, value) == 0)
        mover->consults++;
}

static bool has_other_addresses(const struct mover *mover)
{
    const struct slot_ownership *placement = mover_placement(mover);
    const struct map_shard *own = slot_map_shard(placement->map, placement->number);
    return own && mover->addresses && strcmp(own->addresses, mover->addresses) != 0;
}

static void swap(struct mover *mover)
{
    const struct slot_ownership *placement = mover_placement(mover);
    struct slot_map *next = slot_map_next(placement->map);
    struct buf bytes = {0};
    int rc = next ? 0 : -ENOMEM;
    if (rc == 0 && mover->move.step >= MOVE_GIVING)
        slot_map_end_migration(next, placement->number, mover->move.step == MOVE_GIVING);
    if (rc == 0 && has_other_addresses(mover))
        rc = slot_map_set_addresses(next, placement->number, mover->addresses);
    if (rc == 0)
        rc = slot_map_encode(&bytes, next);
    mover->swapped_ms = mover->now_ms;
    if (rc == 0)
        consult(mover, &(struct register_value){next->version, mover->chance + ++mover->tags, buf_bytes(&bytes)});
    buf_close(&bytes);
    slot_map_free(next);
}

/* True: the time has come. Otherwise sees to the next step. */
static bool is_due(struct mover *mover, int64_t at_ms)
{
    if (mover->now_ms < at_ms)
        mover_wake_in(mover, at_ms - mover->now_ms);
    return mover->now_ms >= at_ms;
}

static void mind_register(struct mover *mover)
{
    const struct slot_ownership *placement = mover_placement(mover);
    if (placement->stage == STAGE_IMPORTED && mover->stage != STAGE_IMPORTED)
        mover->consulted_ms = mover->now_ms;
    mover->stage = placement->stage;
    bool ends_move = mover->move.step >= MOVE_GIVING;
    if (ends_move || has_other_addresses(mover)) {
        int64_t pause_ms = !ends_move ? ADDRESSES_MS : mover->consults ? HEDGE_MS : REGISTER_FAILED_MS;
        if (mover->consults < CONSULTS_MAX && is_due(mover, mover->swapped_ms + pause_ms)) {
            swap(mover);
            mover_wake_in(mover, HEDGE_MS);
        }
        return;
    }
    int64_t period_ms = placement->stage == STAGE_IMPORTED   ? READ_ARRIVED_MS
                        : mover->store->cluster.map_is_stale ? READ_BEHIND_MS
                        : placement->migration               ? READ_MOVING_MS
                                                             : MOVER_READ_MS;
    if (mover->consults < (placement->migration ? CONSULTS_MAX - 1 : 1) &&
        is_due(mover, mover->consulted_ms + period_ms)) {
        mover->store->cluster.map_is_stale = false;
        consult(mover, NULL);
        mover_wake_in(mover, period_ms);
    }
}

/* A process that never sleeps is not woken first either, so on a busy machine its clients would wait for whole time
 * slices. With the pause the sweep still keeps up with a move. It hurries where slots wait for it, or the shard
 * serves none. */
static int64_t sweep_pause_ms(const struct mover *mover)
{
    const struct slot_ownership *placement = mover_placement(mover);
    bool is_target = placement->migration && placement->migration->to == placement->number;
    return is_target || slot_set_count(&placement->owned) == 0 ? 0 : MOVER_POLL_MS;
}

int64_t mover_step(struct mover *mover, int64_t now_ms)
{
    struct store *store = mover->store;
    mover->now_ms = now_ms;
    mover->wake_ms = INT64_MAX;
    if (!is_at_work(mover))
        return INT64_MAX;
    if (!store_may_log(store))
        return MOVER_AGAIN_MS;
    tell_target(mover);
    move_step(mover);
    sendings_step(mover);
    if (store_drop_stalled(store, now_ms))
        mover_wake_in(mover, STALLED_POLL_MS);
    mind_register(mover);
    if (!store->cluster.is_purged)
        mover_wake_in(mover, store_sweep(store, SWEEP_NODES) ? sweep_pause_ms(mover) : SWEEP_FULL_MS);
    return mover->wake_ms;
}
