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

enum { EVENTS_BYTES = 4096, SOON_MS = 1, REGULAR_MS = 1000 / HOLDER_PARTS };

/* --- unlocking --- */

static void on_unlocked(struct kv_call *call, const struct kv_reply *reply)
{
    (void)reply;
    free(call);
}

/* The call has no deadline: an unlock that is sent again later might take a newer lock away. */
void closes_unlock(struct closes *closes, const struct kv_request *unlock)
{
    struct kv_call *call = closes->closing ? NULL : malloc(sizeof *call);
    if (closes->closing)
        return; /* the session ends, and all its locks with it */
    if (!call) {
        log_error("no memory to unlock a file: it stays locked until the mount ends");
        return;
    }
    lock_calls_note_unlock(&closes->lock_calls, unlock);
    *call = (struct kv_call){.on_reply = on_unlocked, .patient = true};
    if (backend_submit(closes->mount.backend, unlock, call))
        free(call);
}

struct kv_request unlock_of(const struct kv_request *lock)
{
    struct kv_request unlock = *lock;
    unlock.op = KV_OP_UNLOCK;
    unlock.options &= kv_op_info(KV_OP_UNLOCK)->options;
    return unlock;
}

/* --- what has ended --- */

/* The holder had locks, and is gone or has closed the file. */
static void on_end(void *user, const struct holder *holder)
{
    struct closes *closes = user;
    for (int record = 0; record < 2; record++) {
        struct kv_request unlock = {.op = KV_OP_UNLOCK,
                                    .options = KV_OPT_KIND | KV_OPT_OWNER,
                                    .node = kv_ref_id(holder->id),
                                    .name = bytes_of(record ? "posix" : "flock"),
                                    .owner = holder->owner};
        if (!holder->has[record])
            continue;
        granted_note(&closes->granted, &unlock);
        closes_unlock(closes, &unlock);
    }
}

/* --- events --- */

/* The id of the node that was closed. The event has the file handle that FUSE makes (fuse_encode_fh): the inode's
 * number, high half first, and its generation. */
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

static void on_soon(uv_timer_t *timer);

static void look_closed(struct closes *closes)
{
    if (holders_look_closed(&closes->holders))
        uv_timer_start(&closes->soon, on_soon, SOON_MS, 0);
}

static void on_soon(uv_timer_t *timer) { look_closed(timer->data); }

/* The process that closed a file is unknown if we are not root. It is treated as unknown if it was kvfs, which had a
 * copy of the descriptor for a moment. If there are more events than the kernel keeps, the regular look finds what they
 * would have told. */
static void read_events(struct closes *closes)
{
    char events[EVENTS_BYTES] __attribute__((aligned(8)));
    ssize_t len;
    while ((len = read(closes->group, events, sizeof events)) > 0) {
        const struct fanotify_event_metadata *event = (const void *)events;
        for (; FAN_EVENT_OK(event, len); event = FAN_EVENT_NEXT(event, len))
            holders_closed(&closes->holders, id_of_event(event), event->pid == getpid() ? 0 : (uint32_t)event->pid);
    }
    look_closed(closes);
}

static void on_regular(uv_timer_t *timer)
{
    struct closes *closes = timer->data;
    holders_look_on(&closes->holders, closes->told_nothing);
    if (!closes->holders.count)
        uv_timer_stop(timer);
}

static void on_event(uv_poll_t *poll, int status, int events)
{
    (void)status;
    (void)events;
    read_events(poll->data);
}

/* --- newcomers --- */

/* An owner that has its first lock on a file, and waits for the answer. */
struct newcomer {
    fuse_req_t req;
    struct kv_request lock;
    struct holder *holder;
    struct newcomer *next;
};

/* Makes fanotify report closes of the file. The kernel refuses that for files of FUSE before Linux 6.8, if the user has
 * too many marks, and if we may not read the file. */
static void watch(struct closes *closes, int fd)
{
    closes->refused =
        !closes->watched && fanotify_mark(closes->group, FAN_MARK_ADD | FAN_MARK_EVICTABLE, FAN_CLOSE, fd, NULL) < 0;
}

/* Fills the first newcomer's holder. The poll(2) is for the first file of a mount: the kernel then asks us whether the
 * file is ready, and must not do so while it has the epoll instance locked, for which the loop may wait. */
static int refer(struct closes *closes, int fd, const struct descriptors_call *call)
{
    struct holder *holder = closes->first->holder;
    if (!holder->process || call->command == F_OFD_SETLK || call->command == F_OFD_SETLKW) {
        holder->process = 0;
        poll(&(struct pollfd){.fd = fd}, 1, 0);
        return holders_refer(&closes->holders, holder, fd);
    }
    holder->fd = call->fd;
    holder->device = closes->device;
    holder->maps = descriptors_map(holder->process, holder->device, holder->id);
    return 0;
}

/* Closes a file that is not on this mount. Another thread of the process may have put it in the place of the locked
 * one. Closing it may take as long as its file system likes, so a thread of its own does it. */
static void *close_stranger(void *fd)
{
    close((int)(intptr_t)fd);
    return NULL;
}

static void let_go_of_stranger(int fd)
{
    pthread_attr_t detached;
    pthread_t thread;
    pthread_attr_init(&detached);
    pthread_attr_setdetachstate(&detached, PTHREAD_CREATE_DETACHED);
    if (pthread_create(&thread, &detached, close_stranger, (void *)(intptr_t)fd))
        log_error("no thread to close a file of another file system: it stays open");
    pthread_attr_destroy(&detached);
}

static bool is_ours(struct closes *closes, int fd)
{
    struct statx file;
    return statx(fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_INO, &file) == 0 &&
           makedev(file.stx_dev_major, file.stx_dev_minor) == closes->device &&
           file.stx_ino == closes->first->holder->id;
}

/* Looks up the first newcomer. Runs in a thread, since the kernel sends requests to the loop meanwhile. */
static void on_work(uv_work_t *work)
{
    struct closes *closes = work->data;
    struct descriptors_call call;
    closes->worker = gettid();
    if (!closes->device)
        closes->device = mounted_number(closes->mount.mountpoint);
    int fd = descriptors_borrow(closes->thread, &call);
    closes->error = fd < 0 ? fd : 0;
    if (fd >= 0 && !is_ours(closes, fd)) {
        closes->error = -EBADF;
        let_go_of_stranger(fd);
    } else if (fd >= 0) {
        watch(closes, fd);
        closes->error = refer(closes, fd, &call);
        close(fd);
    }
}

static struct newcomer *shift(struct closes *closes)
{
    struct newcomer *newcomer = closes->first;
    closes->first = newcomer->next;
    if (!closes->first)
        closes->last = &closes->first;
    return newcomer;
}

static void newcomer_free(struct newcomer *newcomer)
{
    free(newcomer->holder);
    free(newcomer);
}

/* Is the newcomer's owner known by now? Another thread may have been faster with a lock of the same owner. */
static bool has_come(struct closes *closes, const struct newcomer *newcomer)
{
    struct holder *same = holders_find(&closes->holders, newcomer->holder->id, newcomer->holder->owner);
    if (!same)
        return false;
    same->has[false] |= newcomer->holder->has[false];
    same->has[true] |= newcomer->holder->has[true];
    return true;
}

static void on_looked_up(uv_work_t *work, int status);

static void look_up_next(struct closes *closes)
{
    struct newcomer *newcomer;
    while (!closes->looking_up && (newcomer = closes->first)) {
        if (has_come(closes, newcomer)) {
            fuse_reply_err(newcomer->req, 0);
            newcomer_free(shift(closes));
            continue;
        }
        closes->looking_up = true;
        closes->thread = (uint32_t)fuse_req_ctx(newcomer->req)->pid;
        closes->watched = inodes_is_watched(closes->mount.inodes, newcomer->holder->id);
        CHECK(uv_queue_work(closes->poll.loop, &closes->work, on_work, on_looked_up) == 0);
    }
}

/* Gives the lock back: an owner must not have a lock if we cannot see when it goes. */
static void refuse(struct closes *closes, fuse_req_t req, const struct kv_request *lock)
{
    struct kv_request unlock = unlock_of(lock);
    granted_note(&closes->granted, &unlock);
    closes_unlock(closes, &unlock);
    fuse_reply_err(req, ENOLCK);
}

static void welcome(struct closes *closes, struct newcomer *newcomer)
{
    if (!closes->refused)
        inodes_mark_watched(closes->mount.inodes, newcomer->holder->id);
    closes->told_nothing |= closes->refused;
    holders_add(&closes->holders, newcomer->holder);
    newcomer->holder = NULL;
    if (!uv_is_active((uv_handle_t *)&closes->regular))
        uv_timer_start(&closes->regular, on_regular, REGULAR_MS, REGULAR_MS);
    fuse_reply_err(newcomer->req, 0);
}

static void free_all(struct closes *closes)
{
    while (closes->first)
        newcomer_free(shift(closes));
    holders_close(&closes->holders);
    close(closes->group);
}

static void on_looked_up(uv_work_t *work, int status)
{
    struct closes *closes = work->data;
    (void)status;
    closes->looking_up = false;
    if (closes->closing) {
        free_all(closes);
        return;
    }
    struct newcomer *newcomer = shift(closes);
    if (closes->error)
        refuse(closes, newcomer->req, &newcomer->lock);
    else
        welcome(closes, newcomer);
    newcomer_free(newcomer);
    look_up_next(closes);
}

void closes_admit(struct closes *closes, fuse_req_t req, const struct kv_request *lock)
{
    bool record = lock->options & KV_OPT_OFFSET, room = closes->holders.count < HOLDERS_MAX;
    struct newcomer *newcomer = room ? calloc(1, sizeof *newcomer) : NULL;
    struct holder *holder = newcomer ? calloc(1, sizeof *holder) : NULL;
    if (!holder) {
        free(newcomer);
        refuse(closes, req, lock);
        return;
    }
    *holder = (struct holder){.id = lock->node.id, .owner = lock->owner, .process = record ? lock->pid : 0};
    holder->has[record] = true;
    *newcomer = (struct newcomer){req, *lock, holder, NULL};
    *closes->last = newcomer;
    closes->last = &newcomer->next;
    look_up_next(closes);
}

void closes_look(struct closes *closes, const struct kv_request *lock)
{
    read_events(closes);
    holders_look(&closes->holders, lock->node.id, false);
    const struct holder *holder = holders_find(&closes->holders, lock->node.id, lock->owner);
    /* The owner's number may have belonged to a process that is gone. */
    if (holder && holder->process && (holder->process != lock->pid || !holder_has_open(holder)))
        holders_look(&closes->holders, lock->node.id, true);
}

void closes_poll(struct closes *closes, uint64_t id)
{
    read_events(closes);
    holders_look(&closes->holders, id, true);
}

/* --- life --- */

bool closes_init(struct closes *closes, uv_loop_t *loop, const struct lock_mount *mount)
{
    *closes = (struct closes){.mount = *mount, .group = -1};
    if (descriptors_possible())
        closes->group = fanotify_init(FAN_CLASS_NOTIF | FAN_REPORT_FID | FAN_NONBLOCK | FAN_CLOEXEC, O_RDONLY);
    if (closes->group < 0 || holders_init(&closes->holders, on_end, closes) < 0) {
        log_warning(
            "locks on files hold on this host alone: the system does not let this user see which processes have "
            "a file open (see kvfs(8), LOCKS)");
        if (closes->group >= 0)
            close(closes->group);
        return false;
    }
    closes->last = &closes->first;
    TAILQ_INIT(&closes->lock_calls);
    granted_init(&closes->granted, mount->dentries);
    lock_check_init(&closes->check, loop, &closes->mount, &closes->granted);
    closes->work.data = closes->poll.data = closes->soon.data = closes->regular.data = closes;
    CHECK(uv_timer_init(loop, &closes->soon) == 0 && uv_timer_init(loop, &closes->regular) == 0);
    CHECK(uv_poll_init(loop, &closes->poll, closes->group) == 0);
    CHECK(uv_poll_start(&closes->poll, UV_READABLE, on_event) == 0);
    return true;
}

void closes_close(struct closes *closes)
{
    closes->closing = true;
    for (struct newcomer *newcomer = closes->first; newcomer; newcomer = newcomer->next)
        fuse_reply_err(newcomer->req, ENOLCK);
    uv_close((uv_handle_t *)&closes->poll, NULL);
    uv_close((uv_handle_t *)&closes->soon, NULL);
    uv_close((uv_handle_t *)&closes->regular, NULL);
    lock_check_close(&closes->check);
    granted_close(&closes->granted);
    if (!closes->looking_up)
        free_all(closes);
}
