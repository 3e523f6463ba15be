/* The course of a mount simulation: starts the hosts, and lets their programs run in rounds.
 *
 * In a round, each program makes a few calls from a random part of the workload. After some rounds the mounts become
 * idle, and one program on each reads everything. At the end, repeating those reads must send no request to the server.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_PROGRAMS_H
#define KV_TESTS_SIM_MOUNT_MOUNT_PROGRAMS_H

void programs_run(void);

#endif
