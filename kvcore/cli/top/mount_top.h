/* `kv top MOUNTPOINT`: shows the recent calls of a mount from its control files, and never connects to the store. */
#ifndef KV_CLI_TOP_MOUNT_TOP_H
#define KV_CLI_TOP_MOUNT_TOP_H

#include "kvcore/cli/common/cli.h"

/* Shows the mount that contains `path`. A `count` of 0 means no limit on the frames. Returns the exit code. */
int mount_top_run(struct cli *cli, const char *path, uint32_t interval_ms, int64_t count);

#endif
