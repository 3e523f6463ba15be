/* Performs a full sync from one disk to another, as a primary and its replica do
 * (kvcore/persist/recovery/full_sync.h). */
#ifndef KV_TESTS_SIM_NODE_SEND_FULL_SYNC_H
#define KV_TESTS_SIM_NODE_SEND_FULL_SYNC_H

#include "kvcore/os/disk.h"

/* Returns 0 if the transfer is complete and ready for full_sync_install, or an error of the disk `to`. */
int send_full_sync(struct disk *from, struct disk *to, size_t piece_bytes);

#endif
