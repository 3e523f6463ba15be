/* The workload `scripted`: races with a fixed order of steps. It runs on Linux 6.1, where the recall of a name does not
 * lock its directory. With `--kernel 7.3`, it runs the races of that kernel instead. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_SCRIPTED_H
#define KV_TESTS_SIM_MOUNT_MOUNT_SCRIPTED_H

void scripted_run(void);

#endif
