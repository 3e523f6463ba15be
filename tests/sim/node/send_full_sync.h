/* Sends a whole copy of a store from one disk to another, as a primary and its replica do
 * (kvcore/persist/recovery/full_sync.h). */
#ifndef KV_TESTS_SIM_NODE_SEND_FULL_SYNC_H
#define KV_TESTS_SIM_NODE_SEND_FULL_SYNC_H

#include "kvcore/os/disk.h"

/* 0: the copy is complete, and full_sync_install puts it in place; an error of `to`. */
int send_copy(struct disk *from, struct disk *to, size_t piece_bytes);

#endif
