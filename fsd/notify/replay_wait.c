#include "fsd/notify/replay_wait.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/deferred_requests.h"
#include "fsd/host/proc.h"
#include "fsd/notify/replay.h"

#include <sys/param.h>

/* Returns when to check the request again, or 0 if it may run. */
static unsigned choose_delay_ms(struct fs *fs, const struct deferred_request *getattr)
{
    int64_t now_ms = clock_now_ms();
    const struct new_dir *dir = new_dirs_find(&fs->new_dirs, id_of_ino(getattr->header.nodeid), now_ms);
    if (!dir)
        return 0;
    bool is_idle = now_ms - MAX(dir->changed_ms, fs->replay->progress_ms) >= REPLAY_WAIT_IDLE_MS;
    if (is_idle || !replay_expects_dir_event(fs->replay, dir)) {
        new_dirs_remove(&fs->new_dirs, dir->id);
        return 0;
    }
    pid_t thread = getattr->req->caller.pid;
    switch (fs->barrier->doubts_thread_ids ? PROC_SYSCALL_UNKNOWN : proc_syscall_classify(thread)) {
    case PROC_SYSCALL_RUNNING: /* the caller is about to block */
        return 1;
    case PROC_SYSCALL_CHDIR:
        return REPLAY_WAIT_POLL_MS;
    case PROC_SYSCALL_UNKNOWN:
        return now_ms - dir->changed_ms < REPLAY_WAIT_UNKNOWN_MS ? REPLAY_WAIT_POLL_MS : 0;
    default:
        return 0;
    }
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
    if (!lookup_counts_has_flag(&fs->inodes, id_of_ino(req->ino), LOOKUP_DIRECTORY))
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
