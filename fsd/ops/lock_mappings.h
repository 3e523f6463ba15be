/* Lets a lock protect the mappings of other files, as a separate lock file does on a local disk.
 *
 * Before an exclusive lock ends, the mount writes back every file that may have a writable mapping. The kernel reports
 * neither mmap(2) nor a modified page, so that is each file with pages that has been opened with O_RDWR. One round
 * serves all unlocks that were waiting at its start:
 *
 *   idle ──> a worker writes back one file after another ──> the notifier drains ──> the unlocks continue
 *
 * A worker keeps the pages (attr_barrier.h). If it fails, the notifier drops them, which writes them back too.
 *
 * Before a lock is granted, the mount drops the pages of open files that may be stale. A recall does not guarantee
 * that, because the mount acknowledges it early if the notifier is slow (recalls.h).
 *
 * SQLite keeps its files coherent by its own locks (wal_files.h). Neither those locks nor those files take part.
 *
 * Rejected: writing back only the files that the unlocking process has opened. It may hold the lock for a worker
 * process, or have inherited the mapping.
 */
#ifndef KV_FSD_OPS_LOCK_MAPPINGS_H
#define KV_FSD_OPS_LOCK_MAPPINGS_H

#include "fsd/coherence/attr_barrier.h"
#include "fsd/state/fs.h"

enum lock_mappings_state { LOCK_MAPPINGS_IDLE, LOCK_MAPPINGS_WRITING, LOCK_MAPPINGS_DRAINING };

/* A zeroed struct is idle. */
struct lock_mappings {
    struct fs *fs;
    enum lock_mappings_state state;
    uint64_t ended_round, wanted_round; /* rounds are numbered from 1 */
    struct buf ids;                     /* the files that are left in this round */
    bool drops_small_files;             /* the round is long, so idle files must not be part of the next one */
    size_t deferred_bytes;              /* the part of lock_release.deferred that precedes this round */
    struct attr_wait wait;
};

/* Returns whether a request ends or downgrades an exclusive lock, and other files may have modified pages. */
bool lock_mappings_needs_write_back(struct fs *fs, const struct kv_request *request);
/* Returns true if call->saved_request is such a request, and the write-back is not complete. call->finish then runs
 * again, with an error if the call is aborted, and must otherwise call this function again. */
bool lock_mappings_await_write_back(struct fs_call *call);
/* The callback for lock_mount.write_back_mappings. `user` is the struct fs. */
bool lock_mappings_write_back(void *user, const struct kv_request *unlock);
/* Call this when the notifier has drained, before other requests resume. Sends the deferred unlocks that are due. */
void lock_mappings_on_notified(struct fs *fs);

/* Call this when the store has granted `lock`. Returns whether other files may have stale pages. */
bool lock_mappings_on_grant(struct fs *fs, const struct kv_request *lock);
/* Has the notifier drop those pages. Returns false if nothing was queued. */
bool lock_mappings_drop_stale(struct fs *fs, uint64_t locked_id);

#endif
