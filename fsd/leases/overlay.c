#include "fsd/leases/overlay.h"

#include "fsd/host/proc.h"
#include "kvcore/base/check.h"
#include "kvcore/base/log.h"

#include <stdlib.h>

struct deferred_statfs {
    LIST_ENTRY(deferred_statfs) link;
    struct kernel_request *req;
    struct statvfs stat;
    enum proc_syscall_kind caller;
    uint64_t start_ms;
};

static uint64_t now_ms(const struct overlay *overlay) { return uv_now(overlay->timer.loop); }

static bool is_preparing(const struct overlay *overlay)
{
    return overlay->state == OVERLAY_EXPIRING || overlay->state == OVERLAY_DRAINING;
}

static void expire_name(void *user, uint64_t dir, struct bytes name)
{
    struct overlay *overlay = user;
    overlay->has_failed |= !notifier_expire_entry(overlay->fs->notifier, dir, name);
}

static void abort_preparation(struct overlay *overlay)
{
    overlay->state = OVERLAY_UNDETECTED;
    overlay->fs->caches_entries = true;
    log_warning("cannot expire the kernel's cached names for an overlay: too many names, or out of memory. The overlay "
                "may fail with \"Stale file handle\"; to prevent that, mount kvfs with -o submounts");
}

static void expire_batch(struct overlay *overlay)
{
    struct dentries *dentries = &overlay->fs->dentries;
    overlay->batch_ms = now_ms(overlay);
    overlay->is_last_batch = !dentries_scan(dentries, OVERLAY_BATCH_NAMES, expire_name, overlay);
    if (overlay->has_failed || dentries->incomplete)
        abort_preparation(overlay);
    else if (overlay->is_last_batch) /* the batch may be empty, and only a notification triggers overlay_on_notified */
        notifier_inode(overlay->fs->notifier, FUSE_ROOT_ID, false);
}

static void start_preparation(struct overlay *overlay)
{
    overlay->state = OVERLAY_EXPIRING;
    overlay->has_failed = false;
    overlay->fs->caches_entries = false;
    dentries_start_scan(&overlay->fs->dentries);
    expire_batch(overlay);
}

/* A notification may wait a long time for a directory's lock. In that case mount(2) continues, and the preparation
 * finishes later. */
static bool must_wait(struct overlay *overlay, struct deferred_statfs *statfs)
{
    if (statfs->caller == PROC_SYSCALL_RUNNING) {
        statfs->caller = proc_syscall_classify(statfs->req->caller.pid);
        if (statfs->caller == PROC_SYSCALL_RUNNING)
            return now_ms(overlay) - statfs->start_ms < OVERLAY_CALLER_MS;
        if (statfs->caller == PROC_SYSCALL_MOUNT && overlay->state == OVERLAY_UNDETECTED)
            start_preparation(overlay);
    }
    bool is_stalled = overlay->state == OVERLAY_EXPIRING && now_ms(overlay) - overlay->batch_ms >= FS_GRACE_MS;
    return statfs->caller == PROC_SYSCALL_MOUNT && is_preparing(overlay) && !is_stalled;
}

static void send_deferred(struct deferred_statfs *statfs)
{
    LIST_REMOVE(statfs, link);
    kernel_reply_statfs(statfs->req, &statfs->stat);
    free(statfs);
}

static void on_poll(uv_timer_t *timer)
{
    struct overlay *overlay = timer->data;
    if (overlay->state == OVERLAY_DRAINING && clock_now_ms() >= overlay->fs->dentries.negatives_expire_ms) {
        CHECK(!overlay->fs->caches_entries); /* without epochs, a stuck recall could not invalidate a new name */
        overlay->state = OVERLAY_READY;
        overlay->end_epochs(overlay->user);
    }
    for (struct deferred_statfs *statfs = LIST_FIRST(&overlay->deferred), *next; statfs; statfs = next) {
        next = LIST_NEXT(statfs, link);
        if (!must_wait(overlay, statfs))
            send_deferred(statfs);
    }
    if (!LIST_EMPTY(&overlay->deferred) || overlay->state == OVERLAY_DRAINING)
        uv_timer_start(timer, on_poll, OVERLAY_POLL_MS, 0);
}

static void start_polling(struct overlay *overlay)
{
    if (!uv_is_active((uv_handle_t *)&overlay->timer))
        uv_timer_start(&overlay->timer, on_poll, OVERLAY_POLL_MS, 0);
}

void overlay_init(struct overlay *overlay, uv_loop_t *loop, struct fs *fs, void (*end_epochs)(void *user), void *user)
{
    *overlay = (struct overlay){.fs = fs, .end_epochs = end_epochs, .user = user};
    uv_timer_init(loop, &overlay->timer);
    overlay->timer.data = overlay;
}

void overlay_close(struct overlay *overlay)
{
    for (struct deferred_statfs *statfs = LIST_FIRST(&overlay->deferred), *next; statfs; statfs = next) {
        next = LIST_NEXT(statfs, link);
        send_deferred(statfs);
    }
    uv_close((uv_handle_t *)&overlay->timer, NULL);
}

void overlay_reply_statfs(struct overlay *overlay, struct kernel_request *req, const struct statvfs *stat)
{
    struct deferred_statfs statfs = {
        .req = req, .stat = *stat, .caller = PROC_SYSCALL_RUNNING, .start_ms = now_ms(overlay)};
    struct deferred_statfs *copy = must_wait(overlay, &statfs) ? malloc(sizeof *copy) : NULL;
    if (!copy) {
        kernel_reply_statfs(req, stat);
        return;
    }
    *copy = statfs;
    kernel_request_set_interrupt(req, NULL, NULL); /* the request outlives its struct fs_call */
    LIST_INSERT_HEAD(&overlay->deferred, copy, link);
    start_polling(overlay);
}

void overlay_on_notified(struct overlay *overlay)
{
    if (overlay->state != OVERLAY_EXPIRING)
        return;
    if (!overlay->is_last_batch || overlay->has_failed) {
        expire_batch(overlay);
        return;
    }
    overlay->state = OVERLAY_DRAINING;
    start_polling(overlay);
}

void overlay_on_rename(struct overlay *overlay, const struct fs_dentry *dentry)
{
    if (overlay->state == OVERLAY_EXPIRING)
        expire_name(overlay, dentry->dir, bytes_make(dentry->name, dentry->name_len));
}
