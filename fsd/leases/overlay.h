/* Detects that an overlayfs is being mounted with a layer in this mount, and stops using FUSE epochs, the kernel
 * feature that invalidates all cached dentries in one step (recalls.h).
 *
 * An overlay keeps references to the dentries of its layers. A dentry from an older epoch never becomes valid again, so
 * the overlay fails there with ESTALE until it is unmounted. A dentry that has only timed out is revalidated. So once
 * an overlay has been mounted, the epoch is never incremented, and dentries get short timeouts (timed_names.h).
 *
 * An overlay sends a statfs to each layer before its first lookup there, and nothing else sends a statfs from within
 * mount(2). Each statfs reply is deferred until /proc shows the caller's system call. The reply to an overlay is
 * deferred further, until epochs are disabled:
 *
 *   UNDETECTED ── statfs in mount(2) ──> EXPIRING ── last batch sent ──> DRAINING ── negative timeout ──> READY
 *        ^                                  │
 *        └──── a name cannot be expired ────┘
 *
 * The cached dentries are expired one by one, in small batches, so that neither the event loop nor a recall waits long.
 * Negative dentries that the mount does not track time out by themselves (dentries.h).
 *
 * Rejected: incrementing the epoch one last time. That would unmount everything inside this mount, possibly the overlay
 * itself.
 */
#ifndef KV_FSD_LEASES_OVERLAY_H
#define KV_FSD_LEASES_OVERLAY_H

#include "fsd/state/fs.h"

enum {
    OVERLAY_POLL_MS = 1,
    OVERLAY_CALLER_MS = 100,  /* the longest wait for the caller of a statfs to block */
    OVERLAY_BATCH_NAMES = 128 /* a batch takes a small fraction of RECALLS_STUCK_MS */
};

enum overlay_state { OVERLAY_UNDETECTED, OVERLAY_EXPIRING, OVERLAY_DRAINING, OVERLAY_READY };

struct overlay {
    enum overlay_state state;
    /* The fields below are private. */
    struct fs *fs;
    void (*end_epochs)(void *user);
    void *user;
    uv_timer_t timer;
    LIST_HEAD(, deferred_statfs) deferred;
    uint64_t batch_ms; /* when the last batch was queued, in loop time */
    bool is_last_batch;
    bool has_failed; /* the notifier's queue was full */
};

/* Borrows all arguments. */
void overlay_init(struct overlay *overlay, uv_loop_t *loop, struct fs *fs, void (*end_epochs)(void *user), void *user);
/* Sends the deferred replies. The loop must run once more. */
void overlay_close(struct overlay *overlay);

/* Replies to a statfs of a mount that uses epochs, now or later. Never blocks. */
void overlay_reply_statfs(struct overlay *overlay, struct kernel_request *req, const struct statvfs *stat);
/* Call this when the notifier has drained its queue. */
void overlay_on_notified(struct overlay *overlay);
/* Call this before a rename moves a dentry to this name, which the scan may already have passed. */
void overlay_on_rename(struct overlay *overlay, const struct fs_dentry *dentry);

#endif
