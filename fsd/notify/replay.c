#include "fsd/notify/replay.h"

#include "fsd/cache/logged_path.h"
#include "fsd/coherence/attr_barrier.h"
#include "fsd/keeper/journal.h"
#include "fsd/leases/recalls.h"
#include "fsd/state/subdir.h"
#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/random.h"

#include <stdlib.h>

static void on_timer(uv_timer_t *timer);

static void schedule(struct replay *replay, uint64_t delay_ms)
{
    if (replay->is_running && !replay->step && !replay->awaits_notifier && !uv_is_active((uv_handle_t *)&replay->timer))
        uv_timer_start(&replay->timer, on_timer, delay_ms, 0);
}

static bool may_log(const struct replay *replay, uint64_t *next_ms)
{
    uint64_t now_ms = uv_now(replay->timer.loop);
    if (now_ms < *next_ms)
        return false;
    *next_ms = now_ms + REPLAY_LOG_MS;
    return true;
}

/* --- scans --- */

static int set_path(struct buf *out, struct bytes path)
{
    out->len = 0;
    return buf_append(out, path.data, path.len);
}

static void start_scan(struct replay *replay, enum replay_kind kind, struct bytes path, struct bytes to)
{
    struct replay_scan *scan = &replay->scan;
    const struct lookup_counts *inodes = &replay->fs->inodes;
    const uint64_t root = ROOT_ID;
    scan->kind = kind;
    if (set_path(&scan->path, path) < 0 || set_path(&scan->to, to) < 0 ||
        buf_reserve(&scan->ids, (inodes->count + 1) * sizeof root) < 0) {
        replay->failures++;
        if (may_log(replay, &replay->next_failure_log_ms))
            log_error("notify: cannot raise the events of a directory tree: out of memory");
        return;
    }
    (void)buf_append(&scan->ids, &root, sizeof root);
    for (size_t i = 0; i < inodes->capacity; i++)
        if (inodes->entries[i].id)
            (void)buf_append(&scan->ids, &inodes->entries[i].id, sizeof root);
}

/* The prefix itself may have been created or removed, which concerns the watchers of the directories above it. */
static void start_due_scan(struct replay *replay)
{
    struct replay_scan *scan = &replay->scan;
    struct bytes path = bytes_of(replay->prefix);
    start_scan(replay, scan->is_attrib_due ? REPLAY_ATTRIB : REPLAY_VERIFY, path, path);
    while (scan->is_attrib_due && path.len) {
        replay_queue_add_first(&replay->queue, (struct replay_target){REPLAY_ATTRIB, .path = path});
        path = replay_path_parent(path);
    }
    if (scan->is_attrib_due && replay->prefix[0])
        replay_queue_add_first(&replay->queue, (struct replay_target){REPLAY_ATTRIB, .path = path});
    scan->is_attrib_due = scan->is_verify_due = false;
}

/* Returns the inode's last known path, whose `data` is NULL if there is none. */
static struct bytes find_path(const struct fs *fs, uint64_t id, char out[KEY_BYTES_MAX])
{
    if (id == ROOT_ID)
        return bytes_of("");
    if (fs->find_key) {
        int len = fs->find_key(fs->find_key_user, id, out);
        return len > 0 ? bytes_make(out, (size_t)len) : (struct bytes){0};
    }
    logged_path_find_relative(&fs->dentries, id, out, KEY_BYTES_MAX);
    return out[0] ? bytes_of(out + strlen("./")) : (struct bytes){0};
}

static bool is_below(const struct buf *dir, struct bytes path) { return subdir_strip(buf_bytes(dir), &path); }

/* Returns whether the scan covers its next inode, whose step is then the first in the queue. */
static bool continue_scan(struct replay *replay)
{
    struct replay_scan *scan = &replay->scan;
    char text[KEY_BYTES_MAX];
    uint64_t id;
    scan->ids.len -= sizeof id;
    memcpy(&id, scan->ids.data + scan->ids.len, sizeof id);
    if (!scan->ids.len)
        buf_close(&scan->ids);
    if (!fs_kernel_has_inode(replay->fs, id))
        return false;
    struct bytes path = find_path(replay->fs, id, text);
    if (path.data && !is_below(&scan->path, path) && !is_below(&scan->to, path))
        return false;
    replay_queue_add_first(&replay->queue,
                           (struct replay_target){path.data ? scan->kind : REPLAY_SELF, .id = id, .path = path});
    return true;
}

static void handle_overflow(struct replay *replay)
{
    replay->overflows++;
    replay->queue.has_overflowed = false;
    replay_queue_clear(&replay->queue);
    replay->scan.is_attrib_due = true;
    if (may_log(replay, &replay->next_overflow_log_ms))
        log_warning("notify: changes arrive faster than their events can be raised, so watchers get only IN_ATTRIB for "
                    "some; choose a prefix without busy directories");
}

/* --- steps --- */

/* A path fails with ESTALE while the kernel cannot move the dentry of a renamed directory. A rename holds the lock
 * that this needs, so it leaves the retries to its successors. */
static enum replay_result classify(const struct replay_target *target, int error)
{
    if (error == -ESTALE && target->kind != REPLAY_SELF && target->kind != REPLAY_MOVE)
        return target->stale_attempts < REPLAY_STALE_ATTEMPTS_MAX ? REPLAY_POSTPONED : REPLAY_FAILED;
    if (error == -EAGAIN && target->kind == REPLAY_MODIFY && target->early_attempts <= REPLAY_EARLY_ATTEMPTS_MAX)
        return REPLAY_TOO_EARLY;
    switch (-error) {
    case 0:
        return REPLAY_DONE;
    case ENOENT:
    case ENOTDIR:
    case EISDIR:
    case ESTALE:
    case ELOOP: /* a symlink has replaced a directory of the path */
    case EXDEV: /* a nested mount hides the path */
        return REPLAY_SUPERSEDED;
    case EACCES:
    case EPERM:
    case EBUSY:
        return REPLAY_DENIED;
    case ENOMEM: /* the worker's deadline (fs_is_worker) */
    case EAGAIN:
    case EINTR:
    case ETIMEDOUT:
    case ENOTCONN:
        return REPLAY_POSTPONED;
    default:
        return REPLAY_FAILED;
    }
}

static const char *describe_failure(int error)
{
    return error == -ENODEV   ? "kvfs cannot see its mount point"
           : error == -ESRCH  ? "the device was mounted in another PID namespace"
           : error == -ENOSYS ? "kvfs needs /proc and the system call openat2"
                              : error_text(error);
}

static void finish_step(struct replay *replay, struct replay_step *step, int error)
{
    if (replay_queue_finish(&replay->queue, step, classify(&step->target, error)))
        return;
    replay->failures++;
    if (may_log(replay, &replay->next_failure_log_ms))
        log_error("notify: cannot raise an event: %s; see INOTIFY in kvfs(8)", describe_failure(error));
}

static void on_work(uv_work_t *work) { replay_worker_run(&container_of(work, struct replay, work)->gate.worker); }

static void on_worked(uv_work_t *work, int status)
{
    struct replay *replay = container_of(work, struct replay, work);
    struct replay_step *step = replay->step;
    (void)status;
    replay->step = NULL;
    if (!replay->is_running) {
        free(step);
        return;
    }
    int error = replay_gate_end(&replay->gate);
    step->target.stale_attempts += error == -ESTALE;
    step->target.early_attempts += error == -EAGAIN;
    enum replay_result result = classify(&step->target, error);
    uint64_t delay_ms = result == REPLAY_TOO_EARLY ? 1u << (step->target.early_attempts - 1) : 0;
    finish_step(replay, step, error);
    schedule(replay, result == REPLAY_POSTPONED ? REPLAY_RETRY_MS : delay_ms);
}

/* Only an inode that the kernel has can be watched. An alias must have the inode's exact type, and would replace the
 * dentry of a directory that still has a name. */
static int prepare_self(struct fs *fs, struct replay_target *target)
{
    target->is_dir = lookup_counts_has_flag(&fs->inodes, target->id, LOOKUP_DIRECTORY);
    bool may_have_alias = target->is_dir ? lookup_counts_is_unlinked(&fs->inodes, target->id)
                                         : attr_barrier_state(fs->barrier, target->id)->is_file;
    return may_have_alias ? kernel_notify_attrs(fs->conn, ino_of_id(target->id)) : -ENOENT;
}

/* Returns an error if the step must not run. */
static int prepare_step(struct fs *fs, struct replay_target *target)
{
    if (target->kind == REPLAY_SELF)
        return prepare_self(fs, target);
    /* A replayed name loses its dentry, on which an overlay or a nested mount may depend. A nested mount that is only
     * detected does not count, because watchers on such a mount rely on these events. */
    bool pins_dentries = fs->submounts || (fs->recalls && fs->recalls->stacked.has_overlay);
    bool is_name = target->kind == REPLAY_CREATE || target->kind == REPLAY_DELETE || target->kind == REPLAY_MOVE;
    return is_name && pins_dentries ? -EBUSY : 0;
}

static void start_step(struct replay *replay, struct replay_step *step)
{
    int error = prepare_step(replay->fs, &step->target);
    if (step->target.kind == REPLAY_SCAN && replay->scan.ids.len)
        replay->scan.is_attrib_due = true;
    else if (step->target.kind == REPLAY_SCAN)
        start_scan(replay, REPLAY_ATTRIB, step->target.path, step->target.to);
    if (error || step->target.kind == REPLAY_SCAN) {
        finish_step(replay, step, error);
        return;
    }
    replay->steps++;
    replay->step = step;
    replay_gate_begin(&replay->gate, replay->fs, &step->target);
    CHECK(uv_queue_work(replay->timer.loop, &replay->work, on_work, on_worked) == 0);
}

/* Continues until a step needs the worker. A scan and the queue take turns, so that neither starves the other. */
static void advance(struct replay *replay)
{
    const struct replay_scan *scan = &replay->scan;
    for (int i = 0; !replay->step && !replay->is_paused && i < REPLAY_BATCH_STEPS; i++) {
        if (replay->queue.has_overflowed)
            handle_overflow(replay);
        if (!scan->ids.len && (scan->is_attrib_due || scan->is_verify_due))
            start_due_scan(replay);
        if (scan->ids.len && (!replay->queue.bytes || replay->steps % 2) && !continue_scan(replay))
            continue;
        struct replay_step *step = replay_queue_take(&replay->queue);
        if (step)
            start_step(replay, step);
        else if (!scan->ids.len)
            return;
    }
    schedule(replay, 1); /* without a delay, libuv would run the timer again before any I/O */
}

/* A worker that waits for the server would keep the mount busy. An embedded store sends its events before the
 * notifier has invalidated the kernel's caches. */
static void on_timer(uv_timer_t *timer)
{
    struct replay *replay = container_of(timer, struct replay, timer);
    struct fs *fs = replay->fs;
    bool has_old_thread = replay_gate_poll_old_thread(&replay->gate, fs);
    if (has_old_thread || (replay->prefix && !backend_connected(fs->backend)))
        schedule(replay, REPLAY_RETRY_MS);
    else if (replay->prefix && notifier_is_busy(fs->notifier))
        replay->awaits_notifier = true;
    else if (replay->prefix)
        advance(replay);
}

/* --- events --- */

static void on_event(struct change_feed *feed, const struct event *event, bool is_own)
{
    struct replay *replay = container_of(feed, struct replay, feed);
    replay_queue_add_event(&replay->queue, event, is_own);
    schedule(replay, 0);
}

static void on_feed_start(struct change_feed *feed)
{
    struct replay *replay = container_of(feed, struct replay, feed);
    replay->scan.is_attrib_due = true;
    schedule(replay, 0);
}

void replay_on_unlinked(struct fs *fs, uint64_t id)
{
    if (!fs->replay->prefix || !fs->replay->is_running)
        return;
    replay_queue_add(&fs->replay->queue, (struct replay_target){REPLAY_SELF, .id = id});
    schedule(fs->replay, 0);
}

void replay_on_leases(struct fs *fs)
{
    if (!fs->replay->prefix || !fs->replay->is_running)
        return;
    fs->replay->scan.is_verify_due = true;
    schedule(fs->replay, 0);
}

void replay_on_notified(struct fs *fs)
{
    struct replay *replay = fs->replay;
    if (!replay->awaits_notifier || !replay->is_running)
        return;
    replay->awaits_notifier = false;
    advance(replay);
}

/* --- lifecycle --- */

void replay_enable(struct fs *fs, const char *prefix, const uint64_t *store_index)
{
    struct replay *replay = fs->replay;
    replay->prefix = prefix;
    replay->own_writes.store_index = store_index;
    replay->feed =
        (struct change_feed){.fs = fs, .prefix = bytes_of(prefix), .on_event = on_event, .on_start = on_feed_start};
    replay_queue_init(&replay->queue, random_nonzero());
    fs->own_writes = &replay->own_writes;
    fs->no_negative_dentries = true; /* the removal of such a name would fail without a lookup */
}

void replay_start(struct fs *fs, uv_loop_t *loop)
{
    struct replay *replay = fs->replay;
    replay->fs = fs;
    replay->is_running = true;
    replay->gate.old_thread = fs->journal ? (int)fs->journal->header->replay_thread : 0;
    CHECK(uv_timer_init(loop, &replay->timer) == 0);
    if (replay->gate.old_thread)
        schedule(replay, 0);
    if (!replay->prefix)
        return;
    if (fs->journal && fs->journal->header->restarts)
        log_info("notify: watchers get IN_ATTRIB for the changes during the restart");
    change_feed_start(&replay->feed, loop);
}

void replay_pause(struct fs *fs, bool is_paused) { fs->replay->is_paused = is_paused; }

void replay_stop(struct fs *fs)
{
    struct replay *replay = fs->replay;
    if (!replay->is_running)
        return;
    replay->is_running = false;
    uv_close((uv_handle_t *)&replay->timer, NULL);
    if (replay->prefix)
        change_feed_stop(&replay->feed);
}

void replay_close(struct fs *fs)
{
    struct replay *replay = fs->replay;
    replay_queue_clear(&replay->queue);
    change_feed_close(&replay->feed);
    own_writes_close(&replay->own_writes);
    buf_close(&replay->scan.ids);
    buf_close(&replay->scan.path);
    buf_close(&replay->scan.to);
}
