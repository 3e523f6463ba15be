/* The migrator's main step, its messages to other shards, and its use of the slot map's register. */
#include "kvcore/base/error.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/purge.h"
#include "kvcore/store/ops/migrate_target.h"
#include "replica/migrate/migrator_internal.h"

#include <stdlib.h>

enum {
    PURGE_INODES = 256,
    PURGE_RETRY_MS = 1000,
    STALLED_POLL_MS = 1000,
    READ_MIGRATING_MS = 500,
    READ_IMPORTED_MS = 100, /* fallback in case the source fails before notifying the target */
    READ_BEHIND_MS = 100,   /* while clients know a newer map */
    HEDGE_MS = 150,         /* after this, a compare-and-swap goes to another sentinel as well */
    REGISTER_CALLS_MAX = 3,
    REGISTER_FAILED_MS = 50,
    ADDRESSES_MS = 500,
    NOTIFIES_MAX = 5,
};

struct migrator *migrator_new(struct store *store, const struct migrator_host *host, uint64_t seed)
{
    struct migrator *migrator = calloc(1, sizeof *migrator);
    if (migrator)
        *migrator = (struct migrator){.store = store,
                                      .host = host,
                                      .seed = seed,
                                      .frozen_limit_ms = MIGRATOR_FROZEN_MS,
                                      .generation = store->runtime.promotions,
                                      .register_call_ms = INT32_MIN,
                                      .swapped_ms = INT32_MIN};
    return migrator;
}

void migrator_set_frozen_ms(struct migrator *migrator, int64_t frozen_ms) { migrator->frozen_limit_ms = frozen_ms; }

static void reset(struct migrator *migrator)
{
    migration_reset(migrator);
    for (int i = 0; i < CROSS_RENAMES_MAX; i++)
        rename_reset(&migrator->renames[i]);
    migrator->store->runtime.renames_paused = false;
    migrator->notifies_left = 0;
    migrator->register_call_ms = INT32_MIN;
    migrator->generation = migrator->store->runtime.promotions;
}

void migrator_free(struct migrator *migrator)
{
    if (!migrator)
        return;
    reset(migrator);
    free(migrator->addresses);
    free(migrator);
}

void migrator_set_addresses(struct migrator *migrator, const char *addresses)
{
    if (addresses && migrator->addresses && strcmp(addresses, migrator->addresses) == 0)
        return;
    free(migrator->addresses);
    migrator->addresses = addresses ? strdup(addresses) : NULL;
}

/* Returns whether the migrator may act. Discards its state if it may not, or if the node has been promoted again. */
static bool is_active(struct migrator *migrator)
{
    const struct store *store = migrator->store;
    bool can_act = !store->role.is_replica && !store->role.is_loading && store->state.ownership.map;
    if (!can_act || migrator->generation != store->runtime.promotions)
        reset(migrator);
    return can_act;
}

void migrator_wake_in(struct migrator *migrator, int64_t ms)
{
    ms = ms > 0 ? ms : 0;
    migrator->wake_ms = ms < migrator->wake_ms ? ms : migrator->wake_ms;
}

bool migrator_is_due(struct migrator *migrator, int64_t at_ms)
{
    if (migrator->now_ms < at_ms)
        migrator_wake_in(migrator, at_ms - migrator->now_ms);
    return migrator->now_ms >= at_ms;
}

/* --- other shards --- */

bool migrator_can_send(struct migrator *migrator, const struct pending_rpc *rpc)
{
    return !rpc->tag && migrator_is_due(migrator, rpc->retry_ms);
}

void migrator_send(struct migrator *migrator, struct pending_rpc *rpc, uint32_t to, struct migrate_request *request,
                   bool with_map)
{
    const struct store *store = migrator->store;
    const struct slot_ownership *ownership = migrator_ownership(migrator);
    const struct map_shard *shard = slot_map_shard(ownership->map, to);
    struct buf map = {0}, message = {0};
    int rc = !shard ? -ENOENT : with_map ? slot_map_encode(&map, ownership->map) : 0;
    request->cluster = ownership->map->cluster;
    request->from = ownership->number;
    request->to = to;
    request->map_version = ownership->map->version;
    request->map = buf_bytes(&map);
    request->version = state_version(&store->state, store->state.index);
    request->expiry_now_ns = expiry_clock_now_ns(&store->expiry_clock, clock_mono_ms(store->options.clock));
    if (rc == 0)
        rc = migrate_request_encode(&message, request);
    if (rc == 0)
        rc = migrator->host->send(migrator->host->user, shard, buf_bytes(&message),
                                  request->kind == MIGRATE_LAST || (request->kind == MIGRATE_FILE && !request->next),
                                  ++migrator->tags);
    buf_close(&map);
    buf_close(&message);
    rpc->tag = rc == 0 ? migrator->tags : 0;
    rpc->retry_ms = rc == 0 ? 0 : migrator->now_ms + MIGRATOR_RETRY_MS;
    if (rc < 0)
        migrator_wake_in(migrator, MIGRATOR_RETRY_MS);
}

/* Returns whether the reply belongs to this RPC. If so, the next message may follow, after a pause if this one
 * failed. */
static bool complete_rpc(struct migrator *migrator, struct pending_rpc *rpc, uint64_t tag,
                         const struct migrate_reply *result)
{
    if (rpc->tag != tag)
        return false;
    rpc->tag = 0;
    rpc->retry_ms = migrator->now_ms + (!result                                 ? MIGRATOR_RETRY_MS
                                        : result->status == MIGRATE_REPLY_RETRY ? 2 * MIGRATOR_POLL_MS
                                                                                : 0);
    return true;
}

/* Passes the reply to the migration, notification or rename that waits for this tag. If none does, for example after a
 * cancellation, only the slot map in the reply is used. */
void migrator_handle_reply(struct migrator *migrator, uint64_t tag, const struct kv_reply *reply, int64_t now_ms)
{
    static const struct kv_reply no_lease = {.error = KV_BUSY, .text = "this primary is waiting for its lease"};
    struct migrate_reply decoded;
    migrator->now_ms = now_ms;
    if (!is_active(migrator))
        return;

    /* Without its lease, this primary must not log the outcome. The reply counts as lost, so the message is sent
     * again. */
    if (!reply->error && !store_may_log(migrator->store))
        reply = &no_lease;

    const struct migrate_reply *result =
        !reply->error && migrate_reply_decode(kv_reply_bytes(reply), &decoded) == 0 ? &decoded : NULL;
    if (result && result->map.len)
        (void)store_adopt_map(migrator->store, result->map);

    if (complete_rpc(migrator, &migrator->migration.rpc, tag, result))
        migration_handle_reply(migrator, result, reply);
    if (complete_rpc(migrator, &migrator->notify_rpc, tag, result) && result)
        migrator->notifies_left = 0;
    for (int i = 0; i < CROSS_RENAMES_MAX; i++)
        if (complete_rpc(migrator, &migrator->renames[i].rpc, tag, result))
            rename_handle_reply(migrator, &migrator->renames[i], result, reply);
}

static void notify_target(struct migrator *migrator)
{
    const struct map_migration *migration = migrator_ownership(migrator)->migration;
    if (migrator->migration.number && (!migration || migration->number != migrator->migration.number)) {
        migrator->notify_shard = migrator->migration.to;
        migrator->notifies_left = NOTIFIES_MAX;
        migrator->notify_rpc = (struct pending_rpc){0};
    }
    if (!migrator->notifies_left || !migrator_can_send(migrator, &migrator->notify_rpc))
        return;
    migrator->notifies_left--;
    migrator_send(migrator, &migrator->notify_rpc, migrator->notify_shard,
                  &(struct migrate_request){.kind = MIGRATE_MAP}, true);
}

/* --- the register --- */

void migrator_handle_register_reply(struct migrator *migrator, int rc, const struct register_value *value,
                                    int64_t now_ms)
{
    migrator->now_ms = now_ms;
    migrator->register_calls--;
    if (!is_active(migrator) || !store_may_log(migrator->store)) /* the register is read again later */
        return;
    uint64_t version = migrator_ownership(migrator)->map->version;
    if (rc == 0 && value->version > version)
        (void)store_adopt_map(migrator->store, value->bytes);
    if (migrator_ownership(migrator)->map->version > version)
        migrator->swapped_ms = INT32_MIN; /* a change that is still needed is proposed again immediately */
}

static void call_register(struct migrator *migrator, const struct register_value *value)
{
    const struct migrator_host *host = migrator->host;
    migrator->register_call_ms = migrator->now_ms;
    if (host->call_register(host->user, migrator_ownership(migrator)->map->version, value) == 0)
        migrator->register_calls++;
}

static bool has_other_addresses(const struct migrator *migrator)
{
    const struct slot_ownership *ownership = migrator_ownership(migrator);
    const struct map_shard *own = slot_map_shard(ownership->map, ownership->number);
    return own && migrator->addresses && strcmp(own->addresses, migrator->addresses) != 0;
}

static void swap(struct migrator *migrator)
{
    const struct slot_ownership *ownership = migrator_ownership(migrator);
    struct slot_map *next = slot_map_next(ownership->map);
    struct buf bytes = {0};
    int rc = next ? 0 : -ENOMEM;
    if (rc == 0 && migrator->migration.phase >= MIGRATION_COMMITTING)
        slot_map_end_migration(next, ownership->number, migrator->migration.phase == MIGRATION_COMMITTING);
    if (rc == 0 && has_other_addresses(migrator))
        rc = slot_map_set_addresses(next, ownership->number, migrator->addresses);
    if (rc == 0)
        rc = slot_map_encode(&bytes, next);
    migrator->swapped_ms = migrator->now_ms;
    if (rc == 0)
        call_register(migrator,
                      &(struct register_value){next->version, migrator->seed + ++migrator->tags, buf_bytes(&bytes)});
    buf_close(&bytes);
    slot_map_free(next);
}

/* Returns whether the command that pinned a directory has failed to change the map in time. Any newer map releases the
 * pin, and makes a late compare-and-swap of that command fail. */
static bool has_overdue_pin(struct migrator *migrator)
{
    const struct slot_ownership *ownership = migrator_ownership(migrator);
    if (!ownership->pin_count)
        return false;
    if (migrator->pinned_version != ownership->map->version) {
        migrator->pinned_version = ownership->map->version;
        migrator->pinned_ms = migrator->now_ms;
    }
    return migrator_is_due(migrator, migrator->pinned_ms + SPREAD_PIN_MS);
}

static int64_t read_period_ms(const struct migrator *migrator)
{
    const struct slot_ownership *ownership = migrator_ownership(migrator);
    if (ownership->stage == STAGE_IMPORTED)
        return READ_IMPORTED_MS;
    if (migrator->store->runtime.map_is_stale)
        return READ_BEHIND_MS;
    return ownership->migration ? READ_MIGRATING_MS : MIGRATOR_READ_MS;
}

/* Proposes the next slot map while this shard needs a change, and otherwise reads the map periodically. */
static void poll_register(struct migrator *migrator)
{
    const struct slot_ownership *ownership = migrator_ownership(migrator);

    /* The source normally reports the outcome, so a target that has imported the slots waits a period before it
     * reads. */
    if (ownership->stage == STAGE_IMPORTED && migrator->stage != STAGE_IMPORTED)
        migrator->register_call_ms = migrator->now_ms;
    migrator->stage = ownership->stage;

    /* The slots may be frozen until the migration ends, so that change is repeated sooner than the others. */
    bool ends_migration = migrator->migration.phase >= MIGRATION_COMMITTING;
    if (ends_migration || has_other_addresses(migrator) || has_overdue_pin(migrator)) {
        int64_t pause_ms = !ends_migration ? ADDRESSES_MS : migrator->register_calls ? HEDGE_MS : REGISTER_FAILED_MS;
        if (migrator->register_calls < REGISTER_CALLS_MAX &&
            migrator_is_due(migrator, migrator->swapped_ms + pause_ms)) {
            swap(migrator);
            migrator_wake_in(migrator, HEDGE_MS);
        }
        return;
    }

    /* During a migration, a read does not wait for an unresponsive sentinel, but leaves one call for the
     * compare-and-swap. */
    int64_t period_ms = read_period_ms(migrator);
    if (migrator->register_calls < (ownership->migration ? REGISTER_CALLS_MAX - 1 : 1) &&
        migrator_is_due(migrator, migrator->register_call_ms + period_ms)) {
        migrator->store->runtime.map_is_stale = false;
        call_register(migrator, NULL);
        migrator_wake_in(migrator, period_ms);
    }
}

/* The kernel's scheduler favours processes that sleep, so without a pause the clients of a busy host would wait for
 * whole time slices. With the pause, the purge still keeps up with a migration. There is no pause if incoming slots are
 * waiting for the purge, or if the shard serves no slots. */
static int64_t purge_pause_ms(const struct migrator *migrator)
{
    const struct slot_ownership *ownership = migrator_ownership(migrator);
    bool is_target = ownership->migration && ownership->migration->to == ownership->number;
    return is_target || slot_set_count(&ownership->owned) == 0 ? 0 : MIGRATOR_POLL_MS;
}

int64_t migrator_step(struct migrator *migrator, int64_t now_ms)
{
    struct store *store = migrator->store;
    migrator->now_ms = now_ms;
    migrator->wake_ms = INT64_MAX;
    if (!is_active(migrator))
        return INT64_MAX;
    if (!store_may_log(store))
        return MIGRATOR_RETRY_MS;
    notify_target(migrator);
    migration_step(migrator);
    renames_step(migrator);
    if (rename_target_abort_stalled(store, now_ms))
        migrator_wake_in(migrator, STALLED_POLL_MS);
    poll_register(migrator);
    if (!store->runtime.is_purged)
        migrator_wake_in(migrator, store_purge_slots(store, PURGE_INODES) ? purge_pause_ms(migrator) : PURGE_RETRY_MS);
    return migrator->wake_ms;
}
