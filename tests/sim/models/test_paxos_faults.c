/* The built-in registers under faults of every kind: clients get and swap while messages are lost, delayed and
 * repeated, links are cut, processes killed, disks filled, failed, cut off from power and lost, and members changed.
 * Then the faults end, and everything must work. KV_PAXOS_SEEDS says how many storms to run.
 *
 * A client expects only versions that it was told, and swaps to the next. The history is then linearizable exactly if
 * each version has one value, which somebody has proposed; no answer is older than one from before its call began; and
 * each swap is answered with a higher version than it expected. The order is that of the versions.
 */
#include "kvcore/base/check.h"
#include "tests/sim/models/paxos_bugs.h"
#include "tests/sim/models/paxos_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { MACHINES = 6, CLIENTS = 8, NAMES = 6, VERSIONS_MAX = 4096, STEP_MS = 10, STORM_MS = 20000, SEEDS = 40 };

struct client {
    struct storm *storm;
    bool is_calling, swaps;
    unsigned name;
    uint64_t seen[NAMES], floor;
    int64_t began_ms;
    int rc;
};

struct storm {
    struct paxos_world world; /* first */
    enum paxos_flaw flaw;
    struct client clients[CLIENTS];
    uint64_t newest[NAMES], requests[NAMES][VERSIONS_MAX]; /* as told to clients */
    uint64_t last_request;
    uint64_t proposed_list; /* the highest version that was sent to be accepted */
    unsigned changing;
    int change_rc;
    const char *violation; /* of linearizability */
};

static struct {
    uint64_t answers, failures, lists, lost_disks;
} totals;

static uint64_t below(struct storm *storm, uint64_t bound) { return rng_below(&storm->world.chance, bound); }

static struct paxos_machine *some_machine(struct storm *storm)
{
    return &storm->world.machines[below(storm, MACHINES)];
}

/* --- clients ------------------------------------------------------------------------------------------------------ */

static const char *judge(struct client *client, const struct register_value *value)
{
    const uint64_t content[] = {client->name, value->version, value->request};
    uint64_t *request = &client->storm->requests[client->name][value->version];
    if (!bytes_equal(value->bytes, bytes_make(content, value->version ? sizeof content : 0)))
        return "nobody has proposed this value";
    if (value->version < client->floor)
        return "an answer is older than one from before its call";
    if (client->swaps && value->version <= client->seen[client->name])
        return "a swap has done nothing, though the version was right";
    if (*request && *request != value->request)
        return "a version has two values";
    *request = value->request;
    return NULL;
}

static void on_value(void *user, int rc, const struct register_value *value, const char *why)
{
    struct client *client = user;
    struct storm *storm = client->storm;
    CHECK(client->is_calling && storm->world.now_ms - client->began_ms <= REGISTER_CALL_MS && !rc == !why[0]);
    client->is_calling = false;
    client->rc = rc;
    totals.failures += rc < 0;
    if (rc < 0 || storm->violation)
        return;
    CHECK(value->version < VERSIONS_MAX);
    totals.answers++;
    storm->violation = judge(client, value);
    client->seen[client->name] = value->version;
    if (value->version > storm->newest[client->name])
        storm->newest[client->name] = value->version;
}

static void call(struct client *client, struct registers *registers, unsigned name, bool swaps)
{
    struct storm *storm = client->storm;
    const char text[] = {(char)('0' + name), '\0'};
    const uint64_t content[] = {name, client->seen[name] + 1, ++storm->last_request};
    const struct register_value value = {content[1], content[2], bytes_make(content, sizeof content)};
    client->name = name;
    client->swaps = swaps;
    client->floor = storm->newest[name];
    client->began_ms = storm->world.now_ms;
    CHECK((swaps ? registers->ops->swap(registers, text, client->seen[name], &value, on_value, client)
                 : registers->ops->get(registers, text, on_value, client)) == 0);
    client->is_calling = true;
}

/* The first name is fought over, and the last ones rest while the members change. */
static void use(struct storm *storm)
{
    struct client *client = &storm->clients[below(storm, CLIENTS)];
    struct paxos_machine *machine = some_machine(storm);
    unsigned name = 0;
    while (name < NAMES - 1 && below(storm, 5) < 2)
        name++;
    if (client->is_calling || !machine->paxos)
        return;
    if (below(storm, 2))
        client->seen[name] = storm->newest[name];
    call(client, machine->registers, name, below(storm, 2));
}

/* --- members ------------------------------------------------------------------------------------------------------ */

static void on_request(struct paxos_world *world, struct bytes bytes)
{
    struct storm *storm = (struct storm *)world;
    struct paxos_message request;
    CHECK(paxos_message_decode(bytes, &request) == 0);
    if (strcmp(request.name, PAXOS_MEMBERS_NAME) == 0 && request.value.version > storm->proposed_list)
        storm->proposed_list = request.value.version;
}

static void on_done(void *user, int rc, const char *text)
{
    struct storm *storm = user;
    CHECK(text[0]);
    storm->changing--;
    storm->change_rc = rc;
}

static void change(struct storm *storm, struct registers *registers, bool adds, const char *address)
{
    storm->changing += (adds ? registers->ops->add : registers->ops->remove)(registers, address, on_done, storm) == 0;
}

static void change_members(struct storm *storm)
{
    struct registers *registers = some_machine(storm)->registers;
    if (!registers)
        return;
    unsigned count = registers->sentinels.count;
    if (count > 2 + below(storm, 4))
        change(storm, registers, false, registers->sentinels.addresses[below(storm, count)]);
    else
        change(storm, registers, true, some_machine(storm)->address);
}

/* Would the registers outlive this machine's disk? They would if a majority without it has the newest list. */
static bool is_dispensable(const struct storm *storm, const struct paxos_machine *victim)
{
    const struct paxos_members *members = NULL;
    unsigned places = 0;
    for (const struct paxos_machine *other = storm->world.machines; other < storm->world.machines + MACHINES; other++) {
        if (other == victim || !other->paxos || !other->paxos->acceptor.members_are_saved ||
            other->paxos->members->version != storm->proposed_list)
            continue;
        members = other->paxos->members;
        int place = paxos_members_find(members, other->paxos->acceptor.id);
        places |= place < 0 ? 0 : 1u << place;
    }
    return !storm->changing && members && paxos_members_are_majority(members, places);
}

static void lose_disk(struct storm *storm, struct paxos_machine *machine)
{
    totals.lost_disks++;
    paxos_machine_stop(machine);
    paxos_machine_configure(machine, MACHINES);
    if (storm->flaw != FLAW_SAME_ID)
        paxos_machine_wipe(machine);
    for (char file[] = "register-0"; file[9] < '0' + NAMES; file[9]++)
        disk_remove(machine->disk, file);
}

/* --- faults ------------------------------------------------------------------------------------------------------- */

static void disturb(struct storm *storm)
{
    struct paxos_world *world = &storm->world;
    struct paxos_machine *machine = some_machine(storm);
    switch (below(storm, 16)) {
    case 0:
    case 1:
    case 2:
        paxos_world_split(world, (unsigned)below(storm, 1 << MACHINES));
        break;
    case 3:
        paxos_world_split(world, 1u << machine->index);
        break;
    case 4:
        paxos_world_split(world, 0);
        break;
    case 5:
    case 6:
        world->cut[machine->index][some_machine(storm)->index] = true;
        break;
    case 7:
        paxos_machine_stop(machine);
        break;
    case 8:
    case 9:
        disk_sim_power_off(machine->disk, below(storm, 12));
        if (disk_sim_is_off(machine->disk))
            paxos_machine_stop(machine);
        break;
    case 10:
        disk_sim_fail(machine->disk, DISK_SIM_ALL, 1 + below(storm, 12), -EIO, false);
        break;
    case 11:
        disk_sim_set_budget(machine->disk, 1);
        break;
    case 12:
        if (is_dispensable(storm, machine))
            lose_disk(storm, machine);
        break;
    default:
        for (unsigned i = 0; i < MACHINES; i++)
            disk_sim_set_budget(world->machines[i].disk, 0);
    }
}

static void rage(struct storm *storm)
{
    struct paxos_world *world = &storm->world;
    uint64_t calm = 4 << below(storm, 4), steady = 4 << below(storm, 5), idle = 1 << below(storm, 3);
    world->loss_percent = (unsigned)below(storm, 3) * 10;
    world->repeat_percent = (unsigned)below(storm, 10);
    world->late_percent = (unsigned)below(storm, 6);
    world->delay_ms = 1u << below(storm, 5);
    while (world->now_ms < STORM_MS && !storm->violation) {
        struct paxos_machine *machine = some_machine(storm);
        if (!machine->paxos && !below(storm, 2)) {
            int rc = paxos_machine_start(machine);
            CHECK(rc == 0 || rc == -EIO || rc == -ENOSPC || storm->flaw);
        }
        if (!below(storm, calm))
            disturb(storm);
        if (!below(storm, steady))
            change_members(storm);
        if (!below(storm, idle))
            use(storm);
        paxos_world_run(world, STEP_MS);
    }
}

/* --- afterwards --------------------------------------------------------------------------------------------------- */

static void heal(struct storm *storm)
{
    struct paxos_world *world = &storm->world;
    world->loss_percent = world->late_percent = 0;
    paxos_world_split(world, 0);
    for (struct paxos_machine *machine = world->machines; machine < world->machines + MACHINES; machine++) {
        disk_sim_set_budget(machine->disk, 0);
        if (!disk_sim_is_off(machine->disk))
            disk_sim_restart(machine->disk); /* forgets the failures to come */
        if (!machine->paxos)
            CHECK(paxos_machine_start(machine) == 0);
    }
    paxos_world_run(world, REGISTER_CHANGE_MS);
}

/* NULL: each machine can be made a member, all agree on the list, and each can swap. */
static const char *find_what_fails(struct storm *storm)
{
    struct paxos_world *world = &storm->world;
    const struct registers *first = world->machines[0].registers;
    if (storm->changing)
        return "a change has not ended";
    for (unsigned i = 0; i < 2 * MACHINES; i++) { /* twice, since a removal that had failed may still take effect */
        change(storm, world->machines[i % MACHINES].registers, true, world->machines[i % MACHINES].address);
        while (storm->changing)
            paxos_world_run(world, 100);
        if (storm->change_rc < 0 && i >= MACHINES)
            return "a sentinel cannot be added";
    }
    paxos_world_run(world, 2 * PAXOS_PING_MS);
    for (unsigned i = 0; i < MACHINES; i++) {
        struct registers *registers = world->machines[i].registers;
        if (registers->last_error[0] || registers->id != first->id || registers->sentinels.count != MACHINES)
            return "a sentinel is in trouble";
        for (unsigned place = 0; place < MACHINES; place++)
            if (strcmp(registers->sentinels.addresses[place], first->sentinels.addresses[place]) != 0)
                return "the lists differ";
        call(&storm->clients[0], registers, i % NAMES, true);
        paxos_world_run(world, REGISTER_CALL_MS);
        if (storm->clients[0].rc < 0)
            return "a swap fails";
    }
    return storm->violation;
}

/* What went wrong; NULL: nothing. With a flaw only linearizability is judged. */
static const char *run_storm(uint64_t seed, enum paxos_flaw flaw)
{
    struct storm *storm = calloc(1, sizeof *storm);
    CHECK(storm);
    paxos_flaws_plant(storm->flaw = flaw);
    paxos_world_init(&storm->world, seed, 3 + seed % 3);
    storm->world.on_request = on_request;
    storm->proposed_list = 1;
    for (unsigned i = 0; i < CLIENTS; i++)
        storm->clients[i].storm = storm;
    rage(storm);
    const char *wrong = storm->violation;
    totals.lists += storm->proposed_list - 1;
    if (!wrong && !flaw) {
        heal(storm);
        wrong = find_what_fails(storm);
    }
    paxos_world_close(&storm->world);
    free(storm);
    return wrong;
}

static void every_history_is_linearizable_and_all_works_afterwards(void **state)
{
    (void)state;
    const char *given = getenv("KV_PAXOS_SEEDS");
    uint64_t first = rng_start(__func__).state, count = given ? strtoull(given, NULL, 0) : SEEDS;
    for (uint64_t seed = first; seed < first + count; seed++) {
        const char *wrong = run_storm(seed, FLAW_NONE);
        if (wrong)
            fail_msg("KV_TEST_SEED=%llu: %s", (unsigned long long)seed, wrong);
    }
    print_message("# %llu answers, %llu failed calls, %llu lists, %llu lost disks\n",
                  (unsigned long long)totals.answers, (unsigned long long)totals.failures,
                  (unsigned long long)totals.lists, (unsigned long long)totals.lost_disks);
}

/* `first` is a seed that has found the flaw. After a change to the core or the storm a later one will. */
static void expect_violation(enum paxos_flaw flaw, unsigned first)
{
    for (unsigned seed = first; seed < first + 1000; seed++) {
        const char *wrong = run_storm(seed, flaw);
        if (wrong) {
            print_message("# seed %u: %s\n", seed, wrong);
            return;
        }
    }
    fail_msg("no storm has found the flaw");
}

#define IS_FOUND(test, flaw, first)                                                                                    \
    static void test(void **state) { (void)state, expect_violation(flaw, first); }

IS_FOUND(votes_under_an_older_list_are_found, FLAW_NO_FENCE, 63)
IS_FOUND(a_change_without_rewriting_is_found, FLAW_NO_REWRITE, 2)
IS_FOUND(a_get_that_does_not_write_back_is_found, FLAW_NO_WRITE_BACK, 83)
IS_FOUND(a_broken_promise_is_found, FLAW_BROKEN_PROMISE, 4)
IS_FOUND(an_answer_before_the_sync_is_found, FLAW_NO_SYNC, 3)
IS_FOUND(a_lost_disk_that_stays_a_member_is_found, FLAW_SAME_ID, 6)
IS_FOUND(two_removals_at_once_are_found, FLAW_TWO_AT_ONCE, 13)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_history_is_linearizable_and_all_works_afterwards),
        cmocka_unit_test(votes_under_an_older_list_are_found),
        cmocka_unit_test(a_change_without_rewriting_is_found),
        cmocka_unit_test(a_get_that_does_not_write_back_is_found),
        cmocka_unit_test(a_broken_promise_is_found),
        cmocka_unit_test(an_answer_before_the_sync_is_found),
        cmocka_unit_test(a_lost_disk_that_stays_a_member_is_found),
        cmocka_unit_test(two_removals_at_once_are_found),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
