/* The one list of a mount's counters, from which .kvfs/stats and the mount's /metrics are built. */
#ifndef KV_FSD_CONTROL_MOUNT_STATS_H
#define KV_FSD_CONTROL_MOUNT_STATS_H

#include "kvcore/rpc/fields.h"

struct fs;

void mount_stats_add(struct fs *fs, struct kv_fields *fields);

/* Appends the same fields as "name: value" lines. Returns 0 or -ENOMEM. */
int mount_stats_print(struct fs *fs, struct buf *out);

#endif
