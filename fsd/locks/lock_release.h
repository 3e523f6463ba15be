/* Unlocks a file when the program that has locked it closes it. The kernel sends this mount no message of a close(2).
 * So this mount looks up every newcomer, an owner that has got its first lock on a file, before it answers that owner:
 * only then can it see when the owner goes (lock_owners.h). Besides, fanotify(7) reports each close of a file that
 * somebody has locked.
 *
 *   lock ───> owners that are gone are unlocked ──> the store gives the lock ──> to a known owner ─────────────> answer
 *                                                                            └─> to a newcomer ──> look-up ─┘
 *   close ──> owners that are gone are unlocked
 *
 * The kernel has let go of all locks before close(2) returns. So a program on this host that locks after a close finds
 * the lock free. On another host that may take some milliseconds, or an eighth of a second where the kernel reports no
 * closes (before Linux 6.8). A process may close the descriptor by which it has locked and keep a copy of it. This is
 * noticed at the next lock that is in its way, or within a second.
 *
 * Opening and closing files without locks is not slowed down, and costs no call here.
 */
#ifndef KV_FSD_LOCKS_LOCK_RELEASE_H
#define KV_FSD_LOCKS_LOCK_RELEASE_H

#include "fsd/locks/held_locks.h"
#include "fsd/locks/lock_calls.h"
#include "fsd/locks/lock_check.h"
#include "fsd/locks/lock_owners.h"

#ifndef FUSE_USE_VERSION
#define FUSE_USE_VERSION 312
#endif
#include <fuse_lowlevel.h>
#include <stdatomic.h>

struct lock_release {
    struct lock_mount mount;
    struct lock_owners owners;
    struct held_locks held;
    struct lock_calls lock_calls;
    struct lock_check check;
    int group;                /* the fanotify(7) group that reports closes */
    bool has_unwatched_files; /* fanotify has refused to watch some file */
    uv_poll_t poll;
    uv_timer_t recheck_timer, periodic_timer; /* when to look for owners that are gone */
    struct new_owner *first, **last;
    /* The first newcomer is being looked up. One at a time, since the loop has other work for threads: */
    uv_work_t work;
    bool is_inspecting;
    uint32_t thread;            /* the newcomer's, which waits in flock(2) or fcntl(2) */
    uint64_t device;            /* the mount's device number */
    bool watched, watch_failed; /* fanotify watches the newcomer's file, or refuses to */
    int error;
    bool closing;
    atomic_int worker; /* the thread that looks newcomers up; the kernel sends us requests in its name */
};

/* Returns false, and logs the reason, where this system does not allow it. Then the kernel keeps the locks, for this
 * host alone. Call it before the mount, since the kernel is told at the mount who keeps them. */
bool lock_release_init(struct lock_release *release, uv_loop_t *loop, const struct lock_mount *mount);
/* Call it when the device is closed. */
void lock_release_close(struct lock_release *release);

/* Somebody is about to ask for a lock: unlocks what may be in its way and belongs to an owner that is gone. */
void lock_release_before_lock(struct lock_release *release, const struct kv_request *lock);
/* Ends the locks on this file whose owners are gone or have closed it. */
void lock_release_poll(struct lock_release *release, uint64_t id);
/* A newcomer's grant has been recorded. Answers the request: with 0, or with ENOLCK after giving the lock back, if
 * this mount cannot see when the owner goes. */
void lock_release_add_owner(struct lock_release *release, fuse_req_t req, const struct kv_request *lock);

/* Does the request come from our own thread that looks newcomers up? It has a file of the mount open, so the answer
 * must not take long. `closes` may be NULL. */
static inline bool lock_release_is_worker(const struct lock_release *release, fuse_req_t req)
{
    return release && release->worker && release->worker == fuse_req_ctx(req)->pid;
}

/* The request that gives back what `lock` asks for. */
struct kv_request lock_release_make_unlock(const struct kv_request *lock);
/* Sends an unlock whose answer nobody waits for. */
void lock_release_unlock(struct lock_release *release, const struct kv_request *unlock);

#endif
