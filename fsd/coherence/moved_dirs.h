/* Lets rename(2) succeed on a directory that another host has moved, while the kernel still has its old dentry.
 * That happens if no recall reports the move, or if dir_follower.h cannot reach the new name.
 *
 * A directory has a single dentry, so a lookup of the new name moves the old dentry. For that the kernel tries to take
 * the locks of a rename between directories, and fails with ESTALE if they are held, also by the caller itself
 * (__d_unalias in fs/dcache.c). The system call then releases its locks, and resolves its paths once more.
 *
 * The mount cannot see whether the dentry has moved. It invalidates the attributes of the new parent, so that the
 * second attempt sends a getattr before it takes any lock. When that arrives, the mount invalidates the old name, and
 * defers the getattr until the name is gone. If the dentry has moved, the invalidation finds nothing. A dentry that is
 * in use survives the invalidation, and the call still fails.
 *
 * The invalidation would unmount whatever is mounted below the directory, so it is omitted if the caller or the daemon
 * sees such a mount.
 */
#ifndef KV_FSD_COHERENCE_MOVED_DIRS_H
#define KV_FSD_COHERENCE_MOVED_DIRS_H

#include "fsd/fuse/kernel_conn.h"
#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"

enum {
    MOVED_DIRS_MAX = 16,      /* a further old name replaces the oldest */
    MOVED_DIRS_WAIT_MS = 100, /* the deferred request may hold a lock for which the notifier waits */
};

struct fs;

struct moved_dirs {
    struct old_name {
        uint64_t dir; /* 0 if the entry is unused */
        uint64_t new_dir;
        uint32_t thread; /* the thread that has looked up the new name */
        uint8_t name_len;
        char name[NAME_BYTES_MAX];
    } names[MOVED_DIRS_MAX];
    unsigned next; /* the entry to use next */
};

/* Call this before replying to a lookup in `dir` that has found the directory `id`. */
void moved_dirs_on_lookup(struct fs *fs, uint32_t thread, uint64_t dir, uint64_t id);
/* Returns whether the daemon or `thread`, which may be 0, sees a mount on or below this name. A `dir` of 0 stands
 * for any directory, because the old path of a moved one is unknown. */
bool moved_dirs_may_have_mount(const struct fs *fs, uint64_t dir, struct bytes name, pid_t thread);
/* Returns true if the request is deferred (deferred_requests.h). */
bool moved_dirs_defer(struct kernel_request *req, const struct fuse_in_header *message);
/* Call this when the notifier has drained its queue. */
void moved_dirs_on_notified(struct fs *fs);

#endif
