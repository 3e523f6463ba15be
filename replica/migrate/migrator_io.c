#include "replica/migrate/migrator_io.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/start.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/random.h"
#include "replica/host/replication_internal.h"
#include "replica/migrate/migrator.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    PATIENCE_MS = 1000,
    BYTES_PER_MS = 10000,   /* extra time for a long message, since an older node does not report its arrival */
    SENTINEL_MS = 1500,     /* a sentinel gives up sooner, and says why */
    LOOK_MS = 100,          /* in a cluster: has the node begun to lead, has its roster changed? */
    LOOK_OUTSIDE_MS = 1000, /* has it got the copy of a store that is in a cluster? */
    WAYS = 64,
};

/* Where a shard's primary is thought to be. Shards share these by their numbers. */
struct way {
    uint32_t shard;
    unsigned turn; /* of the shard's addresses, the one to try next */
    char address[ROSTER_ADDRESS_BYTES];
};

struct courier {
    struct replication *replication;
    struct store *store;
    struct mover *mover;
    struct mover_io io;
    struct peers peers;
    struct store_sink sink;
    struct sync_wait synced;
    uv_timer_t timer;
    uv_idle_t idle; /* instead of a timer of 0 ms, which would keep the loop from its sockets */
    struct way ways[WAYS];
    unsigned sentinel, consults;
    uint64_t logged_failure, logged_since;
    bool logged_trouble;
    int closing;
    void (*on_closed)(void *user);
    void *user;
};

/* A call without an answer. */
struct call {
    struct courier *courier;
    uint64_t tag;
    uint32_t shard;
    unsigned sentinel;
    char address[ROSTER_ADDRESS_BYTES];
};

/* --- steps --- */

static void on_timer(uv_timer_t *timer);
static void on_idle(uv_idle_t *idle);

static void wake(struct courier *courier)
{
    if (!courier->closing)
        uv_idle_start(&courier->idle, on_idle);
}

/* Tells the mover the members' addresses, this node's first. */
static void locate(struct courier *courier)
{
    struct replication *replication = courier->replication;
    const struct membership *membership = &replication->member.file.membership;
    const char *own = replication->member.in_shard && member_is_serving(&replication->member, clock_now_ms())
                          ? membership_address(membership, replication->member.file.node)
                          : "";
    char all[SHARD_MEMBERS_MAX * ROSTER_ADDRESS_BYTES];
    size_t len = (size_t)snprintf(all, sizeof all, "%s", own);
    for (uint32_t i = 0; own[0] && i < membership->config.count; i++)
        if (membership->addresses[i] != own && membership->addresses[i][0])
            len += (size_t)snprintf(all + len, sizeof all - len, " %s", membership->addresses[i]);
    mover_locate(courier->mover, own[0] ? all : replication_new_address(replication));
}

static void tell_log(struct courier *courier)
{
    const struct slot_ownership *placement = &courier->store->state.ownership;
    const struct shard_runtime *cluster = &courier->store->cluster;
    if (cluster->failed_migration && cluster->failed_migration != courier->logged_failure)
        log_warning("the move of slots %llu is cancelled: %s", (unsigned long long)cluster->failed_migration,
                    cluster->failure);
    if (placement->map && placement->since != courier->logged_since)
        log_info("shard %u of a cluster, with %u slots by map %llu", placement->number,
                 slot_set_count(&placement->owned), (unsigned long long)placement->since);
    if (cluster->rename_error[0] && !courier->logged_trouble)
        log_warning("%s; its old name waits until it does", cluster->rename_error);
    courier->logged_trouble = cluster->rename_error[0];
    courier->logged_failure = cluster->failed_migration;
    courier->logged_since = placement->since;
}

static void step(struct courier *courier)
{
    uv_idle_stop(&courier->idle);
    locate(courier);
    int64_t ms = mover_step(courier->mover, clock_now_ms());
    tell_log(courier);
    int64_t look_ms = courier->store->state.ownership.map ? LOOK_MS : LOOK_OUTSIDE_MS;
    ms = ms < look_ms ? ms : look_ms;
    if (ms == 0)
        wake(courier);
    uv_update_time(courier->timer.loop);
    if (ms > 0)
        uv_timer_start(&courier->timer, on_timer, (uint64_t)ms, 0);
}

static void on_timer(uv_timer_t *timer) { step(timer->data); }

static void on_idle(uv_idle_t *idle) { step(idle->data); }

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    (void)from;
    struct courier *courier = container_of(sink, struct courier, sink);
    if (effect->kind == EFFECT_SLOT_OWNERSHIP)
        wake(courier);
}

/* --- other shards --- */

/* Writes the address of a shard that comes `turn` places behind its first. */
static void pick_address(const struct map_shard *shard, unsigned turn, char *ret_address)
{
    const char *at = shard->addresses;
    for (; turn > 0; turn--)
        at = strchr(at, ' ') ? strchr(at, ' ') + 1 : shard->addresses;
    snprintf(ret_address, ROSTER_ADDRESS_BYTES, "%.*s", (int)strcspn(at, " "), at);
}

static void on_carried(void *user, const struct kv_reply *reply)
{
    struct call *call = user;
    struct courier *courier = call->courier;
    struct way *way = &courier->ways[call->shard % WAYS];
    struct bytes primary = reply->error == KV_MOVED ? reply->primary : (struct bytes){0};
    if (reply->error && way->shard == call->shard && strcmp(way->address, call->address) == 0)
        snprintf(way->address, sizeof way->address, "%.*s", (int)primary.len, primary.len ? primary.data : "");
    if (!courier->closing)
        mover_carried(courier->mover, call->tag, reply, clock_now_ms());
    wake(courier);
    free(call);
}

static int carry(void *user, const struct map_shard *shard, struct bytes message, bool syncs, uint64_t tag)
{
    struct courier *courier = user;
    struct way *way = &courier->ways[shard->number % WAYS];
    const struct kv_request request = {.op = KV_OP_CARRY,
                                       .options = syncs ? KV_OPT_DURABILITY : 0,
                                       .value = message,
                                       .durability = bytes_of("synced")};
    struct call *call = malloc(sizeof *call);
    if (!call)
        return -ENOMEM;
    if (way->shard != shard->number)
        *way = (struct way){.shard = shard->number};
    if (!way->address[0])
        pick_address(shard, way->turn++ % (2 * SHARD_MEMBERS_MAX), way->address);
    *call = (struct call){.courier = courier, .tag = tag, .shard = shard->number};
    memcpy(call->address, way->address, sizeof call->address);
    int64_t timeout_ms = shard_scale_ms(&courier->replication->options.times, PATIENCE_MS);
    int rc = peers_call(&courier->peers, call->address, &request,
                        (uint32_t)timeout_ms + (uint32_t)(message.len / BYTES_PER_MS), on_carried, call);
    if (rc < 0) {
        way->address[0] = '\0';
        free(call);
    }
    return rc;
}

/* --- the register --- */

static void on_consulted(void *user, const struct kv_reply *reply)
{
    struct call *call = user;
    struct courier *courier = call->courier;
    struct register_value value = {0};
    int rc = reply->error ? reply->error : register_value_decode(kv_reply_bytes(reply), &value);
    courier->consults--;
    if (rc == 0)
        courier->sentinel = call->sentinel;
    else if (courier->sentinel == call->sentinel)
        courier->sentinel++;
    if (!courier->closing)
        mover_consulted(courier->mover, rc, &value, clock_now_ms());
    wake(courier);
    free(call);
}

/* The roster's list of the sentinels is the more recent one. While one has not answered, the next is asked. */
static int consult(void *user, uint64_t expected, const struct register_value *value)
{
    struct courier *courier = user;
    const struct sentinel_group *group = &courier->store->state.ownership.map->group,
                                *own = &courier->replication->member.file.membership.group;
    if (member_is_monitored(&courier->replication->member) && own->registers_id == group->registers_id)
        group = own;
    else if (!courier->replication->member.in_shard &&
             courier->replication->sentinel_group.registers_id == group->registers_id)
        group = &courier->replication->sentinel_group;
    struct register_request asked = {.registers_id = group->registers_id,
                                     .name = CLUSTER_REGISTER,
                                     .expected = value ? expected : 0,
                                     .value = value ? *value : (struct register_value){0}};
    struct buf bytes = {0};
    struct call *call = group->sentinels.count ? malloc(sizeof *call) : NULL;
    if (!call)
        return group->sentinels.count ? -ENOMEM : -ENXIO;
    *call = (struct call){.courier = courier, .sentinel = courier->sentinel + courier->consults};
    int rc = register_request_encode(&bytes, &asked);
    const struct kv_request request = {.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)};
    if (rc == 0)
        rc = peers_call(&courier->peers, group->sentinels.addresses[call->sentinel % group->sentinels.count], &request,
                        SENTINEL_MS, on_consulted, call);
    buf_close(&bytes);
    courier->consults += rc == 0;
    if (rc < 0)
        free(call);
    return rc;
}

/* --- the log --- */

static void on_synced(struct sync_wait *wait, int error)
{
    if (!error)
        wake(container_of(wait, struct courier, synced));
}

static bool is_safe(void *user, uint64_t index)
{
    struct courier *courier = user;
    struct journal *journal = engine_journal(courier->replication->engine);
    const struct store_wait what = {index, DURABILITY_SYNCED, false};
    if (!journal || journal_judge(journal, &what) == JOURNAL_LEAVES)
        return journal;
    if (journal_error(journal) == 0)
        journal_await(journal, &what, &courier->synced);
    return false;
}

/* --- life --- */

int courier_new(struct replication *replication, struct courier **ret_courier)
{
    struct courier *courier = calloc(1, sizeof *courier);
    if (!courier)
        return -ENOMEM;
    uint64_t chance = random_nonzero();
    courier->io = (struct mover_io){carry, consult, is_safe, courier};
    courier->mover = mover_new(&replication->engine->store, &courier->io, chance);
    int rc = courier->mover ? peers_open(&courier->peers, replication->loop, "kvcored", &replication->options.login)
                            : -ENOMEM;
    if (rc < 0) {
        mover_free(courier->mover);
        free(courier);
        return rc;
    }
    courier->peers.waits_for_slow_links = true;
    mover_set_frozen_ms(courier->mover, shard_scale_ms(&replication->options.times, MOVER_FROZEN_MS));
    courier->replication = replication;
    courier->store = &replication->engine->store;
    courier->sentinel = (unsigned)(chance % SENTINELS_MAX);
    courier->sink.on_effect = on_effect;
    courier->synced.on_open = on_synced;
    uv_timer_init(replication->loop, &courier->timer);
    uv_idle_init(replication->loop, &courier->idle);
    courier->timer.data = courier->idle.data = courier;
    store_add_sink(courier->store, &courier->sink);
    wake(courier);
    *ret_courier = courier;
    return 0;
}

static void on_part_closed(void *user)
{
    struct courier *courier = user;
    if (--courier->closing > 0)
        return;
    void (*on_closed)(void *user) = courier->on_closed;
    user = courier->user;
    free(courier);
    on_closed(user);
}

static void on_handle_closed(uv_handle_t *handle) { on_part_closed(handle->data); }

void courier_free(struct courier *courier, void (*on_closed)(void *user), void *user)
{
    if (!courier) {
        on_closed(user);
        return;
    }
    courier->closing = 3;
    courier->on_closed = on_closed;
    courier->user = user;
    store_remove_sink(courier->store, &courier->sink);
    if (courier->synced.gate)
        sync_gate_leave(&courier->synced);
    mover_free(courier->mover);
    uv_close((uv_handle_t *)&courier->timer, on_handle_closed);
    uv_close((uv_handle_t *)&courier->idle, on_handle_closed);
    peers_close(&courier->peers, on_part_closed, courier);
}
