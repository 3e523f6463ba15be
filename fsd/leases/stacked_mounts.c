#include "fsd/leases/stacked_mounts.h"

#include "fsd/coherence/revalidations.h"
#include "fsd/coherence/timed_names.h"
#include "fsd/host/mountinfo.h"
#include "fsd/host/proc.h"
#include "fsd/keeper/records.h"
#include "fsd/leases/lease_wait.h"
#include "kvcore/base/check.h"
#include "kvcore/base/log.h"

#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

struct deferred_statfs {
    LIST_ENTRY(deferred_statfs) link;
    struct kernel_request *req;
    struct statvfs stat;
    enum proc_syscall_kind caller;
    uint64_t start_ms;
};

struct mount_scan {
    uv_work_t work; /* must be first; its data is the struct stacked_mounts, or NULL once that is closed */
    char device_number[sizeof((struct fs *)0)->device_number];
    bool in_all_namespaces;
    pid_t result; /* of mountinfo_find_nested */
    uint64_t cpu_us;
};

static void on_timer(uv_timer_t *timer);

static uint64_t now_ms(const struct stacked_mounts *stacked) { return uv_now(stacked->timer.loop); }

static void start_timer(struct stacked_mounts *stacked)
{
    unsigned delay_ms = LIST_EMPTY(&stacked->deferred) ? STACKED_SLOW_POLL_MS : STACKED_POLL_MS;
    if (!uv_is_active((uv_handle_t *)&stacked->timer) || uv_timer_get_due_in(&stacked->timer) > delay_ms)
        uv_timer_start(&stacked->timer, on_timer, delay_ms, 0);
}

/* --- the end of epochs --- */

static void expire_name(void *user, uint64_t dir, struct bytes name)
{
    struct stacked_mounts *stacked = user;
    stacked->has_failed |= !notifier_expire_entry(stacked->fs->notifier, dir, name);
}

static void abort_preparation(struct stacked_mounts *stacked)
{
    stacked->state = STACKED_UNDETECTED;
    stacked->has_overlay = false;
    stacked->must_scan = !stacked->fs->dentries.incomplete;
    stacked->full_scan_ms = stacked->must_scan ? 0 : UINT64_MAX;
    stacked->fs->caches_entries = true;
    log_warning("cannot expire the kernel's cached names: too many names, or out of memory. A nested mount may "
                "disappear, and an overlay may fail with \"Stale file handle\"; to prevent that, mount kvfs with -o "
                "submounts");
}

static void expire_batch(struct stacked_mounts *stacked)
{
    struct dentries *dentries = &stacked->fs->dentries;
    stacked->is_paused = lease_wait_has_locked_dir(stacked->fs); /* the recalls of other shards need the notifier */
    if (stacked->is_paused) {
        start_timer(stacked);
        return;
    }
    stacked->step_ms = now_ms(stacked);
    stacked->is_last_batch = !dentries_scan(dentries, STACKED_BATCH_NAMES, expire_name, stacked);
    if (stacked->has_failed || dentries->incomplete)
        abort_preparation(stacked);
    else if (stacked->is_last_batch) /* the batch may be empty, and the next step needs a notification */
        notifier_inode(stacked->fs->notifier, FUSE_ROOT_ID, false);
}

static void start_preparation(struct stacked_mounts *stacked)
{
    if (stacked->state != STACKED_UNDETECTED)
        return;
    stacked->state = STACKED_APPLYING;
    stacked->step_ms = now_ms(stacked) + STACKED_APPLY_MS;
    stacked->fs->caches_entries = false;
    start_timer(stacked);
}

static bool awaits_replies(struct stacked_mounts *stacked)
{
    if (now_ms(stacked) < stacked->step_ms)
        return revalidations_has_any(stacked->fs);
    if (!sent_replies_await(&stacked->fs->sent_replies, SENT_REVALIDATION))
        return false;
    if (lease_wait_has_locked_dir(stacked->fs)) /* the thread may be waiting for a page of the unreachable shard */
        stacked->outage_ms = now_ms(stacked);
    if (now_ms(stacked) < MAX(stacked->step_ms, stacked->outage_ms) + STACKED_STALL_MS_MAX)
        return true;
    log_warning("a thread has been blocked since its last lookup, so the name that it has looked up may stay stale; "
                "to prevent that, mount kvfs with -o submounts");
    return false;
}

static void start_expiry(struct stacked_mounts *stacked)
{
    stacked->state = STACKED_EXPIRING;
    stacked->has_failed = stacked->is_last_batch = false;
    dentries_start_scan(&stacked->fs->dentries);
    expire_batch(stacked);
}

static void record_state(const struct stacked_mounts *stacked)
{
    struct journal *journal = stacked->fs->journal;
    if (stacked->state != STACKED_READY || !journal)
        return;
    uint32_t others = journal->header->flags & ~(uint32_t)JOURNAL_LACKS_OVERLAY;
    journal->header->flags = others | JOURNAL_EPOCHS_ENDED | (stacked->has_overlay ? 0 : JOURNAL_LACKS_OVERLAY);
}

static void end_epochs(struct stacked_mounts *stacked)
{
    struct fs *fs = stacked->fs;
    CHECK(!fs->caches_entries); /* without epochs, a stuck recall could not invalidate a new name */
    stacked->state = STACKED_READY;
    fs->uses_epochs = false;
    fs->notifier->no_epochs = true;
    fs->timed_names->is_enabled = fs_records_dentries(fs);
    revalidations_clear(fs);
    record_state(stacked);
    if (fs->timed_names->is_enabled)
        log_info("%s: the kernel caches each name only for %d ms from now on",
                 stacked->has_overlay ? "an overlay uses this mount as a layer" : "this mount contains a nested mount",
                 TIMED_NAMES_MS);
}

void stacked_mounts_on_notified(struct stacked_mounts *stacked)
{
    if (stacked->state != STACKED_EXPIRING)
        return;
    if (!stacked->is_last_batch || stacked->has_failed) {
        expire_batch(stacked);
        return;
    }
    stacked->state = STACKED_DRAINING;
    start_timer(stacked);
}

void stacked_mounts_on_rename(struct stacked_mounts *stacked, const struct fs_dentry *dentry)
{
    if (stacked->state == STACKED_EXPIRING)
        expire_name(stacked, dentry->dir, fs_dentry_name(dentry));
}

bool stacked_mounts_inherit(struct stacked_mounts *stacked)
{
    uint32_t flags = stacked->fs->journal ? stacked->fs->journal->header->flags : 0;
    if (!(flags & JOURNAL_EPOCHS_ENDED))
        return false;
    stacked->state = STACKED_READY;
    stacked->has_overlay = !(flags & JOURNAL_LACKS_OVERLAY);
    return true;
}

/* --- nested mounts --- */

static void run_scan(uv_work_t *work)
{
    struct mount_scan *scan = (struct mount_scan *)work;
    uint64_t start_us = proc_thread_cpu_us();
    scan->result = mountinfo_find_nested(scan->device_number, scan->in_all_namespaces);
    scan->cpu_us = proc_thread_cpu_us() - start_us;
}

static void on_scanned(uv_work_t *work, int status)
{
    struct stacked_mounts *stacked = work->data;
    const struct mount_scan scan = *(struct mount_scan *)work;
    (void)status;
    free(work);
    if (!stacked)
        return;
    stacked->scan = NULL;
    stacked->must_scan |= scan.result < 0;
    if (scan.in_all_namespaces)
        stacked->full_scan_ms = now_ms(stacked) + scan.cpu_us * STACKED_SCAN_SHARE / 1000;
    if (scan.result <= 0)
        return;
    log_info("another file system is mounted inside this mount; `findmnt --task %d` shows it", (int)scan.result);
    start_preparation(stacked);
}

void stacked_mounts_poll(struct stacked_mounts *stacked)
{
    if (!stacked->fs->caches_entries || stacked->scan)
        return;
    stacked->must_scan |= mountinfo_has_changed(&stacked->mountinfo_fd);
    bool is_full_scan_due = now_ms(stacked) >= stacked->full_scan_ms;
    struct mount_scan *scan =
        stacked->must_scan || (is_full_scan_due && stacked->mountinfo_fd >= 0) ? calloc(1, sizeof *scan) : NULL;
    if (!scan)
        return;
    stacked->must_scan = false;
    stacked->scan = scan;
    scan->work.data = stacked;
    scan->in_all_namespaces = is_full_scan_due;
    memcpy(scan->device_number, stacked->fs->device_number, sizeof scan->device_number);
    CHECK(uv_queue_work(stacked->timer.loop, &scan->work, run_scan, on_scanned) == 0);
}

/* --- overlays --- */

/* A notification may wait a long time for a directory's lock. In that case mount(2) continues, and the preparation
 * finishes later. */
static bool must_wait(struct stacked_mounts *stacked, struct deferred_statfs *statfs)
{
    if (statfs->caller == PROC_SYSCALL_RUNNING) {
        statfs->caller = proc_syscall_classify(statfs->req->caller.pid);
        if (statfs->caller == PROC_SYSCALL_RUNNING)
            return now_ms(stacked) - statfs->start_ms < STACKED_CALLER_MS;
        if (statfs->caller == PROC_SYSCALL_MOUNT) {
            stacked->has_overlay = true;
            start_preparation(stacked);
            record_state(stacked);
        }
    }
    if (statfs->caller != PROC_SYSCALL_MOUNT || stacked->state == STACKED_UNDETECTED || stacked->state == STACKED_READY)
        return false;
    return stacked->state == STACKED_DRAINING || now_ms(stacked) < stacked->step_ms + FS_GRACE_MS;
}

static void send_deferred(struct deferred_statfs *statfs)
{
    LIST_REMOVE(statfs, link);
    kernel_reply_statfs(statfs->req, &statfs->stat);
    free(statfs);
}

void stacked_mounts_reply_statfs(struct stacked_mounts *stacked, struct kernel_request *req, const struct statvfs *stat)
{
    struct deferred_statfs statfs = {
        .req = req, .stat = *stat, .caller = PROC_SYSCALL_RUNNING, .start_ms = now_ms(stacked)};
    /* The option notify must know of an overlay even if a nested mount has ended the epochs. */
    bool detects = stacked->fs->uses_epochs || (stacked->state == STACKED_READY && !stacked->has_overlay);
    struct deferred_statfs *copy = detects && must_wait(stacked, &statfs) ? malloc(sizeof *copy) : NULL;
    if (!copy) {
        kernel_reply_statfs(req, stat);
        return;
    }
    *copy = statfs;
    kernel_request_set_interrupt(req, NULL, NULL); /* the request outlives its struct fs_call */
    LIST_INSERT_HEAD(&stacked->deferred, copy, link);
    start_timer(stacked);
}

/* --- the timer --- */

static void on_timer(uv_timer_t *timer)
{
    struct stacked_mounts *stacked = timer->data;
    if (stacked->state == STACKED_APPLYING && !awaits_replies(stacked))
        start_expiry(stacked);
    else if (stacked->is_paused)
        expire_batch(stacked);
    if (stacked->state == STACKED_DRAINING && clock_now_ms() >= stacked->fs->dentries.negatives_expire_ms)
        end_epochs(stacked);
    for (struct deferred_statfs *statfs = LIST_FIRST(&stacked->deferred), *next; statfs; statfs = next) {
        next = LIST_NEXT(statfs, link);
        if (!must_wait(stacked, statfs))
            send_deferred(statfs);
    }
    if (!LIST_EMPTY(&stacked->deferred) || stacked->state == STACKED_APPLYING || stacked->state == STACKED_DRAINING)
        start_timer(stacked);
}

void stacked_mounts_init(struct stacked_mounts *stacked, uv_loop_t *loop, struct fs *fs)
{
    *stacked = (struct stacked_mounts){.fs = fs, .mountinfo_fd = -1};
    uv_timer_init(loop, &stacked->timer);
    stacked->timer.data = stacked;
}

void stacked_mounts_close(struct stacked_mounts *stacked)
{
    for (struct deferred_statfs *statfs = LIST_FIRST(&stacked->deferred), *next; statfs; statfs = next) {
        next = LIST_NEXT(statfs, link);
        send_deferred(statfs);
    }
    if (stacked->scan)
        stacked->scan->work.data = NULL;
    if (stacked->mountinfo_fd >= 0)
        close(stacked->mountinfo_fd);
    uv_close((uv_handle_t *)&stacked->timer, NULL);
}
