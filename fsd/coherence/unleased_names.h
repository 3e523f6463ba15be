/* Expires the dentries whose leases are lost, without a FUSE epoch, which would unmount nested mounts.
 *
 * The kernel may not cache the attributes of a directory with such names. Its next path walk there therefore sends a
 * getattr, which waits until the notifier has expired them (lease_wait.h):
 *
 *   leased ── the leases end ──> unleased ── a getattr ──> expiring ── the notifications are sent ──> leased
 *
 * The names in a top directory, that is, the root or a spread directory, also time out by themselves (cache_lease.h).
 * Names that were cached before the directory was spread do not, so it becomes unleased at that point.
 *
 * Expiry is not sufficient for a dentry that a thread is still revalidating (revalidations.h).
 *
 * If the notifier cannot get the directory's lock, the server may confirm the names instead (name_checks.h). An epoch
 * ends any other wait that makes no progress, so that the root stays usable in an outage. A lost mount does not come
 * back, so that epoch is postponed for UNLEASED_NAMES_NESTED_WAIT_MS while the mount is ending its epochs
 * (stacked_mounts.h).
 *
 * A getattr may hold the lock that the expiry needs, so a small cache is expired right after the reconnect. Rejected:
 * always doing so. Each call would wait for all names, and for any directory that a slow request has locked.
 */
#ifndef KV_FSD_COHERENCE_UNLEASED_NAMES_H
#define KV_FSD_COHERENCE_UNLEASED_NAMES_H

#include "fsd/coherence/late_timeouts.h"
#include "fsd/coherence/name_checks.h"
#include "fsd/coherence/revalidations.h"

enum {
    UNLEASED_NAMES_EAGER_MAX = 1 << 14,
    UNLEASED_NAMES_NESTED_WAIT_MS = 60000, /* longer than a failover or a restart of the server */
};

struct fs;
struct fs_dentry;

/* All fields are private. */
struct unleased_names {
    struct buf expiring;                  /* an array of struct expiring_dir */
    int64_t top_end_ms, negatives_end_ms; /* when those kinds of unleased names have timed out, on clock_now_ms */
    uint64_t moved_seq;                   /* notifier.queued_entries after the last rename into a top directory */
    struct revalidations revalidations;
    struct late_timeouts late_timeouts;
    struct name_checks checks;
    bool has_new_marks; /* since the last eager expiry */
};

void unleased_names_close(struct fs *fs);

bool unleased_names_is_top_dir(const struct fs *fs, uint64_t id);

/* Marks all directories as unleased. The caller must then invalidate their attributes. */
void unleased_names_mark_all(struct fs *fs);
/* Marks one directory as unleased, and invalidates its attributes. */
void unleased_names_mark(struct fs *fs, uint64_t id);
/* Likewise, for only the dentry that the kernel is about to move there from an unleased directory. */
void unleased_names_mark_moved(struct fs *fs, const struct fs_dentry *to);
/* Call this when the slot map has changed. */
void unleased_names_on_map(struct fs *fs);
/* Call this at each renewal of the cache lease. */
void unleased_names_on_renewal(struct fs *fs);
/* Call this before the kernel moves a dentry, which keeps its timeout. */
void unleased_names_on_rename(struct fs *fs, uint64_t from_dir, const struct fs_dentry *to);
/* Call this when a stalled thread has made an unleased name in a top directory valid until `end_ms`. */
void unleased_names_on_late_timeout(struct fs *fs, uint64_t id, int64_t end_ms);
/* Returns whether a getattr of the root that arrived at `since_ms` must wait, to postpone the next function's epoch. */
bool unleased_names_delays_outage(struct fs *fs, int64_t since_ms);
/* Call this before the root shows its last known attributes. */
void unleased_names_on_outage(struct fs *fs);

/* Returns false during an outage of any shard. */
bool unleased_names_can_verify(const struct fs *fs);
/* Returns whether the kernel may have a valid dentry without a lease in this inode. */
bool unleased_names_has(struct fs *fs, uint64_t id);
/* Returns whether a path walk that began at `since_ms` must wait for such a dentry. */
bool unleased_names_must_wait(struct fs *fs, uint64_t id, int64_t since_ms);
/* Starts to expire the directory's names, unless that is in progress. */
void unleased_names_expire(struct fs *fs, uint64_t id);
/* Like name_checks_poll, and ends the directory's mark once its names are leased. */
enum name_check_result unleased_names_check(struct fs *fs, uint64_t id, int64_t since_ms);
/* Returns whether a request that arrived at `since_ms` must keep waiting instead of causing an epoch. */
bool unleased_names_postpones_epoch(const struct fs *fs, int64_t since_ms);
/* Invalidates all names by an epoch, as a last resort. */
void unleased_names_abort(struct fs *fs, const char *reason);

#endif
