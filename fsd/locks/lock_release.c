#include "fsd/locks/lock_release.h"

#include "fsd/host/mountinfo.h"
#include "fsd/host/proc_fd.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/log.h"

#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/fanotify.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

enum { EVENTS_BYTES = 4096, RECHECK_MS = 1, PERIOD_MS = 1000 / LOCK_OWNER_PARTS };

/* --- unlocking --- */

static void on_unlocked(struct kv_call *call, const struct kv_reply *reply)
{
    (void)reply;
    free(call);
}

/* The call has no deadline, because retrying an unlock later could release a newer lock. */
static void send_unlock(struct lock_release *release, const struct kv_request *unlock)
{
    struct kv_call *call = release->closing ? NULL : malloc(sizeof *call);
    if (release->closing)
        return; /* ending the session releases all its locks */
    if (!call) {
        log_error("cannot unlock a file: out of memory; it stays locked until the file system is unmounted");
        return;
    }
    lock_calls_record_unlock(&release->lock_calls, unlock);
    *call = (struct kv_call){.on_reply = on_unlocked, .no_deadline = true};
    if (backend_submit(release->mount.backend, unlock, call))
        free(call);
}

/* A lock request in flight is marked at once, so that it is sent again after the delayed unlock. */
static bool delay_unlock(struct lock_release *release, const struct kv_request *unlock)
{
    if (release->closing || !release->mount.delay_unlock || !release->mount.delay_unlock(release->mount.user, unlock))
        return false;
    lock_calls_record_unlock(&release->lock_calls, unlock);
    return true;
}

void lock_release_unlock(struct lock_release *release, const struct kv_request *unlock)
{
    if (!delay_unlock(release, unlock))
        send_unlock(release, unlock);
}

void lock_release_resume_unlock(struct lock_release *release, const struct kv_request *unlock)
{
    if (release->closing)
        return;
    held_locks_record(&release->held, unlock);
    send_unlock(release, unlock);
}

void lock_release_end_lock(struct lock_release *release, const struct kv_request *unlock)
{
    if (!delay_unlock(release, unlock))
        lock_release_resume_unlock(release, unlock);
}

struct kv_request lock_release_make_unlock(const struct kv_request *lock)
{
    struct kv_request unlock = *lock;
    unlock.op = KV_OP_UNLOCK;
    unlock.options &= kv_op_info(KV_OP_UNLOCK)->options;
    return unlock;
}

/* --- closed owners --- */

static void on_owner_closed(void *release, const struct tracked_owner *owner)
{
    for (int record = 0; record < 2; record++) {
        struct kv_request unlock = {.op = KV_OP_UNLOCK,
                                    .options = KV_OPT_KIND | KV_OPT_OWNER,
                                    .inode = kv_ref_id(owner->id),
                                    .name = bytes_of(record ? "posix" : "flock"),
                                    .owner = owner->number};
        if (owner->has_locks[record])
            lock_release_end_lock(release, &unlock);
    }
}

/* --- events --- */

/* Returns the id of the closed inode, or 0. The event contains a FUSE file handle (fuse_encode_fh): the inode number,
 * high half first, and the generation. */
static uint64_t id_of_event(const struct fanotify_event_metadata *event)
{
    const struct fanotify_event_info_fid *info = (const void *)(event + 1);
    const struct file_handle *handle = (const void *)info->handle;
    uint32_t halves[2];
    if (event->event_len < sizeof *event + sizeof *info + sizeof *handle + sizeof halves ||
        info->hdr.info_type != FAN_EVENT_INFO_TYPE_FID || handle->handle_bytes < sizeof halves)
        return 0;
    memcpy(halves, handle->f_handle, sizeof halves);
    return id_of_ino((uint64_t)halves[0] << 32 | halves[1]);
}

static void on_recheck(uv_timer_t *timer);

static void check_closed(struct lock_release *release)
{
    if (lock_owners_check_closed(&release->owners))
        uv_timer_start(&release->recheck_timer, on_recheck, RECHECK_MS, 0);
}

static void on_recheck(uv_timer_t *timer) { check_closed(timer->data); }

/* The event has the closing process's id only if kvfs runs as root. A close by kvfs itself, which briefly had a
 * duplicate of the descriptor, is treated as a close by an unknown process. If the event queue overflows, the periodic
 * check finds the missed closes. */
static void read_events(struct lock_release *release)
{
    char events[EVENTS_BYTES] __attribute__((aligned(8)));
    ssize_t len;
    while ((len = read(release->group, events, sizeof events)) > 0) {
        const struct fanotify_event_metadata *event = (const void *)events;
        for (; FAN_EVENT_OK(event, len); event = FAN_EVENT_NEXT(event, len))
            lock_owners_on_close(&release->owners, id_of_event(event),
                                 event->pid == getpid() ? 0 : (uint32_t)event->pid);
    }
    check_closed(release);
}

static void on_period(uv_timer_t *timer)
{
    struct lock_release *release = timer->data;
    lock_owners_check_next(&release->owners, release->has_unwatched_files);
    if (!release->owners.count)
        uv_timer_stop(timer);
}

static void on_event(uv_poll_t *poll, int status, int events)
{
    (void)status;
    (void)events;
    read_events(poll->data);
}

/* --- new owners --- */

/* An owner that was granted its first lock on a file and is waiting for the reply. */
struct new_owner {
    struct kernel_request *req;
    struct kv_request lock;
    struct tracked_owner *owner;
    struct new_owner *next;
};

/* Makes fanotify report closes of the file. This fails for FUSE files before Linux 6.8, if the user has too many marks,
 * or if kvfs may not read the file. */
static void watch_file(struct lock_release *release, int fd)
{
    release->watch_failed =
        !release->watched && fanotify_mark(release->group, FAN_MARK_ADD | FAN_MARK_EVICTABLE, FAN_CLOSE, fd, NULL) < 0;
}

/* Fills in the first new owner. The poll(2) matters for the first file of a mount: the kernel then sends FUSE_POLL, and
 * must not do so while it holds the lock of the epoll instance, on which the event loop may block. */
static int track_owner(struct lock_release *release, int fd, const struct proc_fd_call *call)
{
    struct tracked_owner *owner = release->first->owner;
    if (!owner->process || call->command == F_OFD_SETLK || call->command == F_OFD_SETLKW) {
        owner->process = 0;
        poll(&(struct pollfd){.fd = fd}, 1, 0);
        return lock_owners_track_fd(&release->owners, owner, fd);
    }
    owner->fd = call->fd;
    owner->device = release->device;
    owner->is_mapped = proc_fd_is_mapped(owner->process, owner->device, owner->id);
    return 0;
}

/* Closes a descriptor that does not refer to the locked file, because another thread of the process has reused its
 * number. The close may block indefinitely in another file system, so it runs in a thread of its own. */
static void *close_foreign_fd(void *fd)
{
    close((int)(intptr_t)fd);
    return NULL;
}

static void close_in_background(int fd)
{
    pthread_attr_t detached;
    pthread_t thread;
    pthread_attr_init(&detached);
    pthread_attr_setdetachstate(&detached, PTHREAD_CREATE_DETACHED);
    if (pthread_create(&thread, &detached, close_foreign_fd, (void *)(intptr_t)fd))
        log_error("cannot start a thread to close a file of another file system; the file stays open");
    pthread_attr_destroy(&detached);
}

static bool is_locked_file(struct lock_release *release, int fd)
{
    struct statx file;
    return statx(fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_INO, &file) == 0 &&
           makedev(file.stx_dev_major, file.stx_dev_minor) == release->device &&
           file.stx_ino == release->first->owner->id;
}

/* Inspects the first new owner. Runs in a worker thread, because it causes FUSE requests that the loop must serve. */
static void on_work(uv_work_t *work)
{
    struct lock_release *release = work->data;
    struct proc_fd_call call;
    release->worker = gettid();
    if (!release->device)
        release->device = mountinfo_stat_device(release->mount.mountpoint);
    int fd = proc_fd_duplicate(release->thread, &call);
    release->error = fd < 0 ? fd : 0;
    if (fd >= 0 && !is_locked_file(release, fd)) {
        release->error = -EBADF;
        close_in_background(fd);
    } else if (fd >= 0) {
        watch_file(release, fd);
        release->error = track_owner(release, fd, &call);
        close(fd);
    }
}

static struct new_owner *pop_pending(struct lock_release *release)
{
    struct new_owner *pending = release->first;
    release->first = pending->next;
    if (!release->first)
        release->last = &release->first;
    return pending;
}

static void new_owner_free(struct new_owner *pending)
{
    free(pending->owner);
    free(pending);
}

/* If the owner is already tracked, because another of its threads locked first, merges the locks and returns true. */
static bool merge_if_tracked(struct lock_release *release, const struct new_owner *pending)
{
    struct tracked_owner *same = lock_owners_find(&release->owners, pending->owner->id, pending->owner->number);
    if (!same)
        return false;
    same->has_locks[false] |= pending->owner->has_locks[false];
    same->has_locks[true] |= pending->owner->has_locks[true];
    return true;
}

static void on_inspected(uv_work_t *work, int status);

static void inspect_next(struct lock_release *release)
{
    struct new_owner *pending;
    while (!release->is_inspecting && (pending = release->first)) {
        if (merge_if_tracked(release, pending)) {
            kernel_reply_error(pending->req, 0);
            new_owner_free(pop_pending(release));
            continue;
        }
        release->is_inspecting = true;
        release->thread = (uint32_t)pending->req->caller.pid;
        release->watched = lookup_counts_is_watched(release->mount.inodes, pending->owner->id);
        CHECK(uv_queue_work(release->poll.loop, &release->work, on_work, on_inspected) == 0);
    }
}

/* Releases the lock and fails the request. An owner that cannot be tracked must not hold a lock. */
static void reject_lock(struct lock_release *release, struct kernel_request *req, const struct kv_request *lock)
{
    struct kv_request unlock = lock_release_make_unlock(lock);
    lock_release_end_lock(release, &unlock);
    kernel_reply_error(req, ENOLCK);
}

static void accept_owner(struct lock_release *release, struct new_owner *pending)
{
    if (!release->watch_failed)
        lookup_counts_mark_watched(release->mount.inodes, pending->owner->id);
    release->has_unwatched_files |= release->watch_failed;
    lock_owners_add(&release->owners, pending->owner);
    pending->owner = NULL;
    if (!uv_is_active((uv_handle_t *)&release->periodic_timer))
        uv_timer_start(&release->periodic_timer, on_period, PERIOD_MS, PERIOD_MS);
    kernel_reply_error(pending->req, 0);
}

static void free_all(struct lock_release *release)
{
    while (release->first)
        new_owner_free(pop_pending(release));
    lock_owners_close(&release->owners);
    close(release->group);
}

static void on_inspected(uv_work_t *work, int status)
{
    struct lock_release *release = work->data;
    (void)status;
    release->is_inspecting = false;
    if (release->closing) {
        free_all(release);
        return;
    }
    struct new_owner *pending = pop_pending(release);
    if (release->error)
        reject_lock(release, pending->req, &pending->lock);
    else
        accept_owner(release, pending);
    new_owner_free(pending);
    inspect_next(release);
}

void lock_release_add_owner(struct lock_release *release, struct kernel_request *req, const struct kv_request *lock)
{
    bool record = lock->options & KV_OPT_OFFSET, has_space = release->owners.count < LOCK_OWNERS_MAX;
    struct new_owner *pending = has_space ? calloc(1, sizeof *pending) : NULL;
    struct tracked_owner *owner = pending ? calloc(1, sizeof *owner) : NULL;
    if (!owner) {
        free(pending);
        reject_lock(release, req, lock);
        return;
    }
    *owner = (struct tracked_owner){.id = lock->inode.id, .number = lock->owner, .process = record ? lock->pid : 0};
    owner->has_locks[record] = true;
    *pending = (struct new_owner){req, *lock, owner, NULL};
    *release->last = pending;
    release->last = &pending->next;
    inspect_next(release);
}

void lock_release_before_lock(struct lock_release *release, const struct kv_request *lock)
{
    read_events(release);
    lock_owners_check(&release->owners, lock->inode.id, false);
    const struct tracked_owner *owner = lock_owners_find(&release->owners, lock->inode.id, lock->owner);
    /* The owner number may have been reused after a process exited. */
    if (owner && owner->process && (owner->process != lock->pid || !lock_owners_has_open(owner)))
        lock_owners_check(&release->owners, lock->inode.id, true);
}

void lock_release_poll(struct lock_release *release, uint64_t id)
{
    read_events(release);
    lock_owners_check(&release->owners, id, true);
}

/* --- lifecycle --- */

bool lock_release_init(struct lock_release *release, uv_loop_t *loop, const struct lock_mount *mount)
{
    *release = (struct lock_release){.mount = *mount, .group = -1};
    if (proc_fd_is_available())
        release->group = fanotify_init(FAN_CLASS_NOTIF | FAN_REPORT_FID | FAN_NONBLOCK | FAN_CLOEXEC, O_RDONLY);
    if (release->group < 0 || lock_owners_init(&release->owners, on_owner_closed, release) < 0) {
        log_warning("file locks apply only to this host: the system does not let this user see which processes have a "
                    "file open (see kvfs(8), LOCKS)");
        if (release->group >= 0)
            close(release->group);
        return false;
    }
    release->last = &release->first;
    TAILQ_INIT(&release->lock_calls);
    held_locks_init(&release->held, mount->dentries);
    lock_check_init(&release->check, loop, &release->mount, &release->held);
    release->work.data = release->poll.data = release->recheck_timer.data = release->periodic_timer.data = release;
    CHECK(uv_timer_init(loop, &release->recheck_timer) == 0 && uv_timer_init(loop, &release->periodic_timer) == 0);
    CHECK(uv_poll_init(loop, &release->poll, release->group) == 0);
    CHECK(uv_poll_start(&release->poll, UV_READABLE, on_event) == 0);
    return true;
}

void lock_release_close(struct lock_release *release)
{
    release->closing = true;
    for (struct new_owner *pending = release->first; pending; pending = pending->next)
        kernel_reply_error(pending->req, ENOLCK);
    uv_close((uv_handle_t *)&release->poll, NULL);
    uv_close((uv_handle_t *)&release->recheck_timer, NULL);
    uv_close((uv_handle_t *)&release->periodic_timer, NULL);
    lock_check_close(&release->check);
    held_locks_close(&release->held);
    if (!release->is_inspecting)
        free_all(release);
}
