/* Releases a file lock in the store when its owner closes the file.
 *
 * The kernel sends this mount no message for close(2). So when an owner gets its first lock on a file, the mount
 * inspects the calling process before it replies, and from then on can detect that the owner is gone (lock_owners.h).
 * In addition, fanotify(7) reports each close of a file that has been locked.
 *
 *   lock ───> release the locks of closed owners ──> the store grants ──> tracked owner ──────────> reply
 *                                                                     └─> new owner ──> inspect ─┘
 *   close ──> release the locks of closed owners
 *
 * A closed owner is detectable as soon as close(2) returns, so a program on this host that locks after the close finds
 * the lock free. Other hosts may see the release some milliseconds later, or after an eighth of a second if the kernel
 * does not report closes (before Linux 6.8). A process may close the descriptor that it locked and keep a duplicate.
 * That is detected at the next conflicting lock request, or within a second.
 *
 * Opening and closing files that have no locks involves no call into this module.
 */
#ifndef KV_FSD_LOCKS_LOCK_RELEASE_H
#define KV_FSD_LOCKS_LOCK_RELEASE_H

#include "fsd/fuse/kernel_reply.h"
#include "fsd/locks/held_locks.h"
#include "fsd/locks/lock_calls.h"
#include "fsd/locks/lock_check.h"
#include "fsd/locks/lock_owners.h"

#include <stdatomic.h>

struct lock_release {
    struct lock_mount mount;
    struct lock_owners owners;
    struct held_locks held;
    struct lock_calls lock_calls;
    struct lock_check check;
    int group;                /* the fanotify(7) group that reports closes */
    bool has_unwatched_files; /* fanotify has failed to watch at least one file */
    uv_poll_t poll;
    uv_timer_t recheck_timer, periodic_timer; /* timers that check for closed owners */
    struct new_owner *first, **last;
    /* The inspection of the first new owner. Only one runs at a time, because the thread pool has other work. */
    uv_work_t work;
    bool is_inspecting;
    uint32_t thread;            /* the new owner's thread, which is blocked in flock(2) or fcntl(2) */
    uint64_t device;            /* the mount's device number */
    bool watched, watch_failed; /* the state of the fanotify mark on the new owner's file */
    int error;
    bool closing;
    atomic_int worker; /* the id of the inspecting thread, which causes FUSE requests of its own */
};

/* Returns false and logs a warning if the system does not allow inspecting processes. The kernel then manages locks,
 * and they apply only to this host. Call this before mounting, because FUSE_INIT decides who manages locks. */
bool lock_release_init(struct lock_release *release, uv_loop_t *loop, const struct lock_mount *mount);
/* Call this after the FUSE device has been closed. */
void lock_release_close(struct lock_release *release);

/* Call this before sending a lock request. Releases locks of closed owners that could conflict with it. */
void lock_release_before_lock(struct lock_release *release, const struct kv_request *lock);
/* Releases the locks on this file whose owners have exited or closed it. */
void lock_release_poll(struct lock_release *release, uint64_t id);
/* Starts to track a new owner whose grant has been recorded, and replies to `req`. If the owner cannot be tracked,
 * releases the lock and replies with ENOLCK. */
void lock_release_add_owner(struct lock_release *release, struct kernel_request *req, const struct kv_request *lock);

/* Returns whether the request comes from the inspecting thread. That thread has a file of the mount open, so the reply
 * must be prompt. `release` may be NULL. */
static inline bool lock_release_is_worker(const struct lock_release *release, struct kernel_request *req)
{
    return release && release->worker && release->worker == req->caller.pid;
}

/* Returns the unlock request that undoes `lock`. */
struct kv_request lock_release_make_unlock(const struct kv_request *lock);
/* Sends an unlock request and ignores the reply. The mount may delay it (lock_mount.delay_unlock). */
void lock_release_unlock(struct lock_release *release, const struct kv_request *unlock);
/* Like lock_release_unlock, but also removes the lock from `held` when the request is sent. */
void lock_release_end_lock(struct lock_release *release, const struct kv_request *unlock);
/* Records and sends an unlock that the mount has delayed. */
void lock_release_resume_unlock(struct lock_release *release, const struct kv_request *unlock);

#endif
