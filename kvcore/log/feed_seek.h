/* Finds a record near the end of a long segment without reading the whole segment. Writers wait for this after a change
 * of primary, since nothing is committed before the replicas follow.
 *
 *   | header | records ... | mark | records ... the wanted record ... | mark | records ... |
 *                             ^───────────────── 1. back to a mark ────────────────────────┘
 *                             └── 2. from head to head ──^
 *
 * A segment cannot be read backwards, and a value may look like a record. A mark can be recognized anywhere, since its
 * checksum covers its offset (segment.h). There is one behind each sync. Without a mark step 2 begins at the header.
 */
#ifndef KV_LOG_FEED_SEEK_H
#define KV_LOG_FEED_SEEK_H

#include "kvcore/base/disk.h"
#include "kvcore/log/log_end.h"

/* *ret_offset is the start of the segment's last record that a log which ends at `end` may have, or of an earlier frame
 * where the segment is damaged or has no such record. The checksums of records are left to the caller. `size`: of the
 * file. -errno, -ENOMEM. */
int feed_seek(struct disk_file *segment, uint64_t size, struct log_end end, uint64_t *ret_offset);

#endif
