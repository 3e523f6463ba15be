/* Walks cold trees on two mounts, while key clients and both mounts change them. Each round has a new tree. The first
 * round has no writer, and checks that the mount fetches the rest of a tree after a few uses.
 *
 * Some files have ACLs, which change too. Some rounds start when a mount returns its unused leases. Each round ends
 * with the expiry of its tree, while programs look names up in directories that they have open.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_TREES_H
#define KV_TESTS_SIM_MOUNT_MOUNT_TREES_H

void trees_run(void);

#endif
