/* Simulated machines that run the core of the built-in registers (sentinel/paxos/paxos.h) under virtual time. They have
 * simulated disks, and a network that loses, delays and duplicates messages. The addresses are "a:1", "b:1", and so on.
 */
#ifndef KV_TESTS_SIM_MODELS_PAXOS_SIM_H
#define KV_TESTS_SIM_MODELS_PAXOS_SIM_H

#include "kvcore/base/errmsg.h"
#include "sentinel/paxos/paxos_internal.h"
#include "tests/support/disk_sim.h"

enum { PAXOS_MACHINES = SENTINELS_MAX + 1 };

struct paxos_machine {
    struct paxos_host host; /* must be first */
    struct paxos_sim *sim;
    unsigned index;
    char address[8];
    struct sentinel_list configured;
    struct disk *disk;
    struct paxos *paxos;         /* NULL while the machine is down */
    struct registers *registers; /* the interface of `paxos` */
    int64_t wake_ms;
    unsigned save_ms;     /* how long a save takes */
    struct errmsg errmsg; /* the error of a failed start */
};

struct paxos_sim {
    struct rng rng;
    int64_t now_ms;
    struct paxos_machine machines[PAXOS_MACHINES];
    bool cut[PAXOS_MACHINES][PAXOS_MACHINES]; /* indexed by sender, then receiver */
    unsigned loss_percent, repeat_percent, late_percent /* delayed by up to 2 s */, delay_ms;
    unsigned distance_ms;                                            /* added to the random delay of every message */
    void (*on_request)(struct paxos_sim *sim, struct bytes request); /* called for each request sent; may be NULL */
    bool has_bug; /* an injected bug must be detected by its effects, so only the cheap invariants are asserted */
    uint64_t ticks, requests;
    TAILQ_HEAD(paxos_packets, paxos_packet) packets; /* sorted by arrival time */
};

/* All machines start down, with empty disks, and configured with the first `initial_count` addresses. */
void paxos_sim_init(struct paxos_sim *sim, uint64_t seed, unsigned initial_count);
void paxos_sim_close(struct paxos_sim *sim);
void paxos_sim_run(struct paxos_sim *sim, int64_t duration_ms);
/* Partitions the machines in `mask` from the others, and heals all other cuts. */
void paxos_sim_split(struct paxos_sim *sim, unsigned mask);

void paxos_machine_configure(struct paxos_machine *machine, unsigned count);
int paxos_machine_start(struct paxos_machine *machine);
/* Kills the process, if it is running. A machine whose disk loses power stops by itself. */
void paxos_machine_stop(struct paxos_machine *machine);
/* Stops the machine, and gives it an empty disk. */
void paxos_machine_wipe(struct paxos_machine *machine);

#endif
