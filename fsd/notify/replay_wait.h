/* Keeps programs out of a new directory until its event has been raised.
 *
 * The event of a directory's new name drops its dentry for a moment (replay_gate.h), and getcwd(3) fails below a
 * dropped dentry. A program can find the name before the event arrives. Its lookup cannot wait, because it holds the
 * lock that the event needs. But the program sends a getattr without a lock before it enters the directory
 * (fuse_permission), and that waits:
 *
 *   first lookup ──> the feed reaches the directory's ctime ──> the steps for its name have run ──> getattr continues
 *
 * A chdir(2) waits for up to NEW_DIRS_WAIT_MS. A call that /proc does not show waits briefly, and others not at all.
 * The limits count from the directory's change, so the waits in a new tree do not add up.
 *
 * Rejected: omitting the event of a directory that is in use. A recursive watcher would never watch that directory.
 */
#ifndef KV_FSD_NOTIFY_REPLAY_WAIT_H
#define KV_FSD_NOTIFY_REPLAY_WAIT_H

#include "fsd/fuse/kernel_conn.h"

enum {
    REPLAY_WAIT_POLL_MS = 10,
    REPLAY_WAIT_UNKNOWN_MS = 1000,
    REPLAY_WAIT_IDLE_MS = 3000, /* the wait also ends if no step finishes for this long */
};

/* Returns true if the request is deferred (deferred_requests.h). */
bool replay_wait_defer(struct kernel_request *req, const struct fuse_in_header *message);

#endif
