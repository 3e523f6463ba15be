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
 * A thread that revalidates a dentry holds no lock, so it may apply an old reply after the dentry was expired. The
 * directories of the last revalidations therefore become unleased again after UNLEASED_NAMES_REPEAT_MS. In case that
 * misses the thread, a revalidated dentry times out after UNLEASED_NAMES_TIMEOUT_S.
 *
 * A getattr may hold the lock that the expiry needs, so a small cache is expired right after the reconnect. Rejected:
 * always doing so. Each call would wait for all names, and for any directory that a slow request has locked.
 */
#ifndef KV_FSD_COHERENCE_UNLEASED_NAMES_H
#define KV_FSD_COHERENCE_UNLEASED_NAMES_H

#include "kvcore/base/buf.h"

#include <uv.h>

enum {
    UNLEASED_NAMES_RECENT = 64,
    UNLEASED_NAMES_REPEAT_MS = 1000,
    UNLEASED_NAMES_EAGER_MAX = 1 << 14,
    UNLEASED_NAMES_TIMEOUT_S = 60,
};

struct fs;
struct fs_dentry;

/* All fields are private. */
struct unleased_names {
    struct buf expiring;                  /* an array of struct expiring_dir */
    int64_t top_end_ms, negatives_end_ms; /* when those kinds of unleased names have timed out, on clock_now_ms */
    uint64_t moved_seq;                   /* notifier.queued_entries after the last rename into a top directory */
    struct revalidation {
        uint64_t dir;
        int64_t at_ms;
    } recent[UNLEASED_NAMES_RECENT];
    unsigned last_recent;
    struct buf repeated; /* the directories that become unleased when the timer fires */
    uv_timer_t timer;
    bool has_new_marks; /* since the last eager expiry */
};

void unleased_names_init(struct fs *fs, uv_loop_t *loop);
/* The loop must run once more afterwards. */
void unleased_names_close(struct fs *fs);

bool unleased_names_is_top_dir(const struct fs *fs, uint64_t id);

/* Marks all directories as unleased. The caller must then invalidate their attributes. */
void unleased_names_mark_all(struct fs *fs);
/* Marks one directory as unleased, and invalidates its attributes. */
void unleased_names_mark(struct fs *fs, uint64_t id);
/* Call this when the slot map has changed. */
void unleased_names_on_map(struct fs *fs);
/* Call this at each renewal of the cache lease. */
void unleased_names_on_renewal(struct fs *fs);
/* Call this before a lookup's reply gives a dentry a timeout. Returns true if the lookup may be a revalidation. */
bool unleased_names_on_lookup(struct fs *fs, const struct fs_dentry *dentry);
/* Call this before the kernel moves a dentry, which keeps its timeout. */
void unleased_names_on_rename(struct fs *fs, uint64_t from_dir, const struct fs_dentry *to);
/* Call this before the root shows its last known attributes. */
void unleased_names_on_outage(struct fs *fs);

/* Returns whether the kernel may have a valid dentry without a lease in this inode. */
bool unleased_names_has(struct fs *fs, uint64_t id);
/* Starts to expire the directory's names, unless that is in progress. */
void unleased_names_expire(struct fs *fs, uint64_t id);
/* Invalidates all names by an epoch, as a last resort. */
void unleased_names_abort(struct fs *fs, const char *reason);

#endif
