#include "fsd/notify/replay_wait.h"

#include "fsd/coherence/deferred_requests.h"
#include "fsd/host/proc.h"
#include "fsd/notify/replay.h"

static bool must_wait(struct fs *fs, uint64_t id)
{
    const struct new_dir *dir = new_dirs_find(&fs->new_dirs, id, clock_now_ms());
    if (!dir)
        return false;
    if (replay_expects_dir_event(fs->replay, id, dir->changed_ns))
        return true;
    new_dirs_remove(&fs->new_dirs, id);
    return false;
}

/* A rename checks the permissions of the directory that it moves, under the lock that the event needs. */
static void on_due(struct fs *fs, struct deferred_request *getattr)
{
    bool may_hold_lock = proc_syscall_classify(getattr->req->caller.pid) == PROC_SYSCALL_NAME_CHANGE;
    if (must_wait(fs, id_of_ino(getattr->header.nodeid)) && !may_hold_lock)
        deferred_requests_add(getattr, REPLAY_WAIT_POLL_MS, on_due);
    else
        deferred_requests_resume(fs, getattr);
}

bool replay_wait_defer(struct kernel_request *req, const struct fuse_in_header *message)
{
    struct fs *fs = fs_of(req);
    if (req->opcode != FUSE_GETATTR || !fs->own_writes)
        return false;
    if (deferred_requests_has_passed(req, DEFERRED_REPLAY_WAIT))
        return false;
    if (fs_is_worker(fs, req->caller.pid)) /* the event may be waiting for this worker */
        return false;
    if (!must_wait(fs, id_of_ino(req->ino)))
        return false;
    struct deferred_request getattr = deferred_requests_copy(DEFERRED_REPLAY_WAIT, req, message);
    deferred_requests_add(&getattr, REPLAY_WAIT_POLL_MS, on_due);
    return true;
}
