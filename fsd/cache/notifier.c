#define FUSE_USE_VERSION 312
#include "fsd/cache/notifier.h"

#include "fsd/cache/fuse_epoch.h"
#include "fsd/cache/lookup_counts.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/log.h"

#include <fuse_lowlevel.h>
#include <linux/fuse.h>
#include <sys/uio.h>

/* A notice in the buffer. If it is about a name, the name follows, with a terminator. */
struct notice {
    uint64_t id;
    int64_t offset, length; /* of the bytes that are out of date; offset -1: only the attributes are */
    size_t name_bytes;      /* with the terminator; 0: the notice is about the inode */
    bool stays;             /* the name leads to the same node, and is only to be looked up again */
};

/* Makes the kernel look the name up again. Dropping the name instead would unmount what is mounted on it, and getcwd(2)
 * would fail there. (libfuse's function for this has had other arguments in each version.) */
static void expire_entry(int fuse_fd, const struct notice *notice, const char *name)
{
    struct fuse_notify_inval_entry_out entry = {ino_of_id(notice->id), (uint32_t)notice->name_bytes - 1,
                                                FUSE_EXPIRE_ONLY};
    struct fuse_out_header header = {.error = FUSE_NOTIFY_INVAL_ENTRY};
    struct iovec parts[] = {
        {&header, sizeof header}, {&entry, sizeof entry}, {(void *)(uintptr_t)name, notice->name_bytes}};
    header.len = (uint32_t)(sizeof header + sizeof entry + notice->name_bytes);
    if (writev(fuse_fd, parts, sizeof parts / sizeof parts[0]) < 0)
        return; /* the kernel does not know the name */
}

/* It is no error if the kernel does not know a name: the notice has waited for any lookup of it that was under way. */
static void tell(struct notifier *notifier, const struct notice *notice, const char *name)
{
    struct fuse_session *session = notifier->session;
    if (notice->stays)
        expire_entry(fuse_session_fd(session), notice, name);
    else if (notice->name_bytes)
        fuse_lowlevel_notify_inval_entry(session, ino_of_id(notice->id), name, notice->name_bytes - 1);
    else if (fuse_lowlevel_notify_inval_inode(session, ino_of_id(notice->id), notice->offset, notice->length) ==
             -ENOENT)
        (void)buf_append(&notifier->missed, notice, sizeof *notice); /* without memory it is not repeated */
}

static void tell_all(struct notifier *notifier, const struct buf *told)
{
    struct notice notice;
    for (size_t at = 0; at < told->len && !notifier->stopping; at += sizeof notice + notice.name_bytes) {
        memcpy(&notice, told->data + at, sizeof notice);
        tell(notifier, &notice, told->data + at + sizeof notice);
    }
}

static void run(void *user)
{
    struct notifier *notifier = user;
    struct buf told = {0};
    uv_mutex_lock(&notifier->mutex);
    while (!notifier->stopping) {
        if (!notifier->waiting.len) {
            uv_cond_wait(&notifier->work, &notifier->mutex);
            continue;
        }
        struct buf emptied = told;
        told = notifier->waiting;
        notifier->waiting = emptied;
        notifier->telling = true;
        uv_mutex_unlock(&notifier->mutex);
        if (notifier->again)
            usleep(NOTIFIER_AGAIN_US);
        tell_all(notifier, &told);
        told.len = 0;
        uv_mutex_lock(&notifier->mutex);
        notifier->telling = false;
        if (!notifier->waiting.len)
            uv_async_send(&notifier->told);
    }
    notifier->ended = true;
    uv_async_send(&notifier->told);
    uv_mutex_unlock(&notifier->mutex);
    buf_close(&told);
}

static void on_told_closed(uv_handle_t *handle)
{
    struct notifier *notifier = handle->data;
    uv_cond_destroy(&notifier->work);
    uv_mutex_destroy(&notifier->mutex);
    buf_close(&notifier->waiting);
    buf_close(&notifier->missed);
    notifier->on_stopped(notifier->user);
}

static bool add(struct notifier *notifier, const struct notice *notice, struct bytes name)
{
    if (!notifier->started || notifier->stopping)
        return false;
    uv_mutex_lock(&notifier->mutex);
    struct buf *waiting = &notifier->waiting;
    size_t need = sizeof *notice + notice->name_bytes;
    bool fits = waiting->len + need <= NOTIFIER_BYTES_MAX && buf_reserve(waiting, need) == 0;
    if (fits) {
        CHECK(buf_append(waiting, notice, sizeof *notice) == 0);
        if (notice->name_bytes)
            CHECK(buf_append(waiting, name.data, name.len) == 0 && buf_append(waiting, "", 1) == 0);
        uv_cond_signal(&notifier->work);
    }
    uv_mutex_unlock(&notifier->mutex);
    if (!fits)
        log_error("too many changes for the kernel to take notice of: the mount may show old data");
    return fits;
}

/* Repeats notices about inodes that the kernel did not know. False: there are none left that it may still come to
 * know. */
static bool tell_missed_again(struct notifier *notifier)
{
    struct buf missed = notifier->missed;
    struct notice notice;
    bool tells = false;
    notifier->missed = (struct buf){0};
    notifier->again++;
    if (notifier->again > NOTIFIER_AGAIN_MAX) {
        if (!notifier->no_epochs)
            epoch_begins(fuse_session_fd(notifier->session)); /* names of inodes made meanwhile are looked up again */
        missed.len = 0;
    }
    for (size_t at = 0; at < missed.len; at += sizeof notice) {
        memcpy(&notice, missed.data + at, sizeof notice);
        if (notifier->is_known(notifier->user, notice.id))
            tells |= add(notifier, &notice, (struct bytes){0});
    }
    buf_close(&missed);
    if (!tells)
        notifier->again = 0;
    return tells;
}

static void on_async(uv_async_t *async)
{
    struct notifier *notifier = async->data;
    uv_mutex_lock(&notifier->mutex);
    bool all = !notifier->telling && !notifier->waiting.len, ended = notifier->ended;
    uv_mutex_unlock(&notifier->mutex);
    if (ended) {
        uv_thread_join(&notifier->thread);
        uv_close((uv_handle_t *)&notifier->told, on_told_closed);
    } else if (all && !notifier->stopping && !tell_missed_again(notifier)) {
        notifier->on_told(notifier->user);
    }
}

bool notifier_inode(struct notifier *notifier, uint64_t id, bool data)
{
    return add(notifier, &(struct notice){.id = id, .offset = data ? 0 : -1}, (struct bytes){0});
}

bool notifier_range(struct notifier *notifier, uint64_t id, uint64_t offset, uint64_t length)
{
    struct notice notice = {.id = id, .offset = (int64_t)offset, .length = (int64_t)length};
    return add(notifier, &notice, (struct bytes){0});
}

bool notifier_entry(struct notifier *notifier, uint64_t dir, struct bytes name)
{
    return add(notifier, &(struct notice){.id = dir, .name_bytes = name.len + 1}, name);
}

bool notifier_expire_entry(struct notifier *notifier, uint64_t dir, struct bytes name)
{
    return add(notifier, &(struct notice){.id = dir, .name_bytes = name.len + 1, .stays = true}, name);
}

bool notifier_change(struct notifier *notifier, const struct kv_change *change)
{
    if (!kv_change_is_named(change))
        return notifier_inode(notifier, change->id, change->kind == KV_CHANGE_DATA);
    if (change->kind == KV_CHANGE_RIGHTS)
        return notifier_expire_entry(notifier, change->id, change->name);
    return notifier_entry(notifier, change->id, change->name);
}

int notifier_start(struct notifier *notifier, uv_loop_t *loop, struct fuse_session *session,
                   bool (*is_known)(void *user, uint64_t id), void (*on_told)(void *user), void *user)
{
    *notifier = (struct notifier){.session = session, .is_known = is_known, .on_told = on_told, .user = user};
    int rc = uv_mutex_init(&notifier->mutex);
    if (rc < 0)
        return rc;
    if ((rc = uv_cond_init(&notifier->work)) < 0)
        goto err_mutex;
    if ((rc = uv_async_init(loop, &notifier->told, on_async)) < 0)
        goto err_work;
    notifier->told.data = notifier;
    if ((rc = uv_thread_create(&notifier->thread, run, notifier)) < 0)
        goto err_told;
    notifier->started = true;
    return 0;

err_told:
    uv_close((uv_handle_t *)&notifier->told, NULL);
err_work:
    uv_cond_destroy(&notifier->work);
err_mutex:
    uv_mutex_destroy(&notifier->mutex);
    return rc;
}

bool notifier_stop(struct notifier *notifier, void (*on_stopped)(void *user))
{
    if (!notifier->started)
        return false;
    uv_mutex_lock(&notifier->mutex);
    notifier->on_stopped = on_stopped;
    notifier->stopping = true;
    uv_cond_signal(&notifier->work);
    uv_mutex_unlock(&notifier->mutex);
    return true;
}
