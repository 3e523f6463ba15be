/* Finds a record in a long segment by going from head to head. Writers wait for this after a change of primary, since
 * nothing is committed before the replicas follow.
 *
 *   | header | records ... | the hint's record | records ... | the wanted record | records ... |
 *                          └──────── from head to head ──────^
 *
 * A value may look like records and marks, checksums included. So the walk begins only where a frame is known to begin:
 * at a hint (offset_index.h), or else behind the header.
 */
#ifndef KV_PERSIST_RECOVERY_LOG_SEEK_H
#define KV_PERSIST_RECOVERY_LOG_SEEK_H

#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/offset_index.h"

/* *ret_offset is the start of the segment's last record that a log which ends at `end` may have, or of an earlier frame
 * where the segment is damaged or has no such record. The checksums of records are left to the caller. `size`: of the
 * file. `hint`: one in this segment, or NULL. -errno, -ENOMEM. */
int feed_seek(struct disk_file *segment, uint64_t size, const struct offset_entry *hint, struct log_end end,
              uint64_t *ret_offset);

#endif
