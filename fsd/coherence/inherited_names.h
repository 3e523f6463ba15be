/* Expires the names that a daemon of 0.3.0 or 0.4.0 has let the kernel cache without a short timeout.
 *
 * Those releases do that on Linux 6.16 and later. Their leases end with the daemon, so any such name may be stale. The
 * successor sends an expiry for each name in the journal, which keeps nested mounts and working directories:
 *
 *   the takeover ──> the old daemon's replies are applied ──> the expiries are sent ──> only timed_names.h remains
 *
 * The first step is needed because a late reply would undo an expiry. Until the end, the getattr of each directory
 * waits (lease_wait.h), and so does every path walk.
 *
 * An expiry takes the directory's lock. A call that was in flight may hold that lock, and then sends a getattr too
 * (may_create in fs/namei.c). The caller's system call shows how to end that deadlock. A listing uses no cached name,
 * and continues. A call that may change a name gets ESTALE once, so it unlocks and starts again (retry_estale).
 *
 * If the expiries still make no progress, a FUSE epoch invalidates all names, as in those releases. That unmounts
 * nested mounts.
 */
#ifndef KV_FSD_COHERENCE_INHERITED_NAMES_H
#define KV_FSD_COHERENCE_INHERITED_NAMES_H

#include "fsd/coherence/deadlock_timer.h"
#include "fsd/state/fs.h"

enum {
    INHERITED_NAMES_POLL_MS = 5,
    INHERITED_NAMES_QUEUED_MAX = 1 << 14,
    INHERITED_NAMES_HIDDEN_MS = 1000,   /* the time for a hidden thread to apply its reply */
    INHERITED_NAMES_STUCK_MS = 20,      /* without progress; a caller may then get ESTALE */
    INHERITED_NAMES_DEADLOCK_MS = 1000, /* likewise for the epoch; neither counts the waits for the store */
    INHERITED_NAMES_OUTAGE_MS = 60000,  /* likewise, including those waits */
};

/* A zeroed struct has no names. Times are on clock_now_ms. */
struct inherited_names {
    bool is_pending; /* the kernel may still use such a name */
    /* The fields below are private. */
    struct buf unqueued; /* for each name, the id of its directory, the name and a null byte */
    size_t next;         /* the offset of the first that the notifier does not have */
    bool is_incomplete;  /* a name is missing there */
    int64_t start_ms;    /* the earliest time for the first expiry */
    uint64_t last_seq;   /* the number of the last expiry that is queued */
    uint64_t sent_seq;   /* the notifier's progress at `progress_ms` */
    int64_t progress_ms;
    struct deadlock_timer stuck;
    uint64_t first_new_unique; /* a request with a lower number may lock a page that an old reply awaits */
    struct buf restarted;      /* the pid_t of each thread that has got ESTALE */
    uv_timer_t timer;
};

enum inherited_names_action { INHERITED_NAMES_WAIT, INHERITED_NAMES_CONTINUE, INHERITED_NAMES_RESTART };

/* Call this in a successor, before timed_names_inherit. The journal must not be compacted while `is_pending` is set,
 * because the next daemon would need the same records. */
void inherited_names_start(struct fs *fs, uv_loop_t *loop);
/* The loop must run once more afterwards. */
void inherited_names_close(struct fs *fs);

/* Decides about the thread's getattr of a directory. */
enum inherited_names_action inherited_names_admit(struct fs *fs, pid_t thread);
/* Call this before the kernel moves a dentry to this name, because the dentry keeps its timeout. */
void inherited_names_on_rename(struct fs *fs, const struct fs_dentry *to);

#endif
