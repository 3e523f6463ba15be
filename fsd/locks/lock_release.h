/* Releases a file lock in the store when its owner closes the file.
 *
 *   POSIX locks            belong to a process, and end at any FLUSH that names it as the lock owner
 *   flock(2), OFD locks    belong to an open file description, and end at the RELEASE of its handle
 *
 * A request does not show whether it is for a POSIX or an OFD lock, and no message about a close names an OFD owner. So
 * each grant is recorded with its handle (open_files.h), and RELEASE ends the locks that no FLUSH has ended.
 *
 * The exclusive locks on SQLite's shared index and its database are an exception (wal_files_keeps_locks).
 *
 * close(2) does not wait for RELEASE, which the kernel delays while the description has readahead in flight. A later
 * lock request on this host can therefore overtake it, and is then retried.
 */
#ifndef KV_FSD_LOCKS_LOCK_RELEASE_H
#define KV_FSD_LOCKS_LOCK_RELEASE_H

#include "fsd/fuse/kernel_reply.h"
#include "fsd/locks/held_locks.h"
#include "fsd/locks/lock_calls.h"
#include "fsd/locks/lock_check.h"

/* The retries of a request that may have overtaken a RELEASE: in total, and for a FUSE queue that never empties. */
enum { LOCK_RELEASE_RETRIES_MAX = 10000, LOCK_RELEASE_QUEUE_RETRIES_MAX = 16 };

struct lock_release {
    struct lock_mount mount;
    struct held_locks held;
    struct lock_calls lock_calls;
    struct lock_check check;
    struct lock_turns turns;
    struct buf deferred;           /* unlocks that wait for the notifier, as an array of struct kv_request */
    struct buf delayed;            /* likewise, those that lock_mount.delay_unlock has accepted */
    LIST_HEAD(, sent_unlock) sent; /* unlocks in flight that have no caller */
    struct buf inherited;          /* those of an earlier daemon, as an array of struct unlock_target */
    bool closing;
};

void lock_release_init(struct lock_release *release, uv_loop_t *loop, const struct lock_mount *mount);
/* Call this after the FUSE device has been closed. */
void lock_release_close(struct lock_release *release);

/* Records that `lock` was granted through the handle. Returns -ENOLCK on failure. */
int lock_release_add_owner(struct lock_release *release, uint64_t fh, const struct kv_request *lock);
/* Handles a FLUSH. Returns true if the closing process has POSIX locks, which the caller must end with *ret_unlock. */
bool lock_release_on_flush(struct lock_release *release, uint64_t id, const struct kernel_file *file,
                           struct kv_request *ret_unlock);
/* Handles a RELEASE. Ends the locks that were taken through the handle. */
void lock_release_on_release(struct lock_release *release, const struct open_file *file);

/* Initializes the state of a lock request or query for the file, before it is first sent. */
void lock_release_begin_call(const struct lock_release *release, uint64_t id, struct lock_call *call);
/* Call this when the store reports a conflict. Returns whether to send the request again, because the conflicting lock
 * may belong to a description that was closed before the request began. */
bool lock_release_should_retry(struct lock_release *release, const struct kernel_request *req,
                               const struct kv_request *lock, struct lock_call *call);

/* Returns the unlock request that undoes `lock`. */
struct kv_request lock_release_make_unlock(const struct kv_request *lock);
/* Records an unlock that the caller is about to send. */
void lock_release_record_unlock(struct lock_release *release, const struct kv_request *unlock);
/* Sends an unlock request and ignores the reply. The mount may delay it (lock_mount.delay_unlock). */
void lock_release_unlock(struct lock_release *release, const struct kv_request *unlock);
/* Calls lock_release_unlock for each part of the range of `lock` that its owner is not known to hold. */
void lock_release_unlock_gaps(struct lock_release *release, const struct kv_request *lock);
/* Like lock_release_unlock, but also removes the lock from `held` when the request is sent. Mappings are
 * written back first (lock_mount.write_back_mappings). */
void lock_release_end_lock(struct lock_release *release, const struct kv_request *unlock);
/* Records and sends an unlock that the mount has delayed. */
void lock_release_resume_unlock(struct lock_release *release, const struct kv_request *unlock);

/* Queues an unlock for which no caller waits, until mappings are written back and the notifier has drained. */
void lock_release_defer(struct lock_release *release, const struct kv_request *unlock);
/* Returns whether the file has such an unlock. A new request must wait for it, or the unlock could end the new lock. */
bool lock_release_has_deferred(const struct lock_release *release, uint64_t id);
/* Sends the deferred unlocks. Call this when the notifier has drained, before other requests resume. */
void lock_release_on_notified(struct lock_release *release);
/* Sends only the first `bytes` of `deferred`. */
void lock_release_send_deferred(struct lock_release *release, size_t bytes);

/* Appends the locks and the unfinished unlocks to the journal. */
void lock_release_save(struct lock_release *release);
int lock_release_restore(struct lock_release *release, const struct journal_record *record);
/* After a takeover, repeats the unlocks that had no reply, and ends the locks of closed files. */
void lock_release_resume(struct lock_release *release);
/* Makes lock_release_resume unlock the ranges that the owner is not known to hold. */
void lock_release_inherit_owner(struct lock_release *release, uint64_t id, uint64_t owner, bool is_record);
/* Returns the unlock of all POSIX locks that the owner has on the file. */
struct kv_request lock_release_make_posix_unlock(uint64_t id, uint64_t owner);

#endif
