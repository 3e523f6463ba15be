/* Reads the log for a replica, from the segments on disk: there is no buffer that could overflow, and none to keep for
 * a replica that is slow or away.
 *
 *   the replica's end ──feed_open──> GOES_ON: feed_read, feed_read, ...
 *                                    CUTS:    the replica cuts its log (log_truncate.h), and asks again with its new end
 *                                    COPIES:  the replica takes a whole copy (full_sync.h), and asks again behind that
 *
 * WHERE THE LOGS PART. Two logs that have a record of the same epoch and index are equal up to there. So feed_open
 * looks for the last own record that the replica can have as well. If that is not the replica's last one, the replica
 * has records that were never committed, and this log has others in their place. The segments themselves tell all this;
 * no table of epochs is kept.
 *
 * THE STORE GOES ON WRITING. The current segment is read while the store's thread appends to it. Up to the last record
 * that was written everything is whole; what follows may be half there and is not looked at. One feed is used by one
 * thread at a time, but that need not be the store's. Old segments may be removed meanwhile, unless aof_retain_from
 * prevents that: the feed reads on in the one that it has open.
 *
 * DAMAGE. feed_read looks only at the heads of records, so the replica has to check what it gets. feed_open checks the
 * next record. So a replica that was sent a damaged one, and asks again, is told to take a copy.
 */
#ifndef KV_PERSIST_RECOVERY_LOG_READER_H
#define KV_PERSIST_RECOVERY_LOG_READER_H

#include "kvcore/base/buf.h"
#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/log_end.h"
#include "kvcore/persist/aof/offset_index.h"

struct feed;

enum feed_start { FEED_GOES_ON, FEED_CUTS, FEED_COPIES };

/* `theirs`: the end of the replica's log. `ours`: the last record that was written to this one.
 *
 * FEED_GOES_ON: *ret_feed reads what follows `theirs`.
 * FEED_CUTS: the replica has to end its log at *ret_common by log_cut, and to ask again. That may take more than one
 * turn, since the replica may have had records of several epochs that this log does not know.
 * FEED_COPIES: this log does not reach back that far, or cannot tell, or is damaged there. A replica without any record
 * takes a copy too, since a log does not say how the store began (struct origin).
 *
 * -ESTALE: the replica has records behind `ours`, and this log has no later epoch: it must not be cut for that. -errno,
 * -ENOMEM.
 *
 * `hint` is from offset_index_find, or NULL: the search reads on from there (log_seek.h). Without one it may take as
 * long as reading a segment. If the log is cut or replaced after the hint was picked, the result must be dropped. */
int feed_open(struct disk *disk, struct log_end theirs, struct log_end ours, const struct offset_entry *hint,
              struct feed **ret_feed, enum feed_start *ret_start, struct log_end *ret_common);

/* Appends whole records to `out`, byte for byte as they are in the log, without marks: those up to index `until`, which
 * must be written, until about max_bytes are there; at least one record. *ret_index is the last one; 0: there were
 * none.
 *
 * -ENODATA: what follows is not in the log any more, because old segments were removed, or because the log was broken
 * and mended (aof_repair): open a new feed. -errno, -ENOMEM. After an error nothing was read. */
int feed_read(struct feed *feed, uint64_t until, size_t max_bytes, struct buf *out, uint64_t *ret_index);

/* Like feed_read, but stops before a record of more than max_bytes. If that record is the next one, appends up to
 * max_bytes of it instead, and sets *ret_offset to the position of this part in the record. For whole records
 * *ret_offset is FEED_WHOLE. A record counts as read after its last part. Do not mix with feed_read on one feed. */
enum { FEED_WHOLE = -1 };
int feed_read_parts(struct feed *feed, uint64_t until, size_t max_bytes, struct buf *out, int64_t *ret_offset);

/* The last record that was read. */
uint64_t feed_index(const struct feed *feed);

/* Accepts NULL. */
void feed_close(struct feed *feed);

#endif
