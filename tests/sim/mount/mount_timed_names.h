/* The workload timed-names: one scripted race for each rule of fsd/coherence/timed_names.h.
 * Random calls rarely find them, because a name is valid only for 100 ms. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_TIMED_NAMES_H
#define KV_TESTS_SIM_MOUNT_MOUNT_TIMED_NAMES_H

#include "kvcore/rpc/notifications.h"

void timed_names_run(void);
/* Returns the recall that the mount gets. A script may replace its names as a server with a full lease table does. */
struct kv_recall timed_names_widen_recall(const struct kv_recall *recall);

#endif
