/* Checks that the mount serves what it has fetched in advance, but never after a change. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_PREFETCH_H
#define KV_TESTS_SIM_MOUNT_MOUNT_PREFETCH_H

void prefetch_run(void);

#endif
