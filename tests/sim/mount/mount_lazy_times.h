/* The workload `lazy-times`: a key client keeps changing a directory through which a mount with lazydirtimes resolves
 * paths. The mtime must show a change at once to a program that has listed the directory, and otherwise after 100 ms.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_LAZY_TIMES_H
#define KV_TESTS_SIM_MOUNT_MOUNT_LAZY_TIMES_H

void lazy_times_run(void);

#endif
