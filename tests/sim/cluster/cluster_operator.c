/* The register, and somebody who runs `kv cluster` at random. The register is linearizable, but a call may take effect
 * after its caller was told that it has failed. */
#include "tests/sim/cluster/cluster_internal.h"

enum { SHARDS_EVER_MAX = 8, CLUSTER_ID = 77 };

/* --- the register ------------------------------------------------------------------------------------------------- */

static void tell_map(const char *who)
{
    char owners[SIM_TOPS * 16] = "";
    for (size_t i = 0, at = 0; universe.tells && i < SIM_TOPS; i++)
        at += (size_t)snprintf(owners + at, sizeof owners - at, " %s:%u", sim_tops[i],
                               universe.map->owners[key_slot(bytes_of(sim_tops[i]))]);
    universe_say("map %" PRIu64 " by %s, %u shards;%s", universe.map->version, who, universe.map->shard_count, owners);
    for (const struct map_migration *move = universe.map->migrations;
         move < universe.map->migrations + universe.map->migration_count; move++)
        universe_say("  with move %" PRIu64 " from %u to %u", move->number, move->from, move->to);
}

/* Takes the map. */
static void store_map(struct slot_map *map, uint64_t request, const char *who)
{
    universe.result.counts.moved += universe.map && memcmp(map->owners, universe.map->owners, sizeof map->owners) != 0;
    slot_map_free(universe.map);
    universe.map = map;
    universe.map_request = request;
    universe.map_bytes.len = 0;
    CHECK(slot_map_encode(&universe.map_bytes, map) == 0);
    tell_map(who);
}

struct consultation {
    struct primary *primary; /* NULL: it has been answered */
    uint32_t shard;
    uint64_t expected;
    struct register_value value; /* without its bytes: what is to be stored, then what is */
};

static void on_consulted(void *subject, uint64_t has_failed, struct bytes bytes)
{
    struct consultation *call = subject;
    struct primary *primary = call->primary;
    call->primary = NULL;
    if (!primary || primary->is_dead)
        return;
    struct register_value value = {call->value.version, call->value.request, bytes};
    migrator_handle_register_reply(primary->mover, has_failed ? -ETIMEDOUT : 0, has_failed ? NULL : &value,
                                   universe.now_ms);
    primary->is_mover_due = true;
    primary_settle(primary);
}

static int64_t way_ms(const struct consultation *call)
{
    int64_t cut_ms = universe.shards[call->shard]->host.cut_until_ms - universe.now_ms;
    return (cut_ms > 0 ? cut_ms : 0) + 1 + sim_below(3 * universe.delay_ms) + (sim_strikes(15) ? sim_below(1500) : 0);
}

static void on_call(void *subject, uint64_t number, struct bytes bytes)
{
    struct consultation *call = subject;
    struct slot_map *map;
    char who[32];
    (void)number;
    if (universe.now_ms < universe.register_silent_until_ms)
        return;
    if (bytes.len && (call->expected == universe.map->version || universe.flaw == CLUSTER_SWAPS_ANY_VERSION)) {
        if (slot_map_decode(bytes, &map) < 0) {
            universe_fail("shard %u has written a map that is not valid", call->shard);
            return;
        }
        CHECK(map->version == call->value.version && map->version > call->expected);
        map->version = map->version > universe.map->version ? map->version : universe.map->version + 1;
        snprintf(who, sizeof who, "shard %u", call->shard);
        store_map(map, call->value.request, who);
    }
    call->value = (struct register_value){.version = universe.map->version, .request = universe.map_request};
    if (!sim_strikes(15))
        sim_after(way_ms(call), on_consulted, call, false, buf_bytes(&universe.map_bytes));
}

int operator_consult(struct primary *primary, uint64_t expected, const struct register_value *value)
{
    struct consultation *call = sim_alloc(sizeof *call);
    *call =
        (struct consultation){primary, primary->shard->number, expected, value ? *value : (struct register_value){0}};
    universe.result.counts.consults++;
    primary->shard->consults++;
    sim_after(way_ms(call), on_call, call, 0, call->value.bytes);
    sim_after(sim_strikes(10) ? 1 : SIM_PATIENCE_MS, on_consulted, call, true, (struct bytes){0});
    return 0;
}

/* --- kv cluster --------------------------------------------------------------------------------------------------- */

static void on_told(void *user, uint64_t joins, const struct kv_reply *reply)
{
    struct sim_shard *shard = user;
    if (reply->error && reply->error != -ETIMEDOUT && reply->error != KV_UNCERTAIN)
        universe_fail("shard %u refuses the map: %s", shard->number, reply->text);
    shard->has_joined |= joins && !reply->error;
}

static void tell(struct sim_shard *shard)
{
    const struct kv_request request = {.op = KV_OP_JOIN,
                                       .value = buf_bytes(&universe.map_bytes),
                                       .options = shard->has_joined ? 0 : KV_OPT_SHARD,
                                       .shard = shard->number};
    line_ask(&universe.operator_host, shard->primary, &request, on_told, shard, !shard->has_joined);
}

static struct slot_map *next_map(void)
{
    struct slot_map *map = slot_map_next(universe.map);
    CHECK(map);
    return map;
}

static void swap(struct slot_map *map) { store_map(map, rng_next(&universe.chance), "the operator"); }

static uint32_t add_to(struct slot_map *map)
{
    char addresses[64];
    snprintf(addresses, sizeof addresses, "a%u.example.org:7400 b%u.example.org:7400", map->next_number,
             map->next_number);
    int number = slot_map_add(map, addresses);
    CHECK(number > 0);
    return (uint32_t)number;
}

static bool have_joined(void)
{
    for (uint32_t i = 0; i < universe.map->shard_count; i++)
        if (!universe.shards[universe.map->shards[i].number]->has_joined)
            return false;
    return true;
}

/* The shards must exist. Several get equal shares of the slots. */
void operator_found(unsigned shards)
{
    struct slot_map *map = slot_map_new(CLUSTER_ID);
    CHECK(map);
    for (unsigned i = 0; i < shards; i++)
        add_to(map);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        map->owners[slot] = (uint16_t)(1 + slot * shards / SLOTS);
    swap(map);
    for (unsigned number = 1; number <= shards; number++)
        tell(universe.shards[number]);
    sim_await(have_joined, "a shard does not join");
}

bool operator_begin_move(uint32_t from, uint32_t to, const struct slot_set *slots)
{
    struct slot_map *map = next_map();
    if (!universe.shards[to]->has_joined || slot_map_begin_migration(map, from, to, slots) < 0) {
        slot_map_free(map);
        return false;
    }
    universe.result.counts.moves++;
    universe.move_begun_ms = universe.now_ms;
    swap(map);
    tell(universe.shards[from]);
    tell(universe.shards[to]);
    return true;
}

static uint32_t any_shard(void) { return universe.map->shards[sim_below(universe.map->shard_count)].number; }

/* All slots of a shard, or some of those that are in use. */
static void begin_move(void)
{
    uint32_t from = universe.map->owners[key_slot(bytes_of(sim_tops[sim_below(SIM_TOPS)]))];
    struct slot_set slots = {0};
    if (sim_below(6) == 0)
        slot_map_slots_of(universe.map, from, &slots);
    for (unsigned i = 0; i <= SIM_TOPS; i++) {
        unsigned slot = i < SIM_TOPS ? key_slot(bytes_of(sim_tops[i])) : 0;
        if (universe.map->owners[slot] == from && sim_below(5) < 2)
            slot_set_add(&slots, slot);
    }
    operator_begin_move(from, any_shard(), &slots);
}

static void cancel_move(void)
{
    struct map_migration move = universe.map->migrations[sim_below(universe.map->migration_count)];
    struct slot_map *map = next_map();
    slot_map_end_migration(map, move.from, false);
    swap(map);
    if (sim_below(3) == 0 && operator_begin_move(move.from, move.to, &move.slots))
        return;
    tell(universe.shards[move.from]);
    tell(universe.shards[move.to]);
}

static void add_shard(void)
{
    struct slot_map *map = next_map();
    struct sim_shard *shard = sim_shard_new(add_to(map));
    universe.result.counts.added++;
    if (sim_below(4) == 0) /* its tree gets another hash seed meanwhile */
        taking_begin(shard->primary);
    swap(map);
    tell(shard);
}

static bool is_settled(const struct sim_shard *shard)
{
    const struct primary *primary = shard->primary;
    const struct slot_map *map = primary ? primary->store.state.ownership.map : NULL;
    return map && map->version == universe.map->version;
}

/* As `kv cluster remove` makes sure: no rename waits for the shard's answer, and none to it can begin. */
static bool is_unneeded(uint32_t number)
{
    for (uint32_t other = 1; universe.shards[other]; other++) {
        const struct primary *primary = universe.shards[other]->primary;
        const struct slot_ownership *placement = primary ? &primary->store.state.ownership : NULL;
        struct slot_set slots = {0};
        if (placement && placement->map)
            slot_map_slots_of(placement->map, number, &slots);
        if (!placement || slot_set_count(&slots) || placement->intent_count || (primary->log.len && other != number))
            return false;
    }
    return universe.shards[number]->has_joined;
}

static bool remove_shard(void)
{
    uint32_t number = any_shard();
    struct slot_map *map = next_map();
    if (slot_map_remove(map, number) < 0 || !is_unneeded(number)) {
        slot_map_free(map);
        return false;
    }
    universe.result.counts.removed++;
    swap(map);
    tell(universe.shards[number]);
    return true;
}

bool operator_is_done(void)
{
    for (uint32_t i = 0; i < universe.map->shard_count; i++)
        if (!is_settled(universe.shards[universe.map->shards[i].number]))
            return false;
    return !universe.map->migration_count && have_joined();
}

static void act(void)
{
    unsigned choice = sim_below(20);
    bool may_add = universe.map->shard_count < universe.shards_max && universe.map->next_number <= SHARDS_EVER_MAX;
    if (may_add && (choice < 4 || universe.map->shard_count == 1))
        add_shard();
    else if (choice < 7 && universe.map->shard_count > 2 && remove_shard())
        return;
    else if (choice >= 16 && universe.map->migration_count)
        cancel_move();
    else
        begin_move();
}

static void on_turn(void *subject, uint64_t number, struct bytes bytes)
{
    (void)subject, (void)number, (void)bytes;
    for (uint32_t i = 0; i < universe.map->shard_count; i++) {
        struct sim_shard *shard = universe.shards[universe.map->shards[i].number];
        if (!shard->has_joined ||
            (!universe.is_stormy && universe.hurries && !universe.map->migration_count && !is_settled(shard)))
            tell(shard);
    }
    if (universe.is_stormy && universe.now_ms >= universe.register_silent_until_ms)
        act();
    sim_later(1 + sim_below(universe.pause_ms), on_turn, NULL);
}

void operator_start(void) { sim_later(1, on_turn, NULL); }
