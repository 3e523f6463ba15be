/* Runs the system calls of the option notify (fsd/host/event_calls.h) on the kernel model, and records their events.
 *
 * In the workload `notify`, only key clients write. So a write by a mount is a replayed call that has reached the
 * store, and every change of a name or a file must be followed by an event for that name.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_NOTIFY_H
#define KV_TESTS_SIM_MOUNT_MOUNT_NOTIFY_H

#include "tests/sim/mount/mount_hosts.h"

bool notify_is_enabled(void);

/* Pins both directories as inotify watches do. Call this on a mount's host. */
void notify_add_watches(struct host *host);
/* Does nothing without watches. */
void notify_remove_watches(const struct host *host);

/* Waits until the mount has raised its events, and checks them. Call this while no client writes. */
void notify_check_mount(const struct host *host);

enum { NOTIFY_START_US = 10000 }; /* by then the mounts follow the store's changes */

/* Enters the first directory as soon as it exists, which races with its event. */
void notify_enter_new_dir(struct host *host);

#endif
