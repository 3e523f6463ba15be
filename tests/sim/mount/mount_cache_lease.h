/* The workload `cache-lease`: a mount caches one thing of each kind, including names and the listing of its root, and
 * then has a fault (mount_faults.h). A key client changes everything, after which no call may see the old state. If
 * both sides have the cache lease, no write may wait much longer than that.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_CACHE_LEASE_H
#define KV_TESTS_SIM_MOUNT_MOUNT_CACHE_LEASE_H

void cache_lease_run(void);

#endif
