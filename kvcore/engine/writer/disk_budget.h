/* Divides the disk space of a data directory between the log and the snapshots. This module only computes, and does no
 * I/O.
 *
 *    | older snapshots | log after them | newest snapshot | log after it |                 free                   |
 *      fallback if the newest is corrupt                    new_log        for the log | for the next snapshot
 *
 * Invariant: there is always space for the next snapshot at its largest possible size (snapshot_bytes_max). That is,
 * free space plus reclaimable space is at least `reserved`. A log that has filled the disk can therefore always be
 * replaced by a snapshot. The invariant can be violated if other programs use the space, or if the disk was already
 * full when the store started. Writes that need space are then rejected with a message that explains why. Deletes may
 * use the reserved space, because each one shrinks the next snapshot by more than the size of its record.
 *
 * A snapshot is due as soon as the log after the last one has used half of the log's space. The other half holds the
 * records written until the snapshot is complete and the obsolete files are removed. Older snapshots and the log after
 * them are kept as long as they leave the log enough space.
 *
 * The data fits on the disk if two snapshots do, the newest and the next, plus an eighth of one for the log. With less
 * space, the store would take snapshots continuously, each for only a few writes.
 */
#ifndef KV_ENGINE_WRITER_DISK_BUDGET_H
#define KV_ENGINE_WRITER_DISK_BUDGET_H

#include <stdint.h>

enum { DISK_BUDGET_LOG_BYTES_MIN = 2 << 20 };

/* All values are in bytes. */
struct disk_budget {
    uint64_t free;         /* free space on the file system; UINT64_MAX if unknown, which means no limit */
    uint64_t log;          /* used by the log, including preallocated space */
    uint64_t preallocated; /* the part of `log` that is allocated but not yet written */
    uint64_t new_log;      /* size of the records after the newest snapshot */
    /* used by files that the newest snapshot makes obsolete, which can be removed at any time */
    uint64_t reclaimable;
    uint64_t snapshots; /* used by all snapshots, including one in progress */
    uint64_t data;      /* upper bound on the size of a snapshot of the current state */
    uint64_t reserved;  /* must stay free: `data`, or the planned size of a running snapshot minus its file */
};

/* Returns whether there is space for a write whose record takes record_bytes and which adds data_bytes to the next
 * snapshot, while reserve_bytes stay free for deletes. */
bool disk_budget_admits(const struct disk_budget *budget, uint64_t record_bytes, uint64_t data_bytes,
                        uint64_t reserve_bytes);
/* Returns whether the data still fits on the disk if it grows by `more` bytes. */
bool disk_budget_fits(const struct disk_budget *budget, uint64_t more);
/* Returns the free and reclaimable space that is not reserved for the next snapshot. */
uint64_t disk_budget_spare(const struct disk_budget *budget);
/* Returns the space for new records: the spare space plus the log's preallocated space. */
uint64_t disk_budget_for_log(const struct disk_budget *budget);
/* Returns whether disk space is short enough that a snapshot is due. There is then still space for the snapshot, and
 * for the records written while it runs. */
bool disk_budget_is_short(const struct disk_budget *budget);
/* Returns whether obsolete files occupy space that the log needs. */
bool disk_budget_should_reclaim(const struct disk_budget *budget);
/* Returns whether the log's preallocated space is needed for the next snapshot, and is enough for it. */
bool disk_budget_should_release(const struct disk_budget *budget);
/* Returns by how many bytes the data may still grow. */
uint64_t disk_budget_for_data(const struct disk_budget *budget);

#endif
