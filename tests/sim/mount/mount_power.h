/* The workload `power`: programs write files from start to end, while the server loses power or is killed.
 *
 * No file may get a hole, even if its writer ignores errors. A file is complete if its fsync or rename succeeds without
 * an earlier error, and likewise a key after `sync`. A call may fail only after a power failure.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_POWER_H
#define KV_TESTS_SIM_MOUNT_MOUNT_POWER_H

void power_run(void);

#endif
