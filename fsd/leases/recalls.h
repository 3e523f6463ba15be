/* Applies a server's lease recalls: invalidates the recalled data in the kernel's caches, then acknowledges the recall.
 *
 *   recall [7, ...] ──> the notifier thread sends notifications ──> drained ──> recalled [7]
 *                          └─> not within RECALLS_STUCK_MS: lock-free invalidation from the loop ──> recalled [7]
 *
 * Stuck notifications: invalidating a dentry takes the directory's lock, and invalidating a page waits for its
 * write-back. One of this mount's requests may hold that lock or page while its reply waits at the server for another
 * mount, which in turn waits for this one. Two notifications take no lock: invalidating an inode's attributes, and
 * incrementing the FUSE epoch (Linux 6.16), which invalidates all dentries. After these two the kernel returns no stale
 * data, because it repeats each lookup, and sends a getattr before it uses pages (FUSE_AUTO_INVAL_DATA). That getattr
 * waits until the pages are gone (attr_barrier.h). A mount without epochs gives each dentry a short timeout instead,
 * and waits for that (timed_names.h).
 *
 * Avoiding epochs: the kernel detaches a dentry of an older epoch until its new lookup returns, so getcwd(2) fails
 * below it. Stuck pages therefore cause no epoch, and a stuck dentry only blocks its directory (contended_dirs.h). That
 * happens at once only while this mount is changing a name or attributes. Otherwise the lock's holder is probably a
 * lookup or a listing, which never waits for another mount.
 *
 * Contended directories: their locks are rarely free, so a recall does not wait for the notification of a dentry that
 * has no timeout.
 *
 * All names of a directory: each recorded dentry is expired, which keeps nested mounts and working directories. The
 * names that a thread may still be revalidating are also verified (revalidations.h).
 *
 * Inodes not yet created: a program may have received an older reply and not run since, so that the kernel has not
 * created the inode yet. The program would then open the file with stale attributes. So the acknowledgement waits for
 * the inode, but only for a limited time, because the program may be blocked on another program's lookup.
 *
 * Replies in flight: replies and recalls arrive in the server's order, except that the reply to a write may have been
 * delayed there. So a reply is not cached if a recall may have overtaken it (fs_may_cache).
 *
 * Nested mounts and overlays do not tolerate epochs. The mount stops using epochs when it detects either
 * (stacked_mounts.h), and never uses them with the option submounts. That option conflicts with soft, because a lookup
 * that times out also unmounts.
 *
 * Renames: another mount may change a name while this mount's rename is in flight. The notification for that recall
 * waits for the directory's lock, which the rename holds. The server moves the inode that the name refers to now, but
 * the kernel moves the inode that it had cached under the old name, and the notification then finds no such name. So if
 * a notification for the old name is pending when a rename completes, the new name's directory is blocked first. That
 * does not stop a call in progress, so the epoch is incremented too if the cached inode never had the new name. The
 * same holds if the old name has lost its lease, but the new name's directory then becomes unleased instead of blocked.
 *
 * Lost leases: when the leases end, all attributes are invalidated at once, and the dentries of each directory before
 * its next use (unleased_names.h).
 */
#ifndef KV_FSD_LEASES_RECALLS_H
#define KV_FSD_LEASES_RECALLS_H

#include "fsd/leases/stacked_mounts.h"
#include "fsd/state/fs.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/rpc/notifications.h"

enum {
    RECALLS_STUCK_MS = 5,
    RECALLS_WAITS_MAX = 20, /* how many periods of RECALLS_STUCK_MS a stuck recall may wait */
};

struct recalls {
    struct fs *fs;
    struct notifier *notifier;
    _Atomic int64_t *shared_end_ms; /* where the keeper reads the end of the cache lease; may be NULL */
    void (*acknowledge)(void *user, uint64_t recall_seq);
    void *user;
    uv_timer_t timer;        /* runs while notifications are pending */
    uv_timer_t expire_timer; /* coalesces the calls of recalls_expire_soon */
    struct buf unexpired;    /* the ids of inodes that the kernel was still creating when the leases ended */
    uv_timer_t retry_timer;  /* runs while there are any */
    uv_timer_t rename_timer; /* runs while the reply to a rename is delayed */
    bool has_leases;         /* the server has granted leases */
    bool started;            /* the notifier is running */
    uint64_t recall_seq;     /* the recall to acknowledge when the notifier has drained, or 0 */
    struct buf ids;          /* the inodes whose attributes the pending notifications invalidate */
    struct buf dirs;         /* an array of struct pending_dir, for the dentries that they invalidate */
    struct hash_set *names;  /* the hashes of the dentries that they invalidate, or NULL */
    uint64_t nameless_seq;   /* the last pending recall before the first that has a dentry, or 0 */
    unsigned waits;          /* how often the timer was restarted without acknowledging */
    bool needs_notifier;     /* invalidating attributes cannot replace the pending notifications */
    uint64_t sent_seq;       /* the notifier's progress when the timer last fired */
    struct stacked_mounts stacked;
    uint64_t received, stuck, lost;
};

/* Borrows all arguments. */
void recalls_init(struct recalls *recalls, uv_loop_t *loop, struct fs *fs, struct notifier *notifier,
                  void (*acknowledge)(void *user, uint64_t recall_seq), void *user);
/* Call this when the kernel starts to use the mount. If `notifies` is false, the notifier is not running and nothing
 * will be cached. */
void recalls_start(struct recalls *recalls, bool notifies);
/* Call this when the kernel no longer uses the mount. The loop must run once more afterwards. */
void recalls_close(struct recalls *recalls);

void recalls_set_leased(struct recalls *recalls, bool has_leases);
/* See client_options.on_cache_lease. */
void recalls_on_cache_lease(struct recalls *recalls, int64_t end_ms, bool is_shortened);
void recalls_on_recall(struct recalls *recalls, const struct kv_recall *recall);
/* Empties the mount's cache, and invalidates all of the kernel's caches in the next loop iteration. */
void recalls_expire_soon(struct recalls *recalls);
/* Expires all attributes and names now. */
void recalls_expire_all(struct recalls *recalls);
/* Blocks for about 50 ms at most, until that has also reached the inodes that the kernel was still creating. */
void recalls_await_expiry(struct recalls *recalls);
/* Call this when the notifier has drained its queue. Acknowledges the pending recall. */
void recalls_on_notified(struct recalls *recalls);
/* Returns whether the reply to a successful rename lacks post-op attributes without which it would cause an epoch. */
bool recalls_needs_moved_inode(struct recalls *recalls, const struct fs_call *call, const struct kv_reply *reply);
/* Returns true if the reply to a successful rename must wait (timed_names.h). call->finish then runs again shortly. */
bool recalls_delay_rename(struct recalls *recalls, struct fs_call *call);
/* Call this after a successful rename, before replying to the kernel. */
void recalls_on_rename(struct recalls *recalls, const struct fs_call *call, const struct kv_reply *reply);
/* Likewise, after a removal or rename. The store may have changed another inode than the one that the kernel had under
 * that name, so the pending invalidations of attributes must precede the reply. */
void recalls_on_removal(struct recalls *recalls);

#endif
