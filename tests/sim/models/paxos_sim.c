#include "tests/sim/models/paxos_sim.h"

#include "kvcore/base/check.h"

enum { STEPS_AT_ONE_TIME_MAX = 1000000 };

struct paxos_packet {
    TAILQ_ENTRY(paxos_packet) list;
    int64_t arrival_ms;
    unsigned from, to;
    bool is_reply;
    struct paxos_save *save; /* if set, this is the end of a save, and no message */
    size_t len;
    char bytes[];
};

static bool happens(struct paxos_sim *sim, unsigned percent) { return rng_below(&sim->rng, 100) < percent; }

static void enqueue(struct paxos_sim *sim, struct paxos_packet *packet)
{
    struct paxos_packet *before;
    TAILQ_FOREACH(before, &sim->packets, list)
        if (before->arrival_ms > packet->arrival_ms)
            break;
    if (before)
        TAILQ_INSERT_BEFORE(before, packet, list);
    else
        TAILQ_INSERT_TAIL(&sim->packets, packet, list);
}

static void post(struct paxos_sim *sim, unsigned from, unsigned to, bool is_reply, struct bytes bytes)
{
    do {
        if (sim->cut[from][to] || happens(sim, sim->loss_percent))
            continue;
        uint64_t delay_ms = rng_below(&sim->rng, happens(sim, sim->late_percent) ? 2000 : sim->delay_ms);
        struct paxos_packet *packet = malloc(sizeof *packet + bytes.len);
        CHECK(packet);
        *packet = (struct paxos_packet){.arrival_ms = sim->now_ms + 1 + sim->distance_ms + (int64_t)delay_ms,
                                        .from = from,
                                        .to = to,
                                        .is_reply = is_reply,
                                        .len = bytes.len};
        memcpy(packet->bytes, bytes.data, bytes.len);
        enqueue(sim, packet);
    } while (happens(sim, sim->repeat_percent));
}

/* Only the first character of an address matters, so that a machine can have several addresses. A digit stands for an
 * IP address: "1.0.0.1:1" leads to the same machine as "a:1". */
static void host_send(struct paxos_host *host, const char *address, struct bytes request)
{
    struct paxos_machine *machine = (struct paxos_machine *)host;
    struct paxos_sim *sim = machine->sim;
    unsigned to = (unsigned)(address[0] - (address[0] <= '9' ? '1' : 'a'));
    sim->requests++;
    if (sim->on_request)
        sim->on_request(sim, request);
    if (to < PAXOS_MACHINES)
        post(sim, machine->index, to, false, request);
}

static void host_wake(struct paxos_host *host)
{
    struct paxos_machine *machine = (struct paxos_machine *)host;
    machine->wake_ms = machine->sim->now_ms;
}

static void host_save(struct paxos_host *host, struct paxos_save *save)
{
    struct paxos_machine *machine = (struct paxos_machine *)host;
    struct paxos_packet *packet = malloc(sizeof *packet);
    CHECK(packet);
    *packet = (struct paxos_packet){
        .arrival_ms = machine->sim->now_ms + machine->save_ms, .to = machine->index, .save = save};
    enqueue(machine->sim, packet);
}

void paxos_machine_configure(struct paxos_machine *machine, unsigned count)
{
    machine->configured.count = count;
    for (unsigned i = 0; i < count; i++) /* each machine has a different order */
        snprintf(machine->configured.addresses[i], MEMBER_ADDRESS_BYTES, "%c:1", 'a' + (i + machine->index) % count);
}

int paxos_machine_start(struct paxos_machine *machine)
{
    CHECK(!machine->paxos);
    if (disk_sim_is_off(machine->disk))
        disk_sim_power_on(machine->disk);
    int rc = paxos_new(&machine->host, machine->disk, &machine->configured, rng_next(&machine->sim->rng),
                       &machine->paxos, &machine->errmsg);
    machine->registers = rc == 0 ? paxos_registers(machine->paxos) : NULL;
    machine->wake_ms = machine->sim->now_ms;
    return rc;
}

void paxos_machine_stop(struct paxos_machine *machine)
{
    for (struct paxos_packet *packet = TAILQ_FIRST(&machine->sim->packets), *next; packet; packet = next) {
        next = TAILQ_NEXT(packet, list);
        if (!packet->save || packet->to != machine->index)
            continue;
        TAILQ_REMOVE(&machine->sim->packets, packet, list);
        paxos_save_free(packet->save);
        free(packet);
    }
    paxos_free(machine->paxos);
    machine->paxos = NULL;
    machine->registers = NULL;
}

void paxos_machine_wipe(struct paxos_machine *machine)
{
    paxos_machine_stop(machine);
    disk_free(machine->disk);
    machine->disk = disk_sim_new(rng_next(&machine->sim->rng));
}

void paxos_sim_init(struct paxos_sim *sim, uint64_t seed, unsigned initial_count)
{
    *sim = (struct paxos_sim){.rng = {seed * 0x9e3779b97f4a7c15 | 1}, .delay_ms = 1};
    TAILQ_INIT(&sim->packets);
    for (unsigned i = 0; i < PAXOS_MACHINES; i++) {
        struct paxos_machine *machine = &sim->machines[i];
        *machine = (struct paxos_machine){.host = {host_send, host_wake, NULL, host_save},
                                          .sim = sim,
                                          .index = i,
                                          .address = {(char)('a' + i), ':', '1'}};
        paxos_machine_configure(machine, initial_count);
        paxos_machine_wipe(machine);
    }
}

void paxos_sim_close(struct paxos_sim *sim)
{
    for (unsigned i = 0; i < PAXOS_MACHINES; i++) {
        paxos_machine_stop(&sim->machines[i]);
        disk_free(sim->machines[i].disk);
    }
    for (struct paxos_packet *packet; (packet = TAILQ_FIRST(&sim->packets)); free(packet))
        TAILQ_REMOVE(&sim->packets, packet, list);
}

void paxos_sim_split(struct paxos_sim *sim, unsigned mask)
{
    for (unsigned from = 0; from < PAXOS_MACHINES; from++)
        for (unsigned to = 0; to < PAXOS_MACHINES; to++)
            sim->cut[from][to] = (mask >> from & 1) != (mask >> to & 1);
}

static void check_invariants(const struct paxos_machine *machine)
{
    if (machine->paxos)
        paxos_check_invariants(machine->paxos, machine->sim->has_bug ? PAXOS_CHECK_CHEAP : PAXOS_CHECK_ALL);
}

static void deliver(struct paxos_sim *sim, struct paxos_packet *packet)
{
    struct paxos_machine *machine = &sim->machines[packet->to];
    struct bytes bytes = bytes_make(packet->bytes, packet->len);
    struct buf reply = {0};
    TAILQ_REMOVE(&sim->packets, packet, list);
    if (packet->save) {
        paxos_save_run(packet->save);
        paxos_end_save(machine->paxos, packet->save);
    } else if (machine->paxos && packet->is_reply) {
        CHECK(paxos_deliver(machine->paxos, bytes) == 0);
    } else if (machine->paxos) {
        CHECK(machine->registers->ops->serve(machine->registers, bytes, &reply) == 0);
    }
    check_invariants(machine);
    if (disk_sim_is_off(machine->disk))
        paxos_machine_stop(machine);
    else if (reply.len)
        post(sim, packet->to, packet->from, true, buf_bytes(&reply));
    buf_close(&reply);
    free(packet);
}

static void tick(struct paxos_sim *sim, struct paxos_machine *machine)
{
    sim->ticks++;
    machine->wake_ms = paxos_tick(machine->paxos, sim->now_ms);
    CHECK(machine->wake_ms >= sim->now_ms);
    check_invariants(machine);
    if (disk_sim_is_off(machine->disk))
        paxos_machine_stop(machine);
}

void paxos_sim_run(struct paxos_sim *sim, int64_t duration_ms)
{
    int64_t end_ms = sim->now_ms + duration_ms;
    for (unsigned steps = 0;; steps++) {
        struct paxos_packet *packet = TAILQ_FIRST(&sim->packets);
        struct paxos_machine *due = NULL;
        int64_t next_ms = packet ? packet->arrival_ms : INT64_MAX;
        for (struct paxos_machine *machine = sim->machines; machine < sim->machines + PAXOS_MACHINES; machine++) {
            if (machine->paxos && machine->wake_ms < next_ms) {
                due = machine;
                next_ms = machine->wake_ms;
            }
        }
        if (next_ms > end_ms)
            break;
        steps = next_ms > sim->now_ms ? 0 : steps;
        CHECK(steps < STEPS_AT_ONE_TIME_MAX);
        sim->now_ms = next_ms;
        if (due)
            tick(sim, due);
        else
            deliver(sim, packet);
    }
    sim->now_ms = end_ms;
}
