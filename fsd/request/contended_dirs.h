/* Keeps the kernel from using a directory's dentries while they cannot be invalidated, without a FUSE epoch.
 *
 * Invalidating a dentry takes the directory's lock, whose holder may be waiting for another mount (recalls.h).
 * Invalidating the directory's attributes takes no lock, and every path walk then sends a getattr for its permission
 * check before it uses a dentry there. The mount defers those getattrs, and has the notifier expire all dentries of the
 * directory. New dentries get no timeout, so further recalls do not depend on the lock:
 *
 *   cached ──a stuck recall──> blocked ──the dentries have expired──> uncached ──CONTENDED_DIRS_QUIET_MS──> cached
 *
 * A call that was already waiting for the lock also sends a getattr, once it has the lock. That getattr must pass, but
 * only the thread's kernel stack distinguishes it from a path walk (proc_stack.h). If the stack is not readable, the
 * wait ends after CONTENDED_DIRS_WAIT_MS (deadlock_timer.h) with an epoch.
 */
#ifndef KV_FSD_REQUEST_CONTENDED_DIRS_H
#define KV_FSD_REQUEST_CONTENDED_DIRS_H

#include "fsd/fuse/kernel_conn.h"
#include "kvcore/base/buf.h"

#include <uv.h>

enum {
    CONTENDED_DIRS_MAX = 256,
    CONTENDED_DIRS_NAMES_MAX = 1 << 14, /* a larger directory keeps its dentries, and each stuck recall blocks it */
    CONTENDED_DIRS_QUIET_MS = 10000,
    CONTENDED_DIRS_POLL_MS = 2,
    CONTENDED_DIRS_WAIT_MS = 500,
};

struct fs;
struct fs_dentry;

/* All fields are private. */
struct contended_dirs {
    struct contended_dir {
        uint64_t id;
        uint64_t until_ms; /* when names may be cached again, in loop time */
        /* values of notifier.queued_entries: */
        uint64_t expired_seq; /* once this many are sent, no dentry is valid; UINT64_MAX if some stay valid */
        uint64_t blocked_seq; /* until this many are sent, a valid dentry may be stale */
    } dirs[CONTENDED_DIRS_MAX];
    unsigned count;
    struct buf deferred; /* an array of struct deferred_walk */
    struct kernel_request *resumed;
    uv_timer_t timer; /* runs while getattrs are deferred */
};

void contended_dirs_init(struct fs *fs, uv_loop_t *loop);
/* The loop must run once more afterwards. */
void contended_dirs_close(struct fs *fs);

/* Ensures that no new call uses a dentry of the directory whose notification is queued. Returns false on failure. */
bool contended_dirs_block(struct fs *fs, uint64_t id);
/* Call this before the kernel moves a valid dentry, which keeps its inode and timeout. Returns false on failure. */
bool contended_dirs_on_rename(struct fs *fs, uint64_t from_dir, const struct fs_dentry *to, bool may_be_stale);

/* Returns whether the kernel must not cache the names in the directory. */
bool contended_dirs_has(struct fs *fs, uint64_t id);
/* Returns whether the kernel must not cache the directory's attributes. */
bool contended_dirs_is_blocked(struct fs *fs, uint64_t id);
/* Returns whether all dentries of the directory have expired. */
bool contended_dirs_is_uncached(struct fs *fs, uint64_t id);
/* Returns true if the request is deferred, and will be passed to kernel_driver.on_request again. */
bool contended_dirs_defer(struct kernel_request *req, const struct fuse_in_header *message);

#endif
