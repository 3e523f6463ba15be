/* Runs the mount of an existing Redis or Valkey (docs/dev/redis-mount.md). */
#ifndef KV_FSD_REDIS_MOUNT_H
#define KV_FSD_REDIS_MOUNT_H

#include "fsd/host/daemonize.h"
#include "fsd/options.h"

#include <uv.h>

/* Connects, mounts, and serves until the file system is unmounted. Prints any error, and returns the exit status. */
int redis_mount_run(uv_loop_t *loop, const struct options *options, struct daemonize_state *daemonize);

#endif
