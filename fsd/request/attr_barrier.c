#include "fsd/request/attr_barrier.h"

#include "fsd/host/mountinfo.h"
#include "fsd/host/proc_syscall.h"
#include "fsd/request/fs.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <fcntl.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/sysmacros.h>
#include <sys/xattr.h>
#include <unistd.h>

enum {
    TRIES_WITHOUT_DELAY = 20,
    TRIES_MAX = 5000,
    RETRY_US = 200,     /* the delay between later tries */
    HANDLE_TYPE = 0x81, /* FUSE's file handle type: inode number and generation (fuse_encode_fh) */
    HANDLE_BYTES = 12,
};

struct deferred_getattr {
    struct kernel_request *req;
    struct kv_attr attr;
    struct fs_getattr_args getattr;
    bool is_inspected;  /* may_hold_lock is known */
    bool may_hold_lock; /* the program may hold the inode's lock */
    uint64_t number;    /* a sequence number */
    uint64_t until_ms;  /* the latest time at which the reply is sent */
    struct deferred_getattr *next;
};

/* --- the worker thread --- */

/* Returns whether `path` is on the file system with this device number, such as "0:39". */
static bool is_on_device(const char *path, const char *device)
{
    char number[32];
    struct statx file;
    if (statx(AT_FDCWD, path, AT_STATX_DONT_SYNC | AT_NO_AUTOMOUNT, STATX_INO, &file) != 0)
        return false;
    snprintf(number, sizeof number, "%u:%u", file.stx_dev_major, file.stx_dev_minor);
    return strcmp(number, device) == 0;
}

/* Makes the mount this thread's private working directory. The mount may have been moved or covered by another
 * mount. */
static int enter_mount(const struct fs *fs)
{
    static _Thread_local bool is_unshared;
    char path[sizeof fs->mountpoint];
    if (!is_unshared && unshare(CLONE_FS) != 0)
        return -errno;
    is_unshared = true;
    snprintf(path, sizeof path, "%s", fs->mountpoint);
    if (!is_on_device(path, fs->device_number) && !mountinfo_current_path(fs->device_number, path, sizeof path))
        return -ENOENT;
    return chdir(path) == 0 ? 0 : -errno;
}

static int open_inode(uint64_t id)
{
    struct {
        struct file_handle head;
        uint32_t ino_high, ino_low, generation;
    } handle = {{HANDLE_BYTES, HANDLE_TYPE}, (uint32_t)(ino_of_id(id) >> 32), (uint32_t)ino_of_id(id), 0};
    int fd = open_by_handle_at(AT_FDCWD, &handle.head, O_PATH | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

static bool is_same(const struct statx *replied, const struct statx *cached)
{
    return replied->stx_size == cached->stx_size && replied->stx_mode == cached->stx_mode &&
           replied->stx_uid == cached->stx_uid && replied->stx_gid == cached->stx_gid &&
           replied->stx_mtime.tv_sec == cached->stx_mtime.tv_sec &&
           replied->stx_mtime.tv_nsec == cached->stx_mtime.tv_nsec;
}

static void drop_pages(const struct attr_worker *worker)
{
    if (worker->drops_pages)
        kernel_notify_inode(worker->barrier->fs->conn, ino_of_id(worker->id), 0, 0);
}

/* Waits until the kernel has applied all replies to write requests for the inode. Their callers hold the inode's lock
 * until then, and removing an xattr takes the same lock. op_removexattr rejects the removal. A read-only mount rejects
 * it before taking the lock, but has no writes to wait for. */
static void await_unchecked_replies(struct attr_worker *worker, int fd)
{
    char path[sizeof "/proc/self/fd/" + 12];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    worker->is_fetching = true; /* the permission check may send a getattr */
    CHECK(removexattr(path, "user.kvfs.none") != 0);
    worker->is_fetching = false;
}

static int fetch_attrs(struct attr_worker *worker, int fd, struct statx *ret_replied)
{
    drop_pages(worker);
    worker->is_fetching = true;
    int rc = statx(fd, "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, ret_replied);
    worker->is_fetching = false;
    return rc;
}

/* Fetches the attributes until the kernel's inode has them.
 *
 * One fetch precedes the wait for the inode's lock, which a slow write may hold. The kernel then discards the deferred
 * replies; a program that applied one would block on the page that the write has locked. */
static int refresh_inode(struct attr_worker *worker, int fd)
{
    struct statx replied, cached;
    if (worker->unchecked_reply) {
        if (fetch_attrs(worker, fd, &replied) != 0)
            return -errno;
        await_unchecked_replies(worker, fd);
    }
    for (int tries = 0; tries < TRIES_MAX; tries++) {
        if (fetch_attrs(worker, fd, &replied) != 0 ||
            statx(fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_BASIC_STATS, &cached) != 0)
            return -errno;
        if (is_same(&replied, &cached))
            return 0;
        if (tries >= TRIES_WITHOUT_DELAY)
            usleep(RETRY_US);
    }
    return -ETIMEDOUT;
}

static void on_work(uv_work_t *work)
{
    struct attr_worker *worker = work->data;
    worker->thread = gettid();
    worker->error = enter_mount(worker->barrier->fs);
    if (worker->error == 0) {
        int fd = open_inode(worker->id);
        worker->error = fd < 0 ? fd : refresh_inode(worker, fd);
        if (fd >= 0)
            close(fd);
        CHECK(chdir("/") == 0);
    }
    if (worker->error && worker->drops_unverified)
        drop_pages(worker);
    worker->thread = 0;
}

/* --- the event loop --- */

static void send_reply(struct deferred_getattr *deferred)
{
    fs_reply_stat(deferred->req, &deferred->attr, 0);
    free(deferred);
}

/* Retries the getattr once. The server has been unresponsive since its first reply, so the inode could not be
 * verified. */
static void retry_getattr(struct deferred_getattr *deferred)
{
    struct fs_getattr_args retry = deferred->getattr;
    if (retry.is_retry) {
        send_reply(deferred);
        return;
    }
    retry.is_retry = true;
    fs_fetch_attr(deferred->req, deferred->attr.id, &retry, false);
    free(deferred);
}

/* Calls `act` for the deferred replies for inode `id` up to `version` and `number`, or for all replies if `id` is 0. */
static void complete_deferred(struct attr_barrier *barrier, uint64_t id, uint64_t version, uint64_t number,
                              void (*act)(struct deferred_getattr *deferred))
{
    struct deferred_getattr **at = &barrier->first, *deferred;
    while ((deferred = *at)) {
        if (id && (deferred->attr.id != id || deferred->attr.version > version || deferred->number > number)) {
            at = &deferred->next;
            continue;
        }
        *at = deferred->next;
        act(deferred);
    }
    barrier->last = at;
}

static bool is_awaiting_server(const struct attr_barrier *barrier, uint64_t id)
{
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++)
        if (barrier->workers[i].id == id && barrier->workers[i].awaits_server)
            return true;
    return false;
}

static struct attr_worker *find_idle_worker(struct attr_barrier *barrier)
{
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++)
        if (!barrier->workers[i].id)
            return &barrier->workers[i];
    return NULL;
}

/* Returns whether a worker is already refreshing this inode. A worker that waits for the inode's lock does not count if
 * the program may be holding that lock. */
static bool has_worker(const struct attr_barrier *barrier, const struct deferred_getattr *deferred)
{
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++)
        if (barrier->workers[i].id == deferred->attr.id &&
            !(deferred->may_hold_lock && barrier->workers[i].unchecked_reply))
            return true;
    return false;
}

/* Completes the deferred replies that are due. The list is ordered by deadline. */
static void on_timeout(uv_timer_t *timer)
{
    struct attr_barrier *barrier = timer->data;
    struct deferred_getattr *deferred;
    while ((deferred = barrier->first) && deferred->until_ms <= uv_now(timer->loop)) {
        barrier->first = deferred->next;
        barrier->last = deferred->next ? barrier->last : &barrier->first;
        if (is_awaiting_server(barrier, deferred->attr.id))
            retry_getattr(deferred);
        else
            send_reply(deferred);
    }
    if (deferred)
        uv_timer_start(timer, on_timeout, deferred->until_ms - uv_now(timer->loop), 0);
}

/* Finds out whether the program may hold the inode's lock, once a worker may have to wait for that lock. */
static void inspect_program(const struct attr_barrier *barrier, const struct attr_state *state,
                            struct deferred_getattr *deferred)
{
    bool needs_lock = state && state->unchecked_reply;
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++)
        needs_lock |= barrier->workers[i].id == deferred->attr.id && barrier->workers[i].unchecked_reply;
    if (!needs_lock || deferred->is_inspected)
        return;
    deferred->is_inspected = true;
    deferred->may_hold_lock = proc_syscall_may_lock(deferred->req->caller.pid);
}

/* Dropping pages makes the kernel discard the deferred reply. Returns whether that is safe without a worker's fetch,
 * because the reply has nothing new for the system call. */
static bool may_be_discarded(const struct attr_state *state, const struct fs_getattr_args *getattr)
{
    return state->is_repeated || (state->hidden_change && getattr->is_open_file);
}

static void on_done(uv_work_t *work, int status);

/* Starts a worker for each inode with deferred replies, while idle workers are left. */
static void start_workers(struct attr_barrier *barrier)
{
    struct attr_worker *worker;
    for (struct deferred_getattr *at = barrier->first; at && (worker = find_idle_worker(barrier)); at = at->next) {
        uint64_t id = at->attr.id;
        struct attr_state *state = lookup_counts_attr(&barrier->fs->inodes, id);
        inspect_program(barrier, state, at);
        if (has_worker(barrier, at))
            continue;
        worker->stale_pages = state && attr_barrier_has_stale_pages(barrier, id, state);
        worker->id = id;
        worker->deferred_before = barrier->deferred_count;
        worker->replied.id = 0;
        worker->awaits_server = false;
        worker->leased = worker->listed = false;
        /* no unchecked reply is pending while the program holds the lock */
        worker->unchecked_reply = state && state->unchecked_reply && !at->may_hold_lock;
        worker->drops_pages = worker->stale_pages || (S_ISREG(at->attr.mode) && barrier->fs->has_stale_pages);
        worker->hidden_change = state && state->hidden_change;
        worker->drops_unverified = worker->hidden_change && may_be_discarded(state, &at->getattr);
        if (state) { /* this worker does not cover later reads or later write replies */
            state->stale_pages = state->hidden_change = false;
            state->unchecked_reply &= !worker->unchecked_reply;
            if (worker->drops_pages)
                attr_state_on_pages_dropped(state);
        }
        CHECK(uv_queue_work(barrier->timer.loop, &worker->work, on_work, on_done) == 0);
    }
}

/* Restores the flags that a failed worker has cleared. */
static void restore_state(struct attr_state *state, const struct attr_worker *worker)
{
    state->listed |= worker->listed;
    state->unchecked_reply |= worker->unchecked_reply;
    state->perms_differ = true;
    if (worker->drops_unverified)
        return;
    state->has_pages |= worker->drops_pages;
    state->stale_pages |= worker->stale_pages;
    state->hidden_change |= worker->hidden_change;
}

static void on_done(uv_work_t *work, int status)
{
    struct attr_worker *worker = work->data;
    struct attr_barrier *barrier = worker->barrier;
    struct attr_state *state = lookup_counts_attr(&barrier->fs->inodes, worker->id);
    bool succeeded = worker->error == 0 && worker->replied.id;
    uint64_t id = worker->id;
    (void)status;
    worker->id = 0;
    if (state && succeeded)
        attr_state_on_verified(state, &worker->replied, worker->leased);
    else if (state)
        restore_state(state, worker);
    barrier->is_unprivileged |= worker->error == -EPERM;
    /* A reply that was deferred while the worker ran must not expose pages that became stale in that time. */
    bool needs_another = succeeded && state && attr_barrier_has_stale_pages(barrier, id, state);
    complete_deferred(barrier, id, succeeded ? worker->replied.version : UINT64_MAX,
                      needs_another ? worker->deferred_before : UINT64_MAX,
                      worker->error == -ETIMEDOUT && worker->awaits_server ? retry_getattr : send_reply);
    start_workers(barrier);
}

void attr_barrier_init(struct attr_barrier *barrier, uv_loop_t *loop, struct fs *fs)
{
    *barrier = (struct attr_barrier){.fs = fs};
    barrier->last = &barrier->first;
    barrier->timer.data = barrier;
    CHECK(uv_timer_init(loop, &barrier->timer) == 0);
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++) {
        struct attr_worker *worker = &barrier->workers[i];
        worker->barrier = barrier;
        worker->work.data = worker;
    }
}

void attr_barrier_stop(struct attr_barrier *barrier)
{
    barrier->is_stopped = true;
    complete_deferred(barrier, 0, 0, 0, send_reply);
}

void attr_barrier_close(struct attr_barrier *barrier)
{
    CHECK(!barrier->first);
    uv_close((uv_handle_t *)&barrier->timer, NULL);
}

static bool verifies_inodes(const struct attr_barrier *barrier)
{
    return !barrier->is_unprivileged && !barrier->fs->from_replica && barrier->fs->mountpoint[0];
}

/* A statx that wants the creation time depends only on the reply, and waits only so that stale pages get dropped. */
static bool must_defer(const struct attr_barrier *barrier, const struct attr_state *state, const struct kv_attr *attr,
                       const struct fs_getattr_args *getattr, bool is_statx)
{
    bool is_stale = attr_barrier_has_stale_pages(barrier, attr->id, state);
    if (!verifies_inodes(barrier))
        return is_stale && may_be_discarded(state, getattr);
    return is_stale || (!is_statx && !attr_state_can_reply(state, S_ISDIR(attr->mode), getattr->is_open_file));
}

bool attr_barrier_defer(struct attr_barrier *barrier, struct kernel_request *req, const struct kv_attr *attr,
                        const struct fs_getattr_args *getattr)
{
    const struct attr_state *state = lookup_counts_attr(&barrier->fs->inodes, attr->id);
    if (barrier->is_stopped || !state || !must_defer(barrier, state, attr, getattr, req->opcode == FUSE_STATX))
        return false;
    struct deferred_getattr *deferred = malloc(sizeof *deferred);
    if (!deferred)
        return false;
    *deferred = (struct deferred_getattr){
        .req = req, .attr = *attr, .getattr = *getattr, .until_ms = uv_now(barrier->timer.loop) + FS_GRACE_MS};
    deferred->number = ++barrier->deferred_count;
    kernel_request_set_interrupt(req, NULL, NULL); /* no server request is left to interrupt */
    *barrier->last = deferred;
    barrier->last = &deferred->next;
    if (!uv_is_active((uv_handle_t *)&barrier->timer))
        uv_timer_start(&barrier->timer, on_timeout, FS_GRACE_MS, 0);
    start_workers(barrier);
    return true;
}

bool attr_barrier_has_stale_pages(const struct attr_barrier *barrier, uint64_t id, const struct attr_state *state)
{
    bool is_stale = verifies_inodes(barrier) ? state->stale_pages : state->hidden_change;
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++)
        is_stale |= barrier->workers[i].id == id && barrier->workers[i].stale_pages;
    return is_stale;
}

struct attr_worker *attr_barrier_find_worker(struct attr_barrier *barrier, struct kernel_request *req)
{
    int thread = req->caller.pid; /* 0 for a thread in another pid namespace */
    for (size_t i = 0; thread && i < ATTR_BARRIER_THREADS; i++)
        if (barrier->workers[i].id && barrier->workers[i].thread == thread)
            return &barrier->workers[i];
    return NULL;
}

void attr_barrier_on_reply(struct attr_worker *worker, const struct kv_attr *attr, bool leased)
{
    struct attr_state *state = lookup_counts_attr(&worker->barrier->fs->inodes, worker->id);
    worker->replied = *attr;
    worker->awaits_server = false;
    worker->leased = leased;
    if (!state)
        return;
    worker->listed |= state->listed;
    state->listed = false;
}

void attr_barrier_on_recall(struct attr_barrier *barrier, uint64_t id)
{
    struct lookup_counts *inodes = &barrier->fs->inodes;
    struct attr_state *state = id ? lookup_counts_attr(inodes, id) : NULL;
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++)
        if (!id || id == barrier->workers[i].id)
            barrier->workers[i].leased = false;
    if (state)
        attr_state_on_recall(state);
    if (id)
        return;
    attr_state_on_recall(&inodes->root);
    for (size_t i = 0; i < inodes->capacity; i++)
        attr_state_on_recall(&inodes->entries[i].attr);
}
