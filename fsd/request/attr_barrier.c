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
    TRIES_AT_ONCE = 20,
    TRIES_MAX = 5000,
    AGAIN_US = 200,     /* between further tries */
    HANDLE_TYPE = 0x81, /* the type of FUSE's file handles: the inode's number and its generation (fuse_encode_fh) */
    HANDLE_BYTES = 12,
};

struct refresh_question {
    fuse_req_t req;
    struct kv_attr attr;
    struct fs_question asked;
    bool locks;        /* the program may hold the inode's lock */
    uint64_t until_ms; /* the answer leaves then at the latest */
    struct refresh_question *next;
};

/* --- the thread ------------------------------------------------------------------------------------------------- */

/* Is this folder in the mount whose device number is "0:39"? */
static bool is_in(const char *folder, const char *device)
{
    char number[32];
    struct statx file;
    if (statx(AT_FDCWD, folder, AT_STATX_DONT_SYNC | AT_NO_AUTOMOUNT, STATX_INO, &file) != 0)
        return false;
    snprintf(number, sizeof number, "%u:%u", file.stx_dev_major, file.stx_dev_minor);
    return strcmp(number, device) == 0;
}

/* Makes the mount the thread's working directory, which it shares with no other thread. The mount may have been moved,
 * or something mounted over it. */
static int enter(const struct fs *fs)
{
    static _Thread_local bool apart;
    char path[sizeof fs->mountpoint];
    if (!apart && unshare(CLONE_FS) != 0)
        return -errno;
    apart = true;
    snprintf(path, sizeof path, "%s", fs->mountpoint);
    if (!is_in(path, fs->device_number) && !mounted_now(fs->device_number, path, sizeof path))
        return -ENOENT;
    return chdir(path) == 0 ? 0 : -errno;
}

static int open_node(uint64_t id)
{
    struct {
        struct file_handle head;
        uint32_t ino_high, ino_low, generation;
    } handle = {{HANDLE_BYTES, HANDLE_TYPE}, (uint32_t)(ino_of_id(id) >> 32), (uint32_t)ino_of_id(id), 0};
    int fd = open_by_handle_at(AT_FDCWD, &handle.head, O_PATH | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

static bool is_same(const struct statx *told, const struct statx *has)
{
    return told->stx_size == has->stx_size && told->stx_mode == has->stx_mode && told->stx_uid == has->stx_uid &&
           told->stx_gid == has->stx_gid && told->stx_mtime.tv_sec == has->stx_mtime.tv_sec &&
           told->stx_mtime.tv_nsec == has->stx_mtime.tv_nsec;
}

/* Waits until all programs that were answered a change have taken that answer in: they hold the inode's lock until
 * then, and the removal of an extended attribute takes the same lock. The mount refuses the removal (op_removexattr).
 * A read-only mount refuses it before it takes the lock, but there nobody changes anything. */
static void await_late_answers(struct refresh_run *run, int fd)
{
    char path[sizeof "/proc/self/fd/" + 12];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    run->asks = true; /* the kernel may ask for the attributes to check the rights */
    CHECK(removexattr(path, "user.kvfs.none") != 0);
    run->asks = false;
}

/* Asks for the node's attributes until the inode has them. The first statx(2) returns our answer, the second what the
 * inode has. */
static int bring_up_to_date(struct refresh_run *run, int fd)
{
    if (run->late)
        await_late_answers(run, fd);
    for (int tries = 0; tries < TRIES_MAX; tries++) {
        struct statx told, has;
        if (run->drops_pages)
            fuse_lowlevel_notify_inval_inode(run->refresh->fs->session, ino_of_id(run->id), 0, 0);
        run->asks = true;
        int rc = statx(fd, "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, &told);
        run->asks = false;
        if (rc != 0 || statx(fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_BASIC_STATS, &has) != 0)
            return -errno;
        if (is_same(&told, &has))
            return 0;
        if (tries >= TRIES_AT_ONCE)
            usleep(AGAIN_US);
    }
    return -ETIMEDOUT;
}

static void on_work(uv_work_t *work)
{
    struct refresh_run *run = work->data;
    run->thread = gettid();
    run->error = enter(run->refresh->fs);
    if (run->error == 0) {
        int fd = open_node(run->id);
        run->error = fd < 0 ? fd : bring_up_to_date(run, fd);
        if (fd >= 0)
            close(fd);
        CHECK(chdir("/") == 0);
    }
    run->thread = 0;
}

/* --- the loop --------------------------------------------------------------------------------------------------- */

static void answer(struct refresh_question *question)
{
    fs_reply_stat(question->req, false, &question->attr, 0);
    free(question);
}

/* The server has fallen silent since it gave this answer, so nobody can tell whether the inode has it. */
static void ask_again(struct refresh_question *question)
{
    struct fs_question again = question->asked;
    if (again.again) {
        answer(question);
        return;
    }
    again.again = true;
    fs_ask_attr(question->req, question->attr.id, &again, false);
    free(question);
}

/* Ends the waiting of the answers about this node, up to that version of it; id 0: of all answers. */
static void end_waiting(struct refresh *refresh, uint64_t id, uint64_t version,
                        void (*act)(struct refresh_question *question))
{
    struct refresh_question **at = &refresh->first, *question;
    while ((question = *at)) {
        if (id && (question->attr.id != id || question->attr.version > version)) {
            at = &question->next;
            continue;
        }
        *at = question->next;
        act(question);
    }
    refresh->last = at;
}

static bool is_starved(const struct refresh *refresh, uint64_t id)
{
    for (size_t i = 0; i < REFRESH_THREADS; i++)
        if (refresh->runs[i].id == id && refresh->runs[i].unanswered)
            return true;
    return false;
}

static struct refresh_run *free_run(struct refresh *refresh)
{
    for (size_t i = 0; i < REFRESH_THREADS; i++)
        if (!refresh->runs[i].id)
            return &refresh->runs[i];
    return NULL;
}

/* Does a thread look after this question's node already? A thread that waits for the inode's lock is of no use to a
 * program that holds it. */
static bool is_seen_to(const struct refresh *refresh, const struct refresh_question *question)
{
    for (size_t i = 0; i < REFRESH_THREADS; i++)
        if (refresh->runs[i].id == question->attr.id && !(question->locks && refresh->runs[i].late))
            return true;
    return false;
}

/* Sends the answers that have waited for long enough. The first has waited longest. */
static void on_patience(uv_timer_t *timer)
{
    struct refresh *refresh = timer->data;
    struct refresh_question *question;
    while ((question = refresh->first) && question->until_ms <= uv_now(timer->loop)) {
        refresh->first = question->next;
        refresh->last = question->next ? refresh->last : &refresh->first;
        if (is_starved(refresh, question->attr.id))
            ask_again(question);
        else
            answer(question);
    }
    if (question)
        uv_timer_start(timer, on_patience, question->until_ms - uv_now(timer->loop), 0);
}

static void on_done(uv_work_t *work, int status);

/* Starts a thread for each node with waiting answers, as long as there are free threads. */
static void go_on(struct refresh *refresh)
{
    struct refresh_run *run;
    for (const struct refresh_question *at = refresh->first; at && (run = free_run(refresh)); at = at->next) {
        uint64_t id = at->attr.id;
        if (is_seen_to(refresh, at))
            continue;
        run->id = id;
        run->told.id = 0;
        run->unanswered = false;
        struct kernel_attr *kernel = inodes_attr(&refresh->fs->inodes, id);
        run->leased = run->listed = false;
        run->loose = kernel && kernel->loose;
        run->late = kernel && kernel->late && !at->locks; /* whoever holds the lock has no late answer before it */
        run->drops_pages = S_ISREG(at->attr.mode) && (run->loose || refresh->fs->pages_late);
        if (kernel) { /* the thread does not deal with bytes that are read, or changes that are answered, from now on */
            kernel->loose = false;
            kernel->late &= !run->late;
        }
        CHECK(uv_queue_work(refresh->patience.loop, &run->work, on_work, on_done) == 0);
    }
}

static void on_done(uv_work_t *work, int status)
{
    struct refresh_run *run = work->data;
    struct refresh *refresh = run->refresh;
    struct kernel_attr *kernel = inodes_attr(&refresh->fs->inodes, run->id);
    bool succeeded = run->error == 0 && run->told.id;
    uint64_t id = run->id;
    (void)status;
    run->id = 0;
    if (kernel && succeeded)
        kernel_attr_seen(kernel, &run->told, run->leased);
    else if (kernel) {
        kernel->listed |= run->listed;
        kernel->loose |= run->loose;
        kernel->late |= run->late;
        kernel->mixed = true;
    }
    if (run->error == -EPERM)
        refresh_end(refresh);
    end_waiting(refresh, id, succeeded ? run->told.version : UINT64_MAX,
                run->error == -ETIMEDOUT && run->unanswered ? ask_again : answer);
    go_on(refresh);
}

void refresh_init(struct refresh *refresh, uv_loop_t *loop, struct fs *fs)
{
    *refresh = (struct refresh){.fs = fs};
    refresh->last = &refresh->first;
    refresh->patience.data = refresh;
    CHECK(uv_timer_init(loop, &refresh->patience) == 0);
    for (size_t i = 0; i < REFRESH_THREADS; i++) {
        struct refresh_run *run = &refresh->runs[i];
        run->refresh = refresh;
        run->work.data = run;
    }
}

void refresh_end(struct refresh *refresh)
{
    refresh->ended = true;
    end_waiting(refresh, 0, 0, answer);
}

void refresh_close(struct refresh *refresh)
{
    CHECK(!refresh->first);
    uv_close((uv_handle_t *)&refresh->patience, NULL);
}

/* May a thread have to wait for the node's lock? */
static bool is_late(const struct refresh *refresh, const struct kernel_attr *kernel, uint64_t id)
{
    bool late = kernel->late;
    for (size_t i = 0; i < REFRESH_THREADS; i++)
        late |= refresh->runs[i].id == id && refresh->runs[i].late;
    return late;
}

bool refresh_takes(struct refresh *refresh, fuse_req_t req, const struct kv_attr *attr, const struct fs_question *asked)
{
    const struct kernel_attr *kernel = inodes_attr(&refresh->fs->inodes, attr->id);
    if (refresh->ended || !kernel || kernel_attr_suffices(kernel, attr, asked->by_file))
        return false;
    struct refresh_question *question = malloc(sizeof *question);
    if (!question)
        return false;
    *question = (struct refresh_question){
        .req = req, .attr = *attr, .asked = *asked, .until_ms = uv_now(refresh->patience.loop) + FS_GRACE_MS};
    question->locks = is_late(refresh, kernel, attr->id) && system_call_may_lock(fuse_req_ctx(req)->pid);
    fuse_req_interrupt_func(req, NULL, NULL); /* no request to the server is left that could be ended */
    *refresh->last = question;
    refresh->last = &question->next;
    if (!uv_is_active((uv_handle_t *)&refresh->patience))
        uv_timer_start(&refresh->patience, on_patience, FS_GRACE_MS, 0);
    go_on(refresh);
    return true;
}

struct refresh_run *refresh_asker(struct refresh *refresh, fuse_req_t req)
{
    int thread = fuse_req_ctx(req)->pid; /* 0: of another pid namespace */
    for (size_t i = 0; thread && i < REFRESH_THREADS; i++)
        if (refresh->runs[i].id && refresh->runs[i].thread == thread)
            return &refresh->runs[i];
    return NULL;
}

void refresh_told(struct refresh_run *run, const struct kv_attr *attr, bool leased)
{
    struct kernel_attr *kernel = inodes_attr(&run->refresh->fs->inodes, run->id);
    run->told = *attr;
    run->unanswered = false;
    run->leased = leased;
    if (!kernel)
        return;
    run->listed |= kernel->listed;
    kernel->listed = false;
}

void refresh_recalled(struct refresh *refresh, uint64_t id)
{
    struct inodes *inodes = &refresh->fs->inodes;
    struct kernel_attr *kernel = id ? inodes_attr(inodes, id) : NULL;
    for (size_t i = 0; i < REFRESH_THREADS; i++)
        if (!id || id == refresh->runs[i].id)
            refresh->runs[i].leased = false;
    if (kernel)
        kernel_attr_recalled(kernel);
    if (id)
        return;
    kernel_attr_recalled(&inodes->root);
    for (size_t i = 0; i < inodes->capacity; i++)
        kernel_attr_recalled(&inodes->slots[i].attr);
}
