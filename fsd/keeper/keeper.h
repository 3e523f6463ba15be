/* The keeper: a process that holds a mount's device and journal, so that the mount outlives its daemon. It also expires
 * the kernel's caches when the daemon is stopped for longer than its lease.
 *
 * By default the keeper is the process that the user has started. It forwards signals to the daemon, its child, and
 * exits with the daemon's status. `kvfs --keeper` instead waits for daemons that another program starts.
 */
#ifndef KV_FSD_KEEPER_KEEPER_H
#define KV_FSD_KEEPER_KEEPER_H

#include "fsd/host/daemonize.h"
#include "kvcore/base/errmsg.h"

/* Makes this process a keeper, and returns in the first daemon with its socket, or fails with -errno. The keeper closes
 * `passed_fd` unless it is 0, and calls daemonize_ready. Call this before creating a loop or threads, and before
 * changing the working directory. */
int keeper_fork(char **argv, int passed_fd, struct daemonize_state *daemonize);

/* Runs `kvfs --keeper` until the mount ends or a signal arrives. */
int keeper_serve(const char *path, struct errmsg *errmsg);

#endif
