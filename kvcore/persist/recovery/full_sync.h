/* A whole copy of a store, for a replica whose log cannot go on where it ends (log_reader.h): the file of the newest
 * good snapshot, sent as it is.
 *
 *   copy_source_open, copy_source_read ... ──bytes──> copy_begin, copy_write ..., copy_end ──> copy_install
 *
 * THE OLD STORE STAYS until the new one is complete. The copy is written beside it as `copy-<index>.rdb.tmp`, and
 * checked on the way. copy_end syncs the file, and takes the `.tmp` off its name. From then on the directory belongs to
 * the new store: the next copy_install removes the old one and names the copy `snapshot-<index>.rdb`, and each start
 * calls copy_install before it reads anything. So a kill or a loss of power at any moment leaves the old store or the
 * new one, whole.
 *
 * node.conf keeps the node's id and its promised epoch, and nothing else of the old store.
 */
#ifndef KV_PERSIST_RECOVERY_FULL_SYNC_H
#define KV_PERSIST_RECOVERY_FULL_SYNC_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/corruption.h"
#include "kvcore/persist/aof/log_end.h"

/* --- at the primary ---------------------------------------------------------------------------------------------- */

struct copy_source {
    struct disk_file *file;
    uint64_t bytes;     /* size of the copy */
    struct log_end end; /* the last record in it */
};

/* Opens the newest snapshot that is not damaged; reads all of it to know that. -ENOENT: there is none; -errno, -ENOMEM.
 * The file stays readable when a newer snapshot replaces it. The log behind it has to be kept (aof_retain_from) until
 * the replica has asked for that. A snapshot may be older than what the replica has: then take a new one first. */
int copy_source_open(struct disk *disk, struct copy_source *ret_source);
/* As disk_read. */
int64_t copy_source_read(struct copy_source *source, uint64_t offset, void *into, size_t bytes);
/* Accepts a zeroed source. */
void copy_source_close(struct copy_source *source);

/* --- at the replica ---------------------------------------------------------------------------------------------- */

struct copy_target;

/* Reserves room for a copy with the changes up to `index`. An earlier copy that was not installed is removed, as this
 * one is by a start before copy_end. -ENOSPC; -errno, -ENOMEM. */
int copy_begin(struct disk *disk, uint64_t index, uint64_t bytes, struct copy_target **ret_target);
/* Checks the copy as it comes. -EBADMSG: it is damaged, or longer than announced; KV_VERSION: its format is newer;
 * -errno, -ENOMEM. */
int copy_write(struct copy_target *target, struct bytes bytes);
/* That was all. Frees the target in any case. 0: the copy is safely on disk, and replaces the store. From here on the
 * store that runs must take no change that counts, so install the copy at once. -EBADMSG: it is not complete; -errno:
 * it is removed. */
int copy_end(struct copy_target *target);
/* Gives up a copy that is not complete. Accepts NULL. */
void copy_drop(struct copy_target *target);

/* Replaces the store by the copy, if there is a complete one. Negative with a sentence in `errmsg`: call it again,
 * since the old store may be gone in part. Nobody may be using the directory. */
int copy_install(struct disk *disk, struct errmsg *errmsg);

/* "copy-<20 digits>.rdb"; false: the name is not that of a complete copy. */
void copy_name(uint64_t index, char name[LOG_NAME_BYTES]);
bool copy_index_of(const char *name, uint64_t *ret_index);

#endif
