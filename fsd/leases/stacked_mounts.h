/* Stops using FUSE epochs (recalls.h) once another file system depends on this mount's dentries. The dentries then get
 * short timeouts instead (timed_names.h), until the unmount.
 *
 * Nested mounts: the kernel unmounts whatever is mounted on a dentry of an older epoch. No request shows such a mount,
 * so a worker reads /proc/self/mountinfo after it has changed. It also reads the other processes' mount tables at
 * intervals. Rejected: polling those for changes, because an open table keeps its namespace alive. A mount that no
 * process in /proc can see goes undetected, and needs the option submounts.
 *
 * Overlays: an overlay keeps references to the dentries of its layers. A dentry of an older epoch never becomes valid
 * again, so the overlay fails there with ESTALE until it is unmounted. An overlay sends a statfs to each layer before
 * its first lookup there, and nothing else sends a statfs from within mount(2). Each statfs reply is therefore deferred
 * until /proc shows the caller's system call. The reply to an overlay is deferred until epochs have ended.
 *
 *   UNDETECTED ─ detection ─> APPLYING ─ replies applied ─> EXPIRING ─ last batch ─> DRAINING ─ timeout ─> READY
 *        ^                                                     │
 *        └──────────────── a name cannot be expired ───────────┘
 *
 * No name gets a long timeout after the detection, and all rules for epochs apply until READY. A thread that applied an
 * earlier reply late would undo an expiry (revalidations.h), so the mount first waits for those replies. For a hidden
 * thread there is no evidence, so it gets STACKED_APPLY_MS. A visible one gets STACKED_STALL_MS_MAX more, and
 * the whole of an outage.
 *
 * The dentries are then expired in small batches, so that neither the event loop nor a recall waits long. The batches
 * pause while an outage may keep a directory locked. Negative dentries without a record time out by themselves
 * (dentries.h).
 *
 * Rejected: incrementing the epoch one last time. That would unmount everything inside this mount. Also
 * rejected: verifying the names in late replies for ever, which would need an epoch in a deadlock.
 */
#ifndef KV_FSD_LEASES_STACKED_MOUNTS_H
#define KV_FSD_LEASES_STACKED_MOUNTS_H

#include "fsd/state/fs.h"

enum {
    STACKED_POLL_MS = 1,
    STACKED_SLOW_POLL_MS = 20, /* while no statfs waits */
    STACKED_SCAN_SHARE = 500,  /* reading all mount tables takes at most 1/500 of a CPU */
    STACKED_APPLY_MS = 1000,
    STACKED_STALL_MS_MAX = 10000, /* the further wait for a visible thread that does not run */
    STACKED_CALLER_MS = 100,      /* the longest wait for the caller of a statfs to block */
    STACKED_BATCH_NAMES = 128     /* a batch takes a small fraction of RECALLS_STUCK_MS */
};

enum stacked_state { STACKED_UNDETECTED, STACKED_APPLYING, STACKED_EXPIRING, STACKED_DRAINING, STACKED_READY };

struct stacked_mounts {
    enum stacked_state state;
    bool has_overlay;
    bool is_paused; /* the next batch waits for an outage to end */
    /* The fields below are private. */
    struct fs *fs;
    uv_timer_t timer;
    LIST_HEAD(, deferred_statfs) deferred;
    uint64_t step_ms;   /* when the last batch was queued, or when STACKED_APPLY_MS ends, in loop time */
    uint64_t outage_ms; /* when an outage last prolonged the wait for the replies */
    bool is_last_batch;
    bool has_failed;         /* the notifier's queue was full */
    int mountinfo_fd;        /* see mountinfo_has_changed */
    bool must_scan;          /* no scan has succeeded since the last change */
    uint64_t full_scan_ms;   /* when the next scan of all namespaces is due */
    struct mount_scan *scan; /* NULL while the worker is idle */
};

/* Borrows all arguments. */
void stacked_mounts_init(struct stacked_mounts *stacked, uv_loop_t *loop, struct fs *fs);
/* Sends the deferred replies. The loop must run once more. */
void stacked_mounts_close(struct stacked_mounts *stacked);
/* Returns whether an earlier daemon has ended the epochs. */
bool stacked_mounts_inherit(struct stacked_mounts *stacked);

/* Checks for a nested mount. Call it regularly. Never blocks. */
void stacked_mounts_poll(struct stacked_mounts *stacked);
/* Replies to a statfs now or later. Never blocks. */
void stacked_mounts_reply_statfs(struct stacked_mounts *stacked, struct kernel_request *req,
                                 const struct statvfs *stat);
/* Call this when the notifier has drained its queue. */
void stacked_mounts_on_notified(struct stacked_mounts *stacked);
/* Call this before a rename moves a dentry to this name, which the scan may already have passed. */
void stacked_mounts_on_rename(struct stacked_mounts *stacked, const struct fs_dentry *dentry);

#endif
