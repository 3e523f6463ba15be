/* Ends the log of a replica earlier, because the primary has other records from there on (log_reader.h). What is given
 * up was never committed, but somebody may miss it. So it goes to a file first:
 *
 *   records behind the cut ──> cutting-<index>.aof ──> snapshots and log are cut ──> cut-<index>.aof
 *
 * The file is a segment (segment.h) that no store reads. `kv check` tells what its records have changed. Its name has
 * the index of the first one; a second one of the same index is called `cut-<index>-2.aof`. If no record has effects,
 * as when a mount has only read, nothing is given up, and the file is removed at the end.
 *
 * WHAT A CRASH DOES. `cutting-<index>.aof` gets its name when it is complete and synced. Before that the log is whole.
 * From then on it counts as cut, since cut_finish ends what was begun, and each start calls that before it reads
 * anything.
 */
#ifndef KV_PERSIST_RECOVERY_LOG_TRUNCATE_H
#define KV_PERSIST_RECOVERY_LOG_TRUNCATE_H

#include "kvcore/base/errmsg.h"
#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/corruption.h"
#include "kvcore/persist/aof/log_end.h"

/* Ends the log behind its last record that a log which ends at `end` may have (log_end_reaches), and removes the
 * snapshots that hold more. Does nothing if no record lies behind that. Negative with a sentence in `errmsg`; -ENODATA:
 * the rest would not lead up to that record, or not be whole, so that the store needs a whole copy (full_sync.h).
 * Nobody may be using the directory. May take as long as a start. */
int log_cut(struct disk *disk, struct log_end end, struct errmsg *errmsg);

/* Ends a cut that was interrupted. 0; negative with a sentence in `errmsg`: call it again. */
int cut_finish(struct disk *disk, struct errmsg *errmsg);

/* Is this the name of a file with records that were given up, or are being so? Then *ret_index is the first one's. */
bool cut_index_of(const char *name, uint64_t *ret_index);

#endif
