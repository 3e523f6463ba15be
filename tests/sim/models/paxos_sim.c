#include "tests/sim/models/paxos_sim.h"

#include "kvcore/base/check.h"

enum { STEPS_AT_ONE_TIME_MAX = 1000000 };

struct paxos_letter {
    TAILQ_ENTRY(paxos_letter) list;
    int64_t arrival_ms;
    unsigned from, to;
    bool is_answer;
    size_t len;
    char bytes[];
};

static bool happens(struct paxos_world *world, unsigned percent) { return rng_below(&world->chance, 100) < percent; }

static void post(struct paxos_world *world, unsigned from, unsigned to, bool is_answer, struct bytes bytes)
{
    do {
        if (world->cut[from][to] || happens(world, world->loss_percent))
            continue;
        uint64_t delay_ms = rng_below(&world->chance, happens(world, world->late_percent) ? 2000 : world->delay_ms);
        struct paxos_letter *letter = malloc(sizeof *letter + bytes.len), *before;
        CHECK(letter);
        *letter = (struct paxos_letter){.arrival_ms = world->now_ms + 1 + (int64_t)delay_ms,
                                        .from = from,
                                        .to = to,
                                        .is_answer = is_answer,
                                        .len = bytes.len};
        memcpy(letter->bytes, bytes.data, bytes.len);
        TAILQ_FOREACH(before, &world->letters, list)
            if (before->arrival_ms > letter->arrival_ms)
                break;
        if (before)
            TAILQ_INSERT_BEFORE(before, letter, list);
        else
            TAILQ_INSERT_TAIL(&world->letters, letter, list);
    } while (happens(world, world->repeat_percent));
}

/* Only the first letter of an address counts, so that a machine can have several. */
static void host_send(struct paxos_host *host, const char *address, struct bytes request)
{
    struct paxos_machine *machine = (struct paxos_machine *)host;
    struct paxos_world *world = machine->world;
    unsigned to = (unsigned)(address[0] - 'a');
    world->requests++;
    if (world->on_request)
        world->on_request(world, request);
    if (to < PAXOS_MACHINES)
        post(world, machine->index, to, false, request);
}

static void host_wake(struct paxos_host *host)
{
    struct paxos_machine *machine = (struct paxos_machine *)host;
    machine->wake_ms = machine->world->now_ms;
}

void paxos_machine_configure(struct paxos_machine *machine, unsigned count)
{
    machine->configured.count = count;
    for (unsigned i = 0; i < count; i++) /* each in an order of its own */
        snprintf(machine->configured.addresses[i], MEMBER_ADDRESS_BYTES, "%c:1", 'a' + (i + machine->index) % count);
}

int paxos_machine_start(struct paxos_machine *machine)
{
    CHECK(!machine->paxos);
    if (disk_sim_is_off(machine->disk))
        disk_sim_power_on(machine->disk);
    int rc = paxos_new(&machine->host, machine->disk, &machine->configured, rng_next(&machine->world->chance),
                       &machine->paxos, &machine->errmsg);
    machine->registers = rc == 0 ? paxos_registers(machine->paxos) : NULL;
    machine->wake_ms = machine->world->now_ms;
    return rc;
}

void paxos_machine_stop(struct paxos_machine *machine)
{
    paxos_free(machine->paxos);
    machine->paxos = NULL;
    machine->registers = NULL;
}

void paxos_machine_wipe(struct paxos_machine *machine)
{
    paxos_machine_stop(machine);
    disk_free(machine->disk);
    machine->disk = disk_sim_new(rng_next(&machine->world->chance));
}

void paxos_world_init(struct paxos_world *world, uint64_t seed, unsigned founders)
{
    *world = (struct paxos_world){.chance = {seed * 0x9e3779b97f4a7c15 | 1}, .delay_ms = 1};
    TAILQ_INIT(&world->letters);
    for (unsigned i = 0; i < PAXOS_MACHINES; i++) {
        struct paxos_machine *machine = &world->machines[i];
        *machine = (struct paxos_machine){
            .host = {host_send, host_wake, NULL}, .world = world, .index = i, .address = {(char)('a' + i), ':', '1'}};
        paxos_machine_configure(machine, founders);
        paxos_machine_wipe(machine);
    }
}

void paxos_world_close(struct paxos_world *world)
{
    for (unsigned i = 0; i < PAXOS_MACHINES; i++) {
        paxos_machine_stop(&world->machines[i]);
        disk_free(world->machines[i].disk);
    }
    for (struct paxos_letter *letter; (letter = TAILQ_FIRST(&world->letters)); free(letter))
        TAILQ_REMOVE(&world->letters, letter, list);
}

void paxos_world_split(struct paxos_world *world, unsigned mask)
{
    for (unsigned from = 0; from < PAXOS_MACHINES; from++)
        for (unsigned to = 0; to < PAXOS_MACHINES; to++)
            world->cut[from][to] = (mask >> from & 1) != (mask >> to & 1);
}

static void deliver(struct paxos_world *world, struct paxos_letter *letter)
{
    struct paxos_machine *machine = &world->machines[letter->to];
    struct bytes bytes = bytes_make(letter->bytes, letter->len);
    struct buf answer = {0};
    TAILQ_REMOVE(&world->letters, letter, list);
    if (machine->paxos && letter->is_answer)
        CHECK(paxos_deliver(machine->paxos, bytes) == 0);
    else if (machine->paxos)
        CHECK(machine->registers->ops->serve(machine->registers, bytes, &answer) == 0);
    if (disk_sim_is_off(machine->disk))
        paxos_machine_stop(machine);
    else if (answer.len)
        post(world, letter->to, letter->from, true, buf_bytes(&answer));
    buf_close(&answer);
    free(letter);
}

static void tick(struct paxos_world *world, struct paxos_machine *machine)
{
    world->ticks++;
    machine->wake_ms = paxos_tick(machine->paxos, world->now_ms);
    CHECK(machine->wake_ms >= world->now_ms);
    if (disk_sim_is_off(machine->disk))
        paxos_machine_stop(machine);
}

void paxos_world_run(struct paxos_world *world, int64_t duration_ms)
{
    int64_t end_ms = world->now_ms + duration_ms;
    for (unsigned steps = 0;; steps++) {
        struct paxos_letter *letter = TAILQ_FIRST(&world->letters);
        struct paxos_machine *due = NULL;
        int64_t next_ms = letter ? letter->arrival_ms : INT64_MAX;
        for (struct paxos_machine *machine = world->machines; machine < world->machines + PAXOS_MACHINES; machine++) {
            if (machine->paxos && machine->wake_ms < next_ms) {
                due = machine;
                next_ms = machine->wake_ms;
            }
        }
        if (next_ms > end_ms)
            break;
        steps = next_ms > world->now_ms ? 0 : steps;
        CHECK(steps < STEPS_AT_ONE_TIME_MAX);
        world->now_ms = next_ms;
        if (due)
            tick(world, due);
        else
            deliver(world, letter);
    }
    world->now_ms = end_ms;
}
