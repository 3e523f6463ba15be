/* Checks that restarts leave nothing behind. Each function first waits for the messages in flight. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_LEAKS_H
#define KV_TESTS_SIM_MOUNT_MOUNT_LEAKS_H

#include "tests/sim/mount/mount_hosts.h"

/* Checks that the host's store has no lock and no unlinked inode. */
void leaks_check_store(const struct host *host);
/* Checks the mount's store likewise, and that the daemon has the kernel's lookup counts, no handle and no request. */
void leaks_check_mount(const struct host *host);
/* Checks only the lookup counts, so files may be open. */
void leaks_check_counts(const struct host *host);

#endif
