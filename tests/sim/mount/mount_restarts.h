/* Kills and upgrades the daemons of simulated mounts.
 *
 * A fiber replaces the keeper's process and socket. It runs the real keeper's policy and steps on the real journal, and
 * each successor starts from main(). It enforces no lease, as if the keeper were always paused with its daemon.
 *
 * A step is a call of journal.on_step: there is one at each append, each change of a slot and each reply.
 *
 * A daemon may also be killed during a takeover. A crash may fail a write with EIO, but no write may be lost or made
 * twice. No lock, unlinked inode, handle or lookup count may leak. mount_takeover.h kills a daemon at every step.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_RESTARTS_H
#define KV_TESTS_SIM_MOUNT_MOUNT_RESTARTS_H

#include "tests/sim/mount/mount_history.h"

bool restarts_are_enabled(void);

/* Ends the host's daemon after this many steps, or never with 0. Replaces an earlier schedule. */
void restarts_schedule(struct host *host, unsigned steps, bool is_upgrade);
/* Calls restarts_finish, and then kills the daemon. */
void restarts_kill(struct host *host);
/* Cancels the schedules, and waits until each mount is connected. Returns whether the run has had a restart. */
bool restarts_finish(void);

/* Returns whether a crash permits the call to fail with this error. An upgrade permits no error. */
bool restarts_explain_error(const struct observer *call, int rc, bool is_change);
/* Returns whether a restart may have delayed calls since this time. */
bool restarts_explain_stall(uint64_t since_us);

#endif
