/* A simulated shard is its committed records and a primary that appends to them. A failover commits some of the
 * uncommitted records, and builds a new store from the log. If that takes time, the empty store meanwhile serves
 * connections, and reports that it is loading.
 */
#include "kvcore/base/container_of.h"
#include "kvcore/engine/apply.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/role_change.h"
#include "kvcore/store/session/session_auth.h"
#include "tests/sim/cluster/cluster_internal.h"

enum { HISTORY_BYTES = 8 << 20, LOAD_MS_MAX = 1000 };

static int64_t mono_ms(struct clock *clock)
{
    (void)clock;
    return cluster.now_ms;
}

static int64_t real_ns(struct clock *clock)
{
    return sim_real_ns(cluster.now_ms + container_of(clock, struct sim_shard, clock)->skew_ms);
}

/* --- the log ------------------------------------------------------------------------------------------------------ */

static struct record record_at(const struct buf *log, size_t at)
{
    struct record record;
    CHECK(record_read(bytes_make(log->data + at, log->len - at), &record) == 0);
    return record;
}

static void commit(struct primary *primary, uint64_t index)
{
    struct log_end position;
    size_t end = 0;
    for (size_t length; end < primary->log.len; end += length) {
        CHECK(record_peek(bytes_make(primary->log.data + end, primary->log.len - end), &position, &length) == 0);
        if (position.index > index)
            break;
    }
    if (!end)
        return;
    CHECK(buf_append(&primary->shard->log, primary->log.data, end) == 0);
    buf_consume(&primary->log, end);
    memory_commit(primary, index);
}

static void commit_soon(struct primary *primary);

static void on_committed(void *subject, uint64_t index, struct bytes bytes)
{
    struct primary *primary = subject;
    (void)bytes;
    primary->is_committing = false;
    if (primary->is_deposed || primary->is_dead)
        return;
    if (cluster.now_ms >= primary->shard->stalled_until_ms) {
        commit(primary, index);
        primary->store.committed = index;
    }
    if (primary->log.len) {
        commit_soon(primary);
    } else if (primary->checked_generation != primary->store.state.ownership.generation) {
        primary->checked_generation = primary->store.state.ownership.generation;
        checks_probe(false);
    }
    primary_flush(primary);
}

static void commit_up_to(struct primary *primary, uint64_t index)
{
    int64_t stall_ms = primary->shard->stalled_until_ms - cluster.now_ms;
    if (primary->is_committing)
        return;
    primary->is_committing = true;
    sim_post((stall_ms > 0 ? stall_ms : 0) + 1 + sim_below(cluster.commit_ms), on_committed, primary, index,
             (struct bytes){0});
}

static void commit_soon(struct primary *primary) { commit_up_to(primary, primary->store.state.index); }

static void on_record(struct record_builder *builder, uint64_t index, struct bytes record)
{
    struct primary *primary = container_of(builder, struct primary, builder);
    CHECK(record.len && buf_append(&primary->log, record.data, record.len) == 0);
    commit_up_to(primary, index);
}

static int admit(struct store_storage *storage, const struct storage_need *need, struct kv_reply *reply)
{
    (void)storage, (void)need, (void)reply;
    return 0;
}

static uint64_t free_bytes(struct store_storage *storage)
{
    (void)storage;
    return UINT64_MAX;
}

/* --- the migrator's host --- */

static void on_migrate_reply(void *user, uint64_t tag, const struct kv_reply *reply)
{
    struct primary *primary = user;
    if (primary->is_dead)
        return;
    cluster_trace("  shard %u gets the reply to migrate request %" PRIu64 ": %s", primary->shard->number, tag,
                  reply->error ? reply->text : "ok");
    migrator_handle_reply(primary->migrator, tag, reply, cluster.now_ms);
    primary->is_migrator_due = true;
    primary_flush(primary);
}

static int send_migrate_request(void *user, const struct map_shard *entry, struct bytes message, bool syncs,
                                uint64_t tag)
{
    struct primary *primary = user;
    const struct sim_shard *target = cluster.shards[entry->number];
    const struct kv_request request = {.op = KV_OP_CARRY,
                                       .value = message,
                                       .options = syncs ? KV_OPT_DURABILITY : 0,
                                       .durability = bytes_of("synced")};
    bool goes_to_deposed = target->former && !target->former->is_dead && sim_below(2);
    cluster_trace("  shard %u%s sends migrate request %" PRIu64 " to shard %u, %zu bytes", primary->shard->number,
                  primary->is_deposed ? " (deposed)" : "", tag, entry->number, message.len);
    sim_conn_call(&primary->shard->host, goes_to_deposed ? target->former : target->primary, &request, on_migrate_reply,
                  primary, tag);
    return 0;
}

static int call_register(void *user, uint64_t expected, const struct register_value *value)
{
    return operator_call_register(user, expected, value);
}

static bool is_safe(void *user, uint64_t index)
{
    return index <= ((struct primary *)user)->store.committed || cluster.bug == CLUSTER_ALWAYS_SAFE;
}

/* --- primaries ---------------------------------------------------------------------------------------------------- */

static void init_store(struct sim_shard *shard, struct watches *watches, struct store *ret_store)
{
    const struct store_options options = {.memory_bytes_max = shard->memory_bytes_max,
                                          .eviction = shard->policy,
                                          .hash_seed = shard->hash_seed,
                                          .root_mode = 0755,
                                          .clock = &shard->clock,
                                          .mode = "server",
                                          .durability = DURABILITY_REPLICATED};
    int64_t now_ms = cluster.now_ms;
    cluster.now_ms = shard->created_ms; /* the root has the same creation time on every member */
    CHECK(store_init(ret_store, &options) == 0);
    cluster.now_ms = now_ms;
    tree_set_base_sequence(ret_store->state.tree, shard->first_sequence);
    role_demote(&ret_store->role, "");
    CHECK(!watches || watches_open(watches, ret_store, HISTORY_BYTES, shard->number) == 0);
}

static void replay_log(const struct sim_shard *shard, struct store *store)
{
    for (size_t at = 0; at < shard->log.len;) {
        struct record record = record_at(&shard->log, at);
        int rc = apply_record(&store->state, &record, NULL);
        if (rc < 0) {
            cluster_violation("record %" PRIu64 " of shard %u cannot be applied: %s", record.header.index,
                              shard->number, error_text(rc));
            return;
        }
        at += record.length;
    }
}

void sim_shard_load(struct sim_shard *shard, struct watches *watches, struct store *ret_store)
{
    init_store(shard, watches, ret_store);
    replay_log(shard, ret_store);
}

static void become_primary(struct primary *primary, bool is_first)
{
    struct store *store = &primary->store;
    struct store_state *state = &store->state;
    struct buf first = {0};
    primary->builder.epoch = ++primary->shard->epoch;
    role_set_shard(&store->role,
                   (struct role_shard){primary->shard->members, "", primary->shard->number, primary->shard->epoch});
    CHECK(epoch_encode_record(&first, primary->builder.epoch, state->index + 1, state->last_time_ns, state->index,
                              state->tree->first_sequence, EPOCH_TAKEN_OVER | EPOCH_SCOPES_VALID) == 0);
    struct record record = record_at(&first, 0);
    CHECK(apply_record(state, &record, NULL) == 0);
    on_record(&primary->builder, state->index, buf_bytes(&first));
    buf_close(&first);
    store_become_primary(store);
    primary->is_migrator_due = true;
    primary_start_timers(primary, is_first);
}

static void on_loaded(void *subject, uint64_t number, struct bytes bytes)
{
    struct sim_shard *shard = subject;
    struct primary *primary = shard->primary = shard->loading;
    struct store *store = &primary->store;
    (void)number, (void)bytes;
    shard->loading = NULL;
    replay_log(shard, store);
    role_end_loading(&store->role);
    store_set_users(store, cluster.table);
    record_builder_open(&primary->builder, store, 0, on_record);
    CHECK((primary->migrator = migrator_new(store, &primary->io, rng_next(&cluster.rng))));
    cluster_trace("shard %u has a new primary, at index %" PRIu64, shard->number, store->state.index);
    become_primary(primary, true);
}

/* Starts the node that becomes the primary after `load_ms`. */
static void on_started(void *subject, uint64_t load_ms, struct bytes bytes)
{
    struct sim_shard *shard = subject;
    struct primary *primary = shard->loading = sim_alloc(sizeof *primary);
    struct store *store = &primary->store;
    primary->shard = shard;
    primary->member = shard->next_member;
    primary->storage = (struct store_storage){.admit = admit, .free_bytes = free_bytes};
    primary->io = (struct migrator_host){send_migrate_request, call_register, is_safe, primary};
    STAILQ_INIT(&primary->replies);
    STAILQ_INIT(&primary->parked);
    init_store(shard, cluster.is_measuring ? NULL : &primary->watches, store);
    CHECK(coherence_init(&primary->coherence, SIM_LEASE_MS, shard->hash_seed, &shard->clock) == 0);
    store->coherence = &primary->coherence;
    store->storage = &primary->storage;
    store->is_replicated = true;
    store->node_id = 2 * shard->number + primary->member;
    role_begin_loading(&store->role);
    if (!load_ms) {
        on_loaded(shard, 0, bytes);
        return;
    }
    cluster_trace("the next primary of shard %u loads its data for %" PRIu64 " ms", shard->number, load_ms);
    cluster.result.counts.loads++;
    sim_later((int64_t)load_ms, on_loaded, shard);
}

static void step_down(struct primary *primary)
{
    store_become_replica(&primary->store, "");
    while (!LIST_EMPTY(&primary->conns))
        primary_disconnect(LIST_FIRST(&primary->conns));
    migrator_step(primary->migrator, cluster.now_ms);
}

static void on_death(void *subject, uint64_t number, struct bytes bytes)
{
    struct primary *primary = subject;
    (void)number, (void)bytes;
    if (!primary || primary->is_dead)
        return;
    step_down(primary);
    primary->is_dead = true;
    primary_flush(primary);
    for (struct wait *wait; (wait = waits_next_ready(&primary->coherence.waits));)
        wait_free(wait);
    snapshot_job_abort(primary);
    migrator_free(primary->migrator);
    record_builder_close(&primary->builder);
    store_close(&primary->store);
    watches_close(&primary->watches);
    coherence_close(&primary->coherence);
    buf_close(&primary->log);
}

static void lose_last_record(struct sim_shard *shard)
{
    size_t last = 0;
    for (size_t at = 0; at < shard->log.len; at += record_at(&shard->log, at).length)
        last = at;
    shard->log.len = last;
}

static void depose(struct sim_shard *shard)
{
    struct primary *primary = shard->primary;
    uint64_t committed = primary->store.committed, end = primary->store.state.index;
    on_death(shard->former, 0, (struct bytes){0});
    uint64_t kept = sim_below(2) || !committed ? committed : committed + sim_below(end - committed + 1);
    cluster_trace("shard %u loses its primary: %" PRIu64 " committed, %" PRIu64 " kept of %" PRIu64, shard->number,
                  committed, kept, end);
    commit(primary, kept);
    if (primary->resumed_hello_index > kept)
        races_count(RACE_LOST_SESSION_START);
    if (!primary->log.len && sim_below(4) == 0)
        checks_replay(shard);
    if (cluster.bug == CLUSTER_LOSES_RECORD)
        lose_last_record(shard);
    primary->is_deposed = true;
    shard->former = primary;
    shard->primary = NULL;
    cluster.result.counts.failovers++;
    sim_conns_break(primary);
}

static void schedule_replacement(struct sim_shard *shard, struct replacement replacement)
{
    shard->next_member = replacement.is_restart ? shard->former->member : !shard->former->member;
    sim_later(replacement.is_restart ? 0 : replacement.death_ms, on_death, shard->former);
    sim_post(replacement.start_ms, on_started, shard, replacement.load_ms, (struct bytes){0});
}

void sim_shard_replace_primary(struct sim_shard *shard, struct replacement replacement)
{
    depose(shard);
    schedule_replacement(shard, replacement);
}

void sim_shard_fail_over(struct sim_shard *shard)
{
    struct replacement replacement = {0};
    depose(shard);
    replacement.death_ms = sim_below(2) ? 0 : sim_below(1200);
    replacement.start_ms = 1 + sim_below(sim_below(2) ? 10 : 400);
    if (cluster.loads_slowly && sim_below(2)) {
        replacement.is_restart = sim_below(2);
        replacement.load_ms = sim_below(LOAD_MS_MAX);
    }
    schedule_replacement(shard, replacement);
}

void sim_shard_resume(struct sim_shard *shard)
{
    cluster_trace("the primary of shard %u steps down and becomes primary again", shard->number);
    cluster.result.counts.failovers++;
    step_down(shard->primary);
    become_primary(shard->primary, false);
}

struct store_outcome primary_execute(struct primary *primary, const struct kv_request *request, struct kv_reply *reply)
{
    struct session session;
    store_session_begin(&primary->store, &session);
    struct store_outcome outcome = store_execute(&primary->store, &session, request, reply);
    store_session_end(&primary->store, &session);
    return outcome;
}

/* --- shards ------------------------------------------------------------------------------------------------------- */

struct sim_shard *sim_shard_new(uint32_t number)
{
    struct sim_shard *shard = cluster.shards[number] = sim_alloc(sizeof *shard);
    *shard = (struct sim_shard){.number = number,
                                .clock = {real_ns, mono_ms},
                                .created_ms = cluster.now_ms,
                                .memory_bytes_max = SIM_UNLIMITED,
                                .skew_ms = sim_below(cluster.skew_ms + 1),
                                .hash_seed = rng_next(&cluster.rng),
                                .first_sequence = 1000 + sim_below(3)}; /* close together, to provoke id collisions */
    snprintf(shard->members, sizeof shard->members, "a%u.example.org:7400 b%u.example.org:7400", number, number);
    if (cluster.is_measuring) /* these shards get their slots without a migration, which would align the values */
        shard->hash_seed = shard->first_sequence = 1000;
    on_started(shard, 0, (struct bytes){0});
    return shard;
}

void sim_shard_close(struct sim_shard *shard)
{
    if (shard->loading)
        on_loaded(shard, 0, (struct bytes){0});
    on_death(shard->primary, 0, (struct bytes){0});
    on_death(shard->former, 0, (struct bytes){0});
    buf_close(&shard->log);
}
