#include "fsd/notify/replay_wait.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/deferred_requests.h"
#include "fsd/host/proc.h"
#include "fsd/notify/replay.h"

#include <sys/param.h>

static bool may_get_event(struct fs *fs, uint64_t id)
{
    const struct new_dir *dir = new_dirs_find(&fs->new_dirs, id, clock_now_ms());
    if (!dir)
        return false;
    if (replay_expects_dir_event(fs->replay, id, dir->changed_ns))
        return true;
    new_dirs_remove(&fs->new_dirs, id);
    return false;
}

/* Returns when to check the request again, or 0 if it may run. */
static unsigned choose_delay_ms(struct fs *fs, const struct deferred_request *getattr)
{
    if (!may_get_event(fs, id_of_ino(getattr->header.nodeid)))
        return 0;
    if (clock_now_ms() - MAX(getattr->since_ms, fs->replay->progress_ms) >= REPLAY_WAIT_IDLE_MS)
        return 0;
    if (fs->barrier->doubts_thread_ids)
        return REPLAY_WAIT_POLL_MS;
    enum proc_syscall_kind call = proc_syscall_classify(getattr->req->caller.pid);
    if (call == PROC_SYSCALL_RUNNING) /* the caller is about to block */
        return 1;
    return call == PROC_SYSCALL_CHDIR || call == PROC_SYSCALL_UNKNOWN ? REPLAY_WAIT_POLL_MS : 0;
}

static void on_due(struct fs *fs, struct deferred_request *getattr)
{
    unsigned delay_ms = choose_delay_ms(fs, getattr);
    if (delay_ms)
        deferred_requests_add(getattr, delay_ms, on_due);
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
    struct deferred_request getattr = deferred_requests_copy(DEFERRED_REPLAY_WAIT, req, message);
    unsigned delay_ms = choose_delay_ms(fs, &getattr);
    if (delay_ms)
        deferred_requests_add(&getattr, delay_ms, on_due);
    return delay_ms > 0;
}
