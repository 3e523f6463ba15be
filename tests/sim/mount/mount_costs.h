/* Checks the exact number of requests that common calls send. On a real mount, a stall can end a lease and add some. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_COSTS_H
#define KV_TESTS_SIM_MOUNT_MOUNT_COSTS_H

void costs_run(void);

#endif
