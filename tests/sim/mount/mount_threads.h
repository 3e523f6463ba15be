/* Runs the threads of a simulated kvfs as fibers, by replacing libuv's threads and thread pool at link time. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_THREADS_H
#define KV_TESTS_SIM_MOUNT_MOUNT_THREADS_H

#include "tests/sim/mount/mount_hosts.h"

/* Returns whether finished work of the pool awaits its completion callback. */
bool threads_have_results(const struct host *host);
void threads_deliver_results(struct host *host);

#endif
