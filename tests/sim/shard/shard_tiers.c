/* The store and the tier of each simulated primary, their clients, and the checker of each replica (shard_bucket.h).
 *
 * Each record of the store becomes a record of the simulated log, with the same index. The log's other records change
 * nothing in the store.
 */
#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/log.h"
#include "kvcore/bucket/tier_internal.h"
#include "kvcore/engine/apply.h"
#include "kvcore/engine/writer/record_builder.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/sim/shard/shard_bucket.h"

#include <errno.h>

enum {
    MEMORY_BYTES = 256 << 10, /* less than the files take */
    FILE_BYTES_MIN = 5000,
    FILE_BYTES_MAX = 12000,
    VERSIONS_MAX = 1 << 14,
    REQUEST_PERIOD_MS = 6,
    IDLE_MS = 500,
    ISOLATION_MS = 3000,
};

struct tier_node {
    int at;
    uint32_t generation; /* changes with the role */
    int64_t next_tick_ms;
    int64_t idle_until_ms;  /* its clients only read until then */
    struct checker checker; /* of a replica */
    /* The fields below are valid while `tier` is not NULL. */
    struct tier *tier;
    struct tier_host host;
    struct clock clock;
    struct store store;
    struct store_storage storage;
    struct store_sink sink;
    struct record_builder builder;
    struct session session;
    uint32_t versions[FILES];
};

static struct {
    struct tier_node nodes[NODES];
    struct store_record *records[RECORDS_MAX]; /* by the number of the simulated record */
    uint32_t last_version;
    int64_t skipped_ms;
    bool skips_hours;
    int64_t isolation_ms; /* when isolate_idle_primary cuts it off; negative for never */
} tiers;

/* --- files --- */

static struct kv_ref key_of(unsigned file)
{
    static char names[FILES];
    names[file] = (char)('0' + file);
    return kv_ref_key(bytes_make(&names[file], 1));
}

static struct bytes contents_of(uint32_t version)
{
    static char noise[VERSIONS_MAX + FILE_BYTES_MAX];
    struct rng rng = {1};
    for (size_t at = noise[0] ? sizeof noise : 0; at < sizeof noise; at++)
        noise[at] = (char)(rng_next(&rng) >> 56 | 1);

    CHECK(version < VERSIONS_MAX);
    return bytes_make(noise + version, FILE_BYTES_MIN + version * 997 % (FILE_BYTES_MAX - FILE_BYTES_MIN));
}

/* --- the log --- */

const struct store_record *sim_store_record_at(uint32_t tail)
{
    static const struct store_record empty;
    while (tail && !tiers.records[tail])
        tail = sim_record_at(tail)->parent;
    return tail ? tiers.records[tail] : &empty;
}

static void skip_records(struct store *store, uint64_t index)
{
    while (store->state.index < index)
        state_end(&store->state, store->state.index + 1, store->state.last_time_ns);
}

static void replay_log(struct store *store, uint32_t tail)
{
    static uint32_t path[RECORDS_MAX];
    size_t count = 0;
    for (; tail; tail = sim_record_at(tail)->parent)
        if (tiers.records[tail])
            path[count++] = tail;

    while (count--) {
        struct record record;
        CHECK(record_read(tiers.records[path[count]]->encoded, &record) == 0);
        skip_records(store, record.header.index - 1);
        CHECK(apply_record(&store->state, &record, NULL) == 0);
    }
    store->state.tree->cold.released.len = 0; /* as in engine_apply */
}

static void on_record(struct record_builder *builder, uint64_t index, struct bytes encoded)
{
    struct tier_node *node = container_of(builder, struct tier_node, builder);
    struct store_record *record = calloc(1, sizeof *record);
    CHECK(record && encoded.len);
    record->encoded = sim_copy_bytes(encoded);
    memcpy(record->versions, node->versions, sizeof record->versions);
    for (uint64_t id = 0; radix_next(&node->store.state.tree->cold.objects, id, &id); id++) {
        CHECK(record->object_count < FILES);
        record->objects[record->object_count++] = id;
    }

    if (!sim_node_serves(node->at))
        sim_fail("the tier of n%d logs a record without a lease", node->at);
    uint32_t number = sim_node_add_record(node->at);
    CHECK(sim_record_at(number)->index == index);
    tiers.records[number] = record;
}

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct tier_node *node = container_of(sink, struct tier_node, sink);
    (void)from;
    if (effect->kind == EFFECT_UNLINK) /* also an eviction */
        node->versions[effect->name.data[0] - '0'] = 0;
    if (effect->kind == EFFECT_UPLOADED)
        sim_check_object(node->at, inode_cold(tree_find(node->store.state.tree, effect->id))->extents[0].object->id);
}

static int admit_record(struct store_storage *storage, const struct storage_need *need, struct kv_reply *reply)
{
    int at = container_of(storage, struct tier_node, storage)->at;
    (void)need, (void)reply;

    /* Any record of a former primary would stay uncommitted, and hide this bug by stopping its deletions. */
    if (sim_has_bug(SHARD_LISTS_UNLEASED) && !sim_node_serves(at))
        return -ENOSPC;
    return sim_is_full(at) ? -ENOSPC : 0;
}

/* --- the member's decisions --- */

static bool has_lease(void *user)
{
    const struct tier_node *node = user;
    return sim_has_bug(SHARD_LISTS_UNLEASED) ? sim_node_has_started_epoch(node->at) : sim_node_serves(node->at);
}

static struct bucket_owner self_of(int at)
{
    const struct member *member = &sim.nodes[at].member;
    uint64_t epoch = sim_has_bug(SHARD_OWNER_LACKS_EPOCH) ? 1 : member->shard.epoch;
    return (struct bucket_owner){member->file.node, member->file.membership.shard, epoch};
}

/* Call this before each use of a primary's store, and end_step afterwards. */
static void begin_step(struct tier_node *node)
{
    const struct member *member = &sim.nodes[node->at].member;
    struct store *store = &node->store;
    skip_records(store, sim_record_at(sim.nodes[node->at].disk.tail)->index);
    role_set_readonly(&store->role, member->rejects_writes ? "too few members are in sync" : NULL);

    /* A change of min-in-sync can release records between two steps of the member. */
    sim_check_commit(node->at);
    uint64_t committed = member_releasable_index(member, 0);
    if (sim_has_bug(SHARD_DELETES_UNCOMMITTED) || (sim_has_bug(SHARD_SKIPS_FIRST_COMMIT) && !committed))
        committed = store->state.index;
    if (committed)
        store->committed = committed;
}

static void end_step(struct tier_node *node)
{
    for (uint64_t id = 0; radix_next(&node->tier->lost, id, &id); id++)
        sim_check_loss(node->at, id);
    if (sim_has_bug(SHARD_LISTS_ONCE))
        node->tier->collector.has_listed = true;

    /* The member may step down here, so this comes last. */
    if (sim.nodes[node->at].member.shard.tail.index < node->store.state.index && sim_node_has_started_epoch(node->at)) {
        sim_node_send_log(node->at);
        sim_node_flush(node->at);
    }
}

/* --- the tier's host --- */

static struct tier_node *node_of(struct tier_host *host) { return container_of(host, struct tier_node, host); }
static int64_t now_ms_at(int at) { return sim_clock_ms(at) + tiers.skipped_ms; }
static int64_t read_mono_ms(struct clock *clock) { return now_ms_at(container_of(clock, struct tier_node, clock)->at); }
static int64_t read_real_ns(struct clock *clock) { return (WALL_START_MS + read_mono_ms(clock)) * 1000000; }
static void schedule(struct tier_host *host) { node_of(host)->next_tick_ms = 0; }

static uint64_t synced_index(struct tier_host *host)
{
    int at = node_of(host)->at;
    if (sim_has_bug(SHARD_DELETES_UNCOMMITTED) || sim_has_bug(SHARD_SKIPS_FIRST_COMMIT))
        return sim_synced_index(at);
    return member_synced_by_all(&sim.nodes[at].member, sim_synced_index(at));
}

static void submit(struct tier_host *host, struct bucket_job *job)
{
    sim_bucket_submit(node_of(host)->at, node_of(host)->generation, job);
}

static bool allow_extents(struct tier_host *host, struct bucket_error *ret_error)
{
    (void)host, (void)ret_error;
    return true;
}

void sim_tier_complete(int at, uint32_t generation, struct bucket_job *job)
{
    struct tier_node *node = &tiers.nodes[at];
    if (generation != node->generation || !node->tier) {
        if (generation == node->generation)
            checker_complete(&node->checker, job, now_ms_at(at));
        bucket_job_free(job);
        return;
    }

    if (sim_has_bug(SHARD_IGNORES_UPLOAD_ERROR) && job->verb == BUCKET_PUT)
        job->rc = 0;
    if (sim_has_bug(SHARD_KEEPS_GARBAGE) && job->verb == BUCKET_LIST)
        BUF_FILTER(uint64_t, id, &job->data, radix_find(&node->store.state.tree->cold.objects, *id));

    begin_step(node);
    tier_complete(node->tier, job);
    schedule(&node->host);
    end_step(node);
}

const struct checker *sim_tier_checker(int at)
{
    return tiers.nodes[at].tier ? tier_checker(tiers.nodes[at].tier) : &tiers.nodes[at].checker;
}

/* --- roles --- */

static void open_store(struct tier_node *node)
{
    uint32_t tail = sim.nodes[node->at].disk.tail;
    struct store *store = &node->store;
    node->clock = (struct clock){read_real_ns, read_mono_ms};
    const struct store_options options = {
        .memory_bytes_max = MEMORY_BYTES, .eviction = EVICT_LRU, .root_mode = 0755, .clock = &node->clock};
    CHECK(store_init(store, &options) == 0);
    replay_log(store, tail);
    memcpy(node->versions, sim_store_record_at(tail)->versions, sizeof node->versions);

    node->storage = (struct store_storage){.admit = admit_record};
    store->storage = &node->storage;
    store->is_replicated = true;
    store->may_log = has_lease;
    store->may_log_user = node;

    node->sink = (struct store_sink){.on_effect = on_effect};
    store_add_sink(store, &node->sink);
    record_builder_open(&node->builder, store, 0, on_record);
    store_session_begin(store, &node->session);
    node->session.may_yield = true;
}

/* Half of the tiers use the first partition, so that the next primary finds their objects before its first commit. */
static uint64_t choose_first_id(void)
{
    if (sim_has_bug(SHARD_REUSES_OBJECT_IDS))
        return 1;

    uint64_t id = rng_next(&sim.rng) / 2;
    return 1 + (sim_maybe(500) ? id : id - id % (BUCKET_PARTITIONS * BUCKET_RUN_IDS));
}

static void open_tier(struct tier_node *node)
{
    const struct tier_options options = {.location = "sim",
                                         .max_bytes = sim_maybe(700) ? 4 * MEMORY_BYTES : 5 * MEMORY_BYTES / 4,
                                         .first_id = choose_first_id(),
                                         .limits = {.file_bytes_min = OBJECT_BLOCK_BYTES,
                                                    .upload_bytes_max = 4 << 20,
                                                    .deletions_max = 1 + sim_below(4)},
                                         .self = self_of(node->at)};
    node->host = (struct tier_host){
        .submit = submit, .schedule = schedule, .synced_index = synced_index, .allow_extents = allow_extents};
    node->tier = tier_new(&node->store, &node->host, &options);
    CHECK(node->tier);
}

void sim_tier_close(int at)
{
    struct tier_node *node = &tiers.nodes[at];
    if (!sim.has_bucket)
        return;

    if (node->tier) {
        tier_free(node->tier);
        store_session_end(&node->store, &node->session);
        record_builder_close(&node->builder);
        store_remove_sink(&node->store, &node->sink);
        store_close(&node->store);
    }
    node->tier = NULL;
    node->generation++;
    node->next_tick_ms = 0;
    node->checker = (struct checker){.claim = sim_has_bug(SHARD_REPLICA_CLAIMS) ? BUCKET_CLAIM_OWN : BUCKET_CLAIM_NONE};
}

/* A primary that starts another epoch keeps its tier. */
void sim_tier_start_epoch(int at)
{
    struct tier_node *node = &tiers.nodes[at];
    if (!sim.has_bucket)
        return;

    if (!node->tier || sim_has_bug(SHARD_REPLICA_KEEPS_TIER)) {
        sim_tier_close(at);
        open_store(node);
        open_tier(node);
    }
    node->builder.epoch = sim.nodes[at].member.shard.epoch;
    node->store.committed = 0;

    const struct store_record *record = sim_store_record_at(sim.nodes[at].disk.tail);
    for (unsigned i = 0; i < record->object_count; i++)
        sim_check_object(at, record->objects[i]);
}

/* --- clients --- */

static void check_read(const struct tier_node *node, unsigned file, const struct kv_reply *reply)
{
    const struct bytes expected = contents_of(node->versions[file]);
    bool is_right = node->versions[file] ? reply->error == 0 && reply->bytes == expected.len : reply->error == -ENOENT;
    for (size_t i = 0, at = 0; is_right && !reply->error && i < reply->count; at += reply->pieces[i++].len)
        is_right = memcmp(reply->pieces[i].data, expected.data + at, reply->pieces[i].len) == 0;
    if (!is_right)
        sim_fail("a read of the file %u at n%d returns %s", file, node->at, reply->error ? reply->text : "wrong bytes");
}

/* A fault of the bucket may fail a read. end_step checks that the cause is no lost object. */
bool sim_tier_read(int at, unsigned file)
{
    struct tier_node *node = &tiers.nodes[at];
    if (!node->tier || !sim_node_serves(at))
        return false;

    struct kv_reply reply;
    const struct kv_request request = {.op = KV_OP_GET, .inode = key_of(file)};
    begin_step(node);
    bool is_done = !store_execute(&node->store, &node->session, &request, &reply).yields && reply.error != -EIO;
    if (is_done)
        check_read(node, file, &reply);
    end_step(node);
    return is_done;
}

/* A write that would have to wait is abandoned. */
static void write_file(struct tier_node *node, unsigned file)
{
    struct kv_reply reply;
    struct kv_request request = {.op = sim_maybe(850) ? KV_OP_SET : KV_OP_UNLINK, .inode = key_of(file)};
    uint32_t version = ++tiers.last_version;
    if (request.op == KV_OP_SET)
        request.value = contents_of(version);

    begin_step(node);
    bool is_done = !store_execute(&node->store, &node->session, &request, &reply).yields && reply.error == 0;
    if (is_done && request.op == KV_OP_SET)
        tiers.records[sim.nodes[node->at].disk.tail]->versions[file] = node->versions[file] = version;
    end_step(node);
}

/* --- time --- */

static void run_primary(struct tier_node *node)
{
    const struct bucket_owner self = self_of(node->at);
    checker_set_self(tier_checker(node->tier), &self, now_ms_at(node->at));

    begin_step(node);
    tier_run(node->tier);
    end_step(node);
}

static void run_replica(struct tier_node *node)
{
    const struct bucket_owner self = self_of(node->at);
    checker_set_self(&node->checker, &self, now_ms_at(node->at));

    struct bucket_job *job = checker_run(&node->checker, now_ms_at(node->at));
    if (job)
        sim_bucket_submit(node->at, node->generation, job);
}

static void tick_node(struct tier_node *node)
{
    const struct process *process = &sim.processes[node->at];
    if (!process->alive || process->stopped_until_ms > sim.now_ms || sim.nodes[node->at].on_loaded)
        return;

    if (sim.now_ms >= node->next_tick_ms) {
        node->next_tick_ms = sim.now_ms + TIER_TICK_MS;
        if (node->tier)
            run_primary(node);
        else
            run_replica(node);
    }

    if (sim.faults_ended || !node->tier || sim_below(REQUEST_PERIOD_MS) || !sim_node_serves(node->at))
        return;
    if (sim.now_ms >= node->idle_until_ms && !sim.nodes[node->at].is_paused && sim_maybe(600))
        write_file(node, sim_below(FILES));
    else
        (void)sim_tier_read(node->at, sim_below(FILES));
}

void sim_tiers_skip(int64_t ms) { tiers.skipped_ms += ms; }
bool sim_tiers_have_skipped(void) { return tiers.skipped_ms; }
void sim_tiers_plan_isolation(int64_t at_ms) { tiers.isolation_ms = at_ms; }

/* A former primary can delete only if all its records are committed. Its writes and the sessions of its mounts
 * therefore end before the partition. */
static void isolate_idle_primary(void)
{
    int64_t left_ms = tiers.isolation_ms - sim.now_ms;
    if (left_ms < 0 || left_ms > sim.mount_lease_ms + 4 * IDLE_MS)
        return;

    for (int i = 0; i < CLIENTS; i++)
        sim.clients[i].idle_until_ms = tiers.isolation_ms + ISOLATION_MS;
    if (left_ms <= IDLE_MS)
        tiers.nodes[sim_primary()].idle_until_ms = tiers.isolation_ms + ISOLATION_MS;
    if (left_ms == 0)
        sim_cut_off(sim_primary(), 0, ENDPOINTS, sim_after(ISOLATION_MS));
}

void sim_tiers_tick(void)
{
    isolate_idle_primary();

    /* Otherwise, a listing would never meet the end of an epoch. */
    if (!sim.faults_ended && tiers.skips_hours && sim_below(700) == 0) {
        sim_trace("* an hour passes for the tiers");
        sim_tiers_skip(TIER_LISTING_PERIOD_MS);
    }

    sim_bucket_tick();
    for (int at = 0; at < NODES; at++)
        tick_node(&tiers.nodes[at]);
}

/* --- lifecycle --- */

void sim_tiers_open(bool has_faults)
{
    log_open("simulate", sim.traces ? LOG_LEVEL_INFO : LOG_LEVEL_NONE);
    memset(&tiers, 0, sizeof tiers);
    sim.has_bucket = true;
    sim_bucket_open(has_faults);

    tiers.skips_hours = has_faults && sim_maybe(400);
    bool isolates = tiers.skips_hours && sim_maybe(500);
    tiers.isolation_ms = isolates ? FAULT_PHASE_MS - ISOLATION_MS - (int)sim_below(5000) : -1;

    for (int at = 0; at < NODES; at++) {
        CHECK(!sim_node_has_started_epoch(at));
        tiers.nodes[at].at = at;
        sim_tier_close(at);
    }
}

void sim_tiers_close(void)
{
    for (int at = 0; at < NODES; at++)
        sim_tier_close(at);
    sim_bucket_close();
    for (size_t i = 0; i < RECORDS_MAX; i++)
        free(tiers.records[i]);
}
