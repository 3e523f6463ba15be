/* Machines that run the core of the built-in registers (sentinel/paxos/paxos.h), with simulated disks, on a network
 * that loses, delays and repeats messages, under virtual time. The addresses are "a:1", "b:1", and so on. */
#ifndef KV_TESTS_SIM_MODELS_PAXOS_SIM_H
#define KV_TESTS_SIM_MODELS_PAXOS_SIM_H

#include "kvcore/base/errmsg.h"
#include "sentinel/paxos/paxos_internal.h"
#include "tests/support/disk_sim.h"

enum { PAXOS_MACHINES = SENTINELS_MAX + 1 };

struct paxos_machine {
    struct paxos_host host; /* first */
    struct paxos_world *world;
    unsigned index;
    char address[8];
    struct sentinel_list configured;
    struct disk *disk;
    struct paxos *paxos;         /* NULL: it is down */
    struct registers *registers; /* of `paxos` */
    int64_t wake_ms;
    struct errmsg errmsg; /* of a start that has failed */
};

struct paxos_world {
    struct rng chance;
    int64_t now_ms;
    struct paxos_machine machines[PAXOS_MACHINES];
    bool cut[PAXOS_MACHINES][PAXOS_MACHINES]; /* from, to */
    unsigned loss_percent, repeat_percent, late_percent /* by up to 2 s */, delay_ms;
    void (*on_request)(struct paxos_world *world, struct bytes request); /* as it is sent; may be NULL */
    uint64_t ticks, requests;
    TAILQ_HEAD(paxos_letters, paxos_letter) letters; /* by their time of arrival */
};

/* All machines are down, have empty disks, and are configured with the first `founders` addresses. */
void paxos_world_init(struct paxos_world *world, uint64_t seed, unsigned founders);
void paxos_world_close(struct paxos_world *world);
void paxos_world_run(struct paxos_world *world, int64_t duration_ms);
/* Cuts the machines in the mask off from the others, and heals all other cuts. */
void paxos_world_split(struct paxos_world *world, unsigned mask);

void paxos_machine_configure(struct paxos_machine *machine, unsigned count);
int paxos_machine_start(struct paxos_machine *machine);
/* Kills the process, if there is one. A machine whose disk loses its power stops by itself. */
void paxos_machine_stop(struct paxos_machine *machine);
/* Stops it, and gives it an empty disk. */
void paxos_machine_wipe(struct paxos_machine *machine);

#endif
