/* The append-only file (the log): all records in order, in segments `log-<index>.aof`. Each segment is named by the
 * index of its first record.
 *
 * TWO THREADS. The store's thread appends records to memory (aof_append), and writes all pending records by one
 * write(2) before the answers leave (aof_write). Another thread does what may take long, one call at a time: aof_sync
 * calls fdatasync, and aof_prepare makes and allocates the next segment ahead of time. These calls do not touch the
 * data that the store's thread uses.
 *
 *   appended ──aof_write──> written (survives kill -9) ──aof_sync──> synced (survives power loss)
 *
 * MARKS. After each sync, the next write also puts a mark into the log that says up to which record everything is
 * synced (segment.h). Recovery needs marks to tell a torn tail from damage. aof_write writes the mark even if no record
 * is pending, so call it once after a sync.
 *
 * ROOM FIRST. aof_room reserves room on the disk before a request changes anything. So a request is refused on a full
 * disk (-ENOSPC), instead of losing its record. This costs nothing while there is reserved room.
 *
 * FAILURE. If a write fails for lack of room all the same (-ENOSPC, -EDQUOT), the records stay pending, and the next
 * aof_write tries again. After any other failed write or sync the log is broken: it takes no more records, and every
 * call returns the first error. A failed fsync cannot be repeated, since the kernel may have dropped the pages
 * (fsync(2)). aof_mend ends this state by a new segment behind a snapshot that has everything. That snapshot must be
 * safely on disk before aof_mend, since the records that the broken segment has lost are nowhere else.
 */
#ifndef KV_PERSIST_AOF_AOF_H
#define KV_PERSIST_AOF_AOF_H

#include "kvcore/base/buf.h"
#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/log_end.h"
#include "kvcore/persist/aof/offset_index.h"
#include "kvcore/persist/aof/segment.h"

struct aof;

struct aof_options {
    uint64_t segment_bytes; /* length at which a segment is followed by a new one */
    uint64_t epoch;
};

/* The end of the log as recovery has found it, where new records go. All zeros: an empty directory. */
struct aof_end {
    uint64_t index;                /* index of the last record */
    const char *segment;           /* name of the last segment; NULL: begin a new one */
    uint64_t segment_bytes;        /* offset behind the last good record in that segment */
    struct log_place synced;       /* everything behind this place may not be on disk yet, and is written again */
    const struct log_hints *hints; /* of the records up to `index`; may be NULL */
};

/* -errno, -ENOMEM. */
int aof_open(struct disk *disk, const struct aof_options *options, const struct aof_end *end, struct aof **ret_aof);
/* Begins an epoch in a log that has just been opened: appends its first record, which may have any later index
 * (epoch.h). The record is safely on disk on return, unless the disk is full. -errno, -ENOMEM: the log can only be
 * closed. */
int aof_begin_epoch(struct aof *aof, uint64_t epoch, uint64_t index, struct bytes record);
/* Writes and syncs everything that it still can. 0, or the reason why some appended records are not safe. Accepts NULL.
 * The other thread must not be using the log. */
int aof_close(struct aof *aof);

/* Is there room on the disk for `bytes` more? 0, -ENOSPC, -EDQUOT, or the error of a broken log. */
int aof_room(struct aof *aof, uint64_t bytes);
/* Takes a whole record (record_end), which must have the next index. A long record is written at once, with all pending
 * ones, instead of being copied. Without memory for the record (also if record.data is NULL) the log breaks: -ENOMEM. A
 * broken log returns its error, and only counts the record's index, so that a snapshot which mends the log must contain
 * it. */
int aof_append(struct aof *aof, uint64_t index, struct bytes record);
/* Appends and writes a large record without copying it. `gap` (record.h) may be NULL. After an error nothing was
 * appended. */
struct record_gap;
int aof_append_direct(struct aof *aof, uint64_t index, struct bytes record, const struct record_gap *gap);
/* Writes whole records by one write(2), with those that are pending. They may begin epochs, in any record. `last`: the
 * last of them. After an error none of these records is in the log: -ENOSPC; -ENOMEM; the error of a broken log. */
int aof_take(struct aof *aof, const struct log_end *last, struct bytes records);
/* Writes all pending records; may begin the next segment. */
int aof_write(struct aof *aof);

/* Called by the other thread; a second call waits for the first. Syncs all records that were written before it began;
 * *ret_index is the last of them. */
int aof_sync(struct aof *aof, uint64_t *ret_index);

/* Keeps `bytes` free on the disk: room is reserved ahead only beyond them. What aof_room is asked for is taken all the
 * same. */
void aof_keep_free(struct aof *aof, uint64_t bytes);

/* Gives back the room that was reserved ahead, except `kept_bytes`. */
void aof_give_back(struct aof *aof, uint64_t kept_bytes);

/* Called by the other thread: reserves room on the disk ahead of time, and makes the next segment when the present one
 * nears its end. Does nothing if nothing is due, so call it with every aof_sync. Errors are ignored: they return, and
 * are reported, when the room is needed. */
void aof_prepare(struct aof *aof);

uint64_t aof_appended(const struct aof *aof); /* indexes of the last record that was appended, written and synced */
uint64_t aof_written(const struct aof *aof);
uint64_t aof_synced(const struct aof *aof);
uint64_t aof_bytes(const struct aof *aof);       /* size of all existing segments */
uint64_t aof_taken_bytes(struct aof *aof);       /* the same, with the room that is reserved ahead */
uint64_t aof_ahead_bytes(const struct aof *aof); /* the part of that room that is in the current segment */
int aof_error(const struct aof *aof);            /* the error of a broken log; 0: the log works */

/* Where written records begin. For the store's thread only. */
const struct log_hints *aof_hints(const struct aof *aof);

/* Begins a new segment behind the last appended record, so that a snapshot of this instant makes all older segments
 * unneeded. Does not wait for the disk. A broken log stays broken. */
int aof_rotate(struct aof *aof);
/* Continues a broken log in a new segment. A snapshot with everything that was appended must be safely on disk, since
 * the records that the broken segment has lost are nowhere else. */
int aof_mend(struct aof *aof);

/* Keeps the segments with this record and later ones for replicas (feed.h), and the record before it, by which a
 * replica proves where it goes on; UINT64_MAX, as at first: none. Replicas go without where the disk lacks room:
 * aof_let_go says so, for the next aof_remove_until. Either thread may call all of these. */
void aof_keep_from(struct aof *aof, uint64_t index);
void aof_let_go(struct aof *aof);
/* Removes the segments that have no record after `index`. Their room is free only when aof_sync has closed them, so
 * call that first. */
int aof_remove_until(struct aof *aof, uint64_t index);
/* How many bytes that would free, with what is kept for replicas. */
uint64_t aof_removable_bytes(struct aof *aof, uint64_t index);

#endif
