/* Moves the dentry of a directory that is in use here to the name that another client has given it.
 *
 * Invalidating the old name detaches the dentry, so getcwd(2) fails below it, and so does a rename of the new name
 * (moved_dirs.h). No notification can move a dentry, but a lookup of the new name does:
 *
 *   old name invalidated ──> the kernel still has the inode ──> `dirkey` ──> a worker opens that path ──> on_done
 *
 * The writer's reply waits for on_done. The lookup may need a lock whose holder waits for that writer, so the wait is
 * limited. After any failure, such as a server without `dirkey`, the dentry moves when a program looks up the new name.
 *
 * The mount of a server lets the old name expire instead of dropping it, so getcwd(2) shows the old path meanwhile. It
 * cannot tell whether such a directory is in use, and follows it in any case. Rejected: dropping the name to find out,
 * which would unmount the nested mounts of containers.
 */
#ifndef KV_FSD_LEASES_DIR_FOLLOWER_H
#define KV_FSD_LEASES_DIR_FOLLOWER_H

#include "fsd/state/fs.h"

#include <limits.h>

enum {
    DIR_FOLLOWER_DIRS_MAX = 64, /* further directories are not followed until the queue has space */
    DIR_FOLLOWER_WAIT_MS = 100,
    DIR_FOLLOWER_CONTENDED_MS = 5, /* the wait while this mount is changing a name, and so holds a directory's lock */
};

/* All fields are private. A zeroed struct follows nothing. */
struct dir_follower {
    struct kv_call call; /* must be first */
    struct fs *fs;
    void (*on_done)(void *user);
    void *user;
    uint64_t ids[DIR_FOLLOWER_DIRS_MAX];
    size_t count;
    size_t ready; /* the number of ids, from the first, whose old names have been invalidated */
    enum {
        DIR_FOLLOWER_STOPPED,
        DIR_FOLLOWER_IDLE,
        DIR_FOLLOWER_BACKGROUND, /* following for the barrier; becomes AWAITED when a writer needs it */
        DIR_FOLLOWER_AWAITED,
        DIR_FOLLOWER_OVERDUE
    } state;
    uint64_t start_ms;        /* when the wait started, in loop time */
    uint64_t key_deadline_ms; /* 0 unless a `dirkey` is in flight */
    uv_timer_t timer;
    uv_work_t work;
    char path[PATH_MAX]; /* the worker's path, relative to the mount point */
};

/* Borrows all arguments. */
void dir_follower_start(struct dir_follower *follower, uv_loop_t *loop, struct fs *fs, void (*on_done)(void *user),
                        void *user);
/* on_done is not called afterwards. The struct must stay valid until the loop has ended. */
void dir_follower_stop(struct dir_follower *follower);

/* Call this for each invalidation as soon as it arrives. */
void dir_follower_on_change(struct dir_follower *follower, const struct kv_invalidation *change);
/* Call this when the kernel has been notified of all changes. Returns true if their writers must wait for on_done. */
bool dir_follower_run(struct dir_follower *follower);

#endif
