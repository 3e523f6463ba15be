/* Pauses, partitions and slows down the host of a mount, and gives the server a clock of another rate. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_FAULTS_H
#define KV_TESTS_SIM_MOUNT_MOUNT_FAULTS_H

#include "tests/sim/mount/mount_hosts.h"

/* Returns whether the workload has these faults. Some of its servers and mounts then lack the cache lease. */
bool faults_are_enabled(void);
/* Returns a clock that is up to 8 % faster or slower than those of the mounts. */
struct clock *faults_skewed_clock(void);
/* Starts a random fault of 0.5 to 12 s on a mount whose programs are idle. Returns when the fault will end. */
uint64_t faults_inject(struct host *host);

#endif
