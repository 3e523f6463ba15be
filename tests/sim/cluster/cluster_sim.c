/* The course of one world, and what its seed chooses. */
#include "tests/sim/cluster/cluster_internal.h"

enum { STORM_MS = 3000, CALM_MS = 300 };

const struct cluster_flaw_info *cluster_flaw_info(enum cluster_flaw flaw)
{
#define X(symbol, seed, text) {#symbol, text, seed},
    static const struct cluster_flaw_info infos[] = {{"SOUND", "", 0}, CLUSTER_FLAW_LIST(X)};
#undef X
    return &infos[flaw];
}

/* Each world leaves some kinds of calls out and favours others, which finds more than the same mix each time. Hard
 * links tie slots together, so most worlds have none. */
static void choose_weather(void)
{
#define X(symbol, weight) weight,
    static const unsigned weights[] = {CALL_LIST(X)}, factors[] = {0, 1, 1, 1, 4}, fault_ms[] = {80, 200, 500, 3000};
#undef X
    for (unsigned kind = 0; kind < CALL_KINDS; kind++)
        universe.weights[kind] = weights[kind] * factors[sim_below(5)];
    universe.weights[CALL_SET] += 4;
    universe.weights[CALL_STAT] += 4;
    universe.weights[CALL_LINK] *= sim_below(2);
    universe.looking = sim_below(2) ? 0 : 95;
    universe.hurries = sim_below(8);
    universe.delay_ms = 1 + sim_below(4);
    universe.commit_ms = 1 + sim_below(sim_below(3) ? 4 : 20);
    universe.fault_ms = fault_ms[sim_below(4)];
    universe.pause_ms = 30 + sim_below(200);
    universe.shards_max = 2 + sim_below(3);
    universe.skew_ms = sim_below(4) ? 0 : 100;
}

/* A deposed primary that learns of a move drives it too, and the target refuses the second stream. */
static bool are_deposed_dead(void)
{
    for (unsigned number = 1; universe.shards[number]; number++)
        if (universe.shards[number]->former && !universe.shards[number]->former->is_dead)
            return false;
    return true;
}

/* Locks and hard links do not keep it from moving: nobody has any on this slot. */
static void move_once_more(void)
{
    sim_await(are_deposed_dead, "a deposed primary lives on");
    unsigned slot = key_slot(bytes_of("b0"));
    uint32_t from = universe.map->owners[slot],
             to = universe.map->shards[universe.map->shards[0].number == from].number;
    struct slot_set slots = {0};
    slot_set_add(&slots, slot);
    CHECK(operator_begin_move(from, to, &slots));
    sim_await(operator_is_done, "a move without faults does not end");
    if (universe.map->owners[slot] != to)
        universe_fail("a move without faults is cancelled: %s", universe.shards[from]->primary->store.runtime.failure);
}

void cluster_world_run(uint64_t seed, enum cluster_flaw flaw, bool tells, struct cluster_result *ret_result)
{
    sim_begin(seed, flaw, tells);
    choose_weather();
    checks_load_ballast(sim_shard_new(1)->primary);
    if (seed % 2)
        users_restrict(universe.shards[1]->primary);
    operator_found(1);
    universe.is_stormy = universe.is_working = true;
    for (unsigned number = 0; number < SIM_USERS; number++) {
        user_open(&universe.users[number], number, number < 2);
        user_start(&universe.users[number]);
    }
    operator_start();
    faults_start();
    sim_run(STORM_MS);

    universe_say("the storm is over");
    universe.is_stormy = false;
    sim_await(operator_is_done, "a move does not end, or a shard does not learn the map");
    sim_run(CALM_MS);
    universe.is_working = false;
    sim_await(users_are_idle, "a call is never answered");
    sim_await(checks_is_swept, "a node or a lock is left over");
    if (!sim_has_failed())
        move_once_more();
    sim_await(checks_is_swept, "a node is left over after the last move");

    if (!sim_has_failed())
        checks_probe(true);
    for (unsigned number = 1; universe.shards[number] && !sim_has_failed(); number++)
        checks_replay(universe.shards[number]);
    if (!sim_has_failed())
        users_check_calls();
    sim_end();
    *ret_result = universe.result;
}
