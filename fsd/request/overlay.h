/* Detects that an overlay is being mounted with a layer in this mount, and ends the use of epochs (recalls.h).
 *
 * An overlay keeps the dentries of its layers. One of an older epoch never becomes valid again, and the overlay fails
 * with ESTALE there until it is unmounted; a dentry that has only timed out is revalidated. So from the first mount of
 * an overlay on there are no epochs, and the kernel caches no names.
 *
 * An overlay sends a statfs to each layer before it looks anything up there, and nothing else sends one from within
 * mount(2). The reply is deferred until /proc shows the caller's system call, and an overlay's until epochs end:
 *
 *   UNDETECTED ── statfs in mount(2) ──> EXPIRING ── last batch sent ──> DRAINING ── negative timeout ──> READY
 *        ^                                  │
 *        └──── a name cannot be expired ────┘
 *
 * The cached names are expired one by one, in small batches, so that neither the event loop nor a recall waits long.
 * Negative dentries without a record time out by themselves (dentries.h).
 *
 * Rejected: a last epoch instead. It would unmount everything inside this mount, possibly the overlay itself.
 */
#ifndef KV_FSD_REQUEST_OVERLAY_H
#define KV_FSD_REQUEST_OVERLAY_H

#include "fsd/request/fs.h"

enum {
    OVERLAY_POLL_MS = 1,
    OVERLAY_CALLER_MS = 100,  /* the longest wait for the caller of a statfs to go to sleep */
    OVERLAY_BATCH_NAMES = 128 /* take a small part of RECALLS_STUCK_MS */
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
    bool has_failed; /* the notifier had no room for a name */
};

/* Borrows all arguments. */
void overlay_init(struct overlay *overlay, uv_loop_t *loop, struct fs *fs, void (*end_epochs)(void *user), void *user);
/* Sends the deferred replies. The loop must run once more. */
void overlay_close(struct overlay *overlay);

/* Replies to a statfs of a mount that uses epochs, now or later. Never blocks. */
void overlay_reply_statfs(struct overlay *overlay, fuse_req_t req, const struct statvfs *stat);
/* The notifier has sent all notices. */
void overlay_on_notified(struct overlay *overlay);
/* A rename is about to move a dentry to this name, which the scan may have passed already. */
void overlay_on_rename(struct overlay *overlay, const struct fs_dentry *dentry);

#endif
