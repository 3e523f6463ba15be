/* The register, and an operator who runs random `kv cluster` commands. The register is linearizable, but a call may
 * take effect after it has returned an error.
 */
#include "tests/sim/cluster/cluster_internal.h"

enum { CLUSTER_ID = 77, SLOTS_IN_USE = SIM_TOPS + 10 };

/* --- the register ------------------------------------------------------------------------------------------------- */

static void trace_map(const char *author)
{
    char owners[SIM_TOPS * 16] = "";
    for (size_t i = 0, at = 0; cluster.traces && i < SIM_TOPS; i++)
        at += (size_t)snprintf(owners + at, sizeof owners - at, " %s:%u", sim_tops[i],
                               sim_owner_of(sim_key(sim_tops[i])));
    cluster_trace("map %" PRIu64 " by %s, %u shards;%s", cluster.map->version, author, cluster.map->shard_count,
                  owners);
    for (size_t i = 0; i < cluster.map->migration_count; i++) {
        const struct map_migration *migration = &cluster.map->migrations[i];
        cluster_trace("  with migration %" PRIu64 " from %u to %u", migration->number, migration->from, migration->to);
    }
    for (size_t i = 0; i < cluster.map->spreads.count; i++) {
        const struct spread_dir *dir = &cluster.map->spreads.dirs[i];
        cluster_trace("  with %s (%" PRIx64 ") on shard %u, slots %u+%u", dir->key.data, dir->id,
                      sim_owner_of(dir->key), dir->first, dir->count);
    }
}

/* Takes ownership of the map. */
static void store_map(struct slot_map *map, uint64_t request, const char *author)
{
    cluster.result.counts.migrated += cluster.map && memcmp(map->owners, cluster.map->owners, sizeof map->owners) != 0;
    slot_map_free(cluster.map);
    cluster.map = map;
    cluster.map_request = request;
    cluster.map_bytes.len = 0;
    CHECK(slot_map_encode(&cluster.map_bytes, map) == 0);
    trace_map(author);
}

struct register_call {
    struct primary *primary; /* NULL once completed */
    uint32_t shard;
    uint64_t expected;
    struct register_value value; /* without its bytes: first the proposed value, then the stored one */
};

static void on_register_reply(void *subject, uint64_t has_failed, struct bytes bytes)
{
    struct register_call *call = subject;
    struct primary *primary = call->primary;
    call->primary = NULL;
    if (!primary || primary->is_dead)
        return;
    struct register_value value = {call->value.version, call->value.request, bytes};
    migrator_handle_register_reply(primary->migrator, has_failed ? -ETIMEDOUT : 0, has_failed ? NULL : &value,
                                   cluster.now_ms);
    primary->is_migrator_due = true;
    primary_flush(primary);
}

static int64_t latency_ms(const struct register_call *call)
{
    int64_t cut_ms = cluster.shards[call->shard]->host.cut_until_ms - cluster.now_ms;
    return (cut_ms > 0 ? cut_ms : 0) + 1 + sim_below(3 * cluster.delay_ms) +
           (sim_fault_occurs(15) ? sim_below(1500) : 0);
}

static void on_call(void *subject, uint64_t number, struct bytes bytes)
{
    struct register_call *call = subject;
    struct slot_map *map;
    char author[32];
    (void)number;
    if (cluster.now_ms < cluster.register_down_until_ms)
        return;
    if (bytes.len && (call->expected == cluster.map->version || cluster.bug == CLUSTER_SWAPS_ANY_VERSION)) {
        if (slot_map_decode(bytes, &map) < 0) {
            cluster_violation("shard %u has written an invalid map", call->shard);
            return;
        }
        CHECK(map->version == call->value.version && map->version > call->expected);
        map->version = map->version > cluster.map->version ? map->version : cluster.map->version + 1;
        snprintf(author, sizeof author, "shard %u", call->shard);
        store_map(map, call->value.request, author);
    }
    call->value = (struct register_value){.version = cluster.map->version, .request = cluster.map_request};
    if (!sim_fault_occurs(15))
        sim_post(latency_ms(call), on_register_reply, call, false, buf_bytes(&cluster.map_bytes));
}

int operator_call_register(struct primary *primary, uint64_t expected, const struct register_value *value)
{
    struct register_call *call = sim_alloc(sizeof *call);
    *call =
        (struct register_call){primary, primary->shard->number, expected, value ? *value : (struct register_value){0}};
    cluster.result.counts.register_calls++;
    primary->shard->register_calls++;
    sim_post(latency_ms(call), on_call, call, 0, call->value.bytes);
    sim_post(sim_fault_occurs(10) ? 1 : SIM_TIMEOUT_MS, on_register_reply, call, true, (struct bytes){0});
    return 0;
}

/* --- kv cluster --------------------------------------------------------------------------------------------------- */

static void on_map_sent(void *user, uint64_t joins, const struct kv_reply *reply)
{
    struct sim_shard *shard = user;
    if (reply->error && reply->error != -ETIMEDOUT && reply->error != KV_UNCERTAIN)
        cluster_violation("shard %u rejects the map: %s", shard->number, reply->text);
    shard->has_joined |= joins && !reply->error;
}

void operator_send_map(struct sim_shard *shard)
{
    const struct kv_request request = {.op = KV_OP_JOIN,
                                       .value = buf_bytes(&cluster.map_bytes),
                                       .options = shard->has_joined ? 0 : KV_OPT_SHARD,
                                       .shard = shard->number};
    sim_conn_call(&cluster.operator_host, shard->primary, &request, on_map_sent, shard, !shard->has_joined);
}

struct slot_map *operator_next_map(void)
{
    struct slot_map *map = slot_map_next(cluster.map);
    CHECK(map);
    return map;
}

void operator_swap(struct slot_map *map) { store_map(map, rng_next(&cluster.rng), "the operator"); }

/* The shard with the next number must exist. */
static uint32_t add_to(struct slot_map *map)
{
    int number = slot_map_add(map, cluster.shards[map->next_number]->members);
    CHECK(number > 0);
    return (uint32_t)number;
}

static bool have_joined(void)
{
    for (uint32_t i = 0; i < cluster.map->shard_count; i++)
        if (!cluster.shards[cluster.map->shards[i].number]->has_joined)
            return false;
    return true;
}

/* The shards must exist. Each gets an equal share of the slots. */
void operator_bootstrap(unsigned shards)
{
    struct slot_map *map = slot_map_new(CLUSTER_ID);
    CHECK(map);
    for (unsigned i = 0; i < shards; i++)
        add_to(map);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        map->owners[slot] = (uint16_t)(1 + slot * shards / SLOTS);
    operator_swap(map);
    for (unsigned number = 1; number <= shards; number++)
        operator_send_map(cluster.shards[number]);
    sim_await(have_joined, "a shard does not join");
}

bool operator_start_migration(uint32_t from, uint32_t to, const struct slot_set *slots)
{
    struct slot_map *map = operator_next_map();
    if (!cluster.shards[to]->has_joined || slot_map_begin_migration(map, from, to, slots) < 0) {
        slot_map_free(map);
        return false;
    }
    cluster.result.counts.migrations++;
    cluster.migration_started_ms = cluster.now_ms;
    operator_swap(map);
    operator_send_map(cluster.shards[from]);
    operator_send_map(cluster.shards[to]);
    return true;
}

static uint32_t any_shard(void) { return cluster.map->shards[sim_below(cluster.map->shard_count)].number; }

/* Returns the slot of a name in the base, of a name in one of its directories, or of the base itself. */
static unsigned slot_in_use(unsigned index)
{
    static const char *const more[] = {"", "d0/a", "d1/a", "d2/a", "d0/s", "d1/s", "d2/c", "d0/x", "d0/z", "d0/x/p"};
    static_assert(SIM_TOPS + sizeof more / sizeof *more == SLOTS_IN_USE, "one slot for each");
    return slot_map_key_slot(cluster.map, sim_key(index < SIM_TOPS ? sim_tops[index] : more[index - SIM_TOPS]));
}

/* Migrates all slots of a shard, or some of the slots in use. */
static void start_migration(void)
{
    uint32_t from = cluster.map->owners[slot_in_use(sim_below(SIM_TOPS))];
    struct slot_set slots = {0};
    if (sim_below(6) == 0)
        slot_map_slots_of(cluster.map, from, &slots);
    for (unsigned i = 0; i < (cluster.spreads ? SLOTS_IN_USE : SIM_TOPS + 1); i++)
        if (cluster.map->owners[slot_in_use(i)] == from && sim_below(5) < 2)
            slot_set_add(&slots, slot_in_use(i));
    operator_start_migration(from, any_shard(), &slots);
}

static void migrate_name_of_base(void)
{
    unsigned slot = slot_map_key_slot(cluster.map, sim_key(""));
    struct slot_set slots = {0};
    slot_set_add(&slots, slot);
    operator_start_migration(cluster.map->owners[slot], any_shard(), &slots);
}

static void cancel_migration(void)
{
    struct map_migration migration = cluster.map->migrations[sim_below(cluster.map->migration_count)];
    struct slot_map *map = operator_next_map();
    slot_map_end_migration(map, migration.from, false);
    operator_swap(map);
    if (sim_below(3) == 0 && operator_start_migration(migration.from, migration.to, &migration.slots))
        return;
    operator_send_map(cluster.shards[migration.from]);
    operator_send_map(cluster.shards[migration.to]);
}

static void add_shard(void)
{
    if (cluster.shards[cluster.map->next_number]) {
        cluster_violation("the map assigns the number %u to a second shard", cluster.map->next_number);
        return;
    }
    struct slot_map *map = operator_next_map();
    struct sim_shard *shard = sim_shard_new(map->next_number);
    add_to(map);
    cluster.result.counts.added++;
    if (sim_below(4) == 0) /* the tree's hash seed changes during this snapshot */
        snapshot_job_start(shard->primary);
    operator_swap(map);
    operator_send_map(shard);
}

static bool has_current_map(const struct sim_shard *shard)
{
    const struct primary *primary = shard->primary;
    const struct slot_map *map = primary ? primary->store.state.ownership.map : NULL;
    return map && map->version == cluster.map->version;
}

/* The same check as in `kv cluster remove`: no rename waits for a reply from the shard, and no rename to it can
 * start. */
static bool is_unneeded(uint32_t number)
{
    for (uint32_t other = 1; cluster.shards[other]; other++) {
        const struct primary *primary = cluster.shards[other]->primary;
        const struct slot_ownership *ownership = primary ? &primary->store.state.ownership : NULL;
        struct slot_set slots = {0};
        if (ownership && ownership->map)
            slot_map_slots_of(ownership->map, number, &slots);
        if (!ownership || slot_set_count(&slots) || ownership->intent_count || (primary->log.len && other != number))
            return false;
    }
    return cluster.shards[number]->has_joined;
}

static bool remove_shard(void)
{
    uint32_t number = any_shard();
    struct slot_map *map = operator_next_map();
    if (slot_map_remove(map, number) < 0 || !is_unneeded(number)) {
        slot_map_free(map);
        return false;
    }
    cluster.result.counts.removed++;
    operator_swap(map);
    operator_send_map(cluster.shards[number]);
    return true;
}

bool operator_is_done(void)
{
    for (uint32_t i = 0; i < cluster.map->shard_count; i++)
        if (!has_current_map(cluster.shards[cluster.map->shards[i].number]))
            return false;
    return !cluster.map->migration_count && have_joined();
}

static void act(void)
{
    unsigned choice = sim_below(20);
    bool may_add = cluster.map->shard_count < cluster.shards_max && cluster.map->next_number <= SIM_SHARDS_EVER_MAX;
    if (may_add && (choice < 4 || cluster.map->shard_count == 1))
        add_shard();
    else if (choice < 7 && cluster.map->shard_count > 2 && remove_shard())
        return;
    else if (cluster.contends && !cluster.map->migration_count && spread_by_key(&cluster.map->spreads, sim_key("")) &&
             sim_below(3))
        migrate_name_of_base();
    else if (cluster.spreads && sim_below(3))
        commands_start_one();
    else if (choice >= 16 && cluster.map->migration_count)
        cancel_migration();
    else
        start_migration();
}

static void on_next_action(void *subject, uint64_t number, struct bytes bytes)
{
    (void)subject, (void)number, (void)bytes;
    for (uint32_t i = 0; i < cluster.map->shard_count; i++) {
        struct sim_shard *shard = cluster.shards[cluster.map->shards[i].number];
        if (!shard->has_joined ||
            (!cluster.injects_faults && cluster.pushes_map && !cluster.map->migration_count && !has_current_map(shard)))
            operator_send_map(shard);
    }
    if (cluster.injects_faults && cluster.now_ms >= cluster.register_down_until_ms)
        act();
    sim_later(1 + sim_below(cluster.pause_ms), on_next_action, NULL);
}

void operator_start(void) { sim_later(1, on_next_action, NULL); }
