#include "fsd/cache/notifier.h"

#include "fsd/cache/lookup_counts.h"
#include "fsd/fuse/kernel_notify.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/log.h"

#include <inttypes.h>
#include <unistd.h>

/* A queued notification. For a dentry, the NUL-terminated name follows in the queue. */
struct kernel_notification {
    uint64_t id;
    int64_t offset, length; /* the stale byte range; offset -1 invalidates only the attributes */
    size_t name_bytes;      /* including the NUL; 0 for an inode notification */
    bool expire_only;       /* the name still refers to the same inode and only needs revalidation */
};

/* A missing dentry needs no retry, because the notification has waited for any lookup of that name in progress. */
static void send_one(struct notifier *notifier, const struct kernel_notification *message, const char *name)
{
    struct kernel_conn *conn = notifier->conn;
    if (message->name_bytes)
        kernel_notify_entry(conn, ino_of_id(message->id), name, message->expire_only);
    else if (kernel_notify_inode(conn, ino_of_id(message->id), message->offset, message->length) == -ENOENT)
        (void)buf_append(&notifier->missed, message, sizeof *message); /* no retry if memory runs out */
}

static void send_batch(struct notifier *notifier, const struct buf *batch)
{
    struct kernel_notification message;
    for (size_t at = 0; at < batch->len && !notifier->stopping; at += sizeof message + message.name_bytes) {
        memcpy(&message, batch->data + at, sizeof message);
        send_one(notifier, &message, batch->data + at + sizeof message);
        notifier->unsent_entries -= message.name_bytes > 0;
    }
}

static void run(void *user)
{
    struct notifier *notifier = user;
    struct buf batch = {0};
    uv_mutex_lock(&notifier->mutex);
    while (!notifier->stopping) {
        if (!notifier->queue.len) {
            uv_cond_wait(&notifier->work, &notifier->mutex);
            continue;
        }
        struct buf emptied = batch;
        batch = notifier->queue;
        notifier->queue = emptied;
        notifier->is_sending = true;
        uv_mutex_unlock(&notifier->mutex);
        if (notifier->retries)
            usleep(NOTIFIER_RETRY_US);
        send_batch(notifier, &batch);
        batch.len = 0;
        uv_mutex_lock(&notifier->mutex);
        notifier->is_sending = false;
        if (!notifier->queue.len)
            uv_async_send(&notifier->wakeup);
    }
    notifier->ended = true;
    uv_async_send(&notifier->wakeup);
    uv_mutex_unlock(&notifier->mutex);
    buf_close(&batch);
}

static void on_wakeup_closed(uv_handle_t *handle)
{
    struct notifier *notifier = handle->data;
    uv_cond_destroy(&notifier->work);
    uv_mutex_destroy(&notifier->mutex);
    buf_close(&notifier->queue);
    buf_close(&notifier->missed);
    notifier->on_stopped(notifier->user);
}

static bool enqueue(struct notifier *notifier, const struct kernel_notification *message, struct bytes name)
{
    if (!notifier->started || notifier->stopping)
        return false;
    uv_mutex_lock(&notifier->mutex);
    struct buf *queue = &notifier->queue;
    size_t need = sizeof *message + message->name_bytes;
    bool fits = queue->len + need <= NOTIFIER_BYTES_MAX && buf_reserve(queue, need) == 0;
    if (fits) {
        CHECK(buf_append(queue, message, sizeof *message) == 0);
        if (message->name_bytes)
            CHECK(buf_append(queue, name.data, name.len) == 0 && buf_append(queue, "", 1) == 0);
        notifier->unsent_entries += message->name_bytes > 0;
        notifier->queued_entries += message->name_bytes > 0;
        uv_cond_signal(&notifier->work);
    }
    uv_mutex_unlock(&notifier->mutex);
    if (!fits)
        log_error("cannot queue a kernel cache invalidation: too many are pending; the mount may show stale data");
    return fits;
}

/* Requeues the notifications for inodes that the kernel did not have but may still create. Returns false if none are
 * left. */
static bool retry_missed(struct notifier *notifier)
{
    struct buf missed = notifier->missed;
    struct kernel_notification message;
    bool is_queued = false;
    notifier->missed = (struct buf){0};
    notifier->retries++;
    if (notifier->retries > NOTIFIER_RETRIES_MAX) {
        if (!notifier->has_timed_names)
            notifier_begin_epoch(notifier, "the kernel has not finished a lookup of a changed file");
        missed.len = 0;
    }
    for (size_t at = 0; at < missed.len; at += sizeof message) {
        memcpy(&message, missed.data + at, sizeof message);
        if (notifier->has_inode(notifier->user, message.id))
            is_queued |= enqueue(notifier, &message, (struct bytes){0});
    }
    buf_close(&missed);
    if (!is_queued)
        notifier->retries = 0;
    return is_queued;
}

static void on_async(uv_async_t *async)
{
    struct notifier *notifier = async->data;
    uv_mutex_lock(&notifier->mutex);
    bool is_drained = !notifier->is_sending && !notifier->queue.len, ended = notifier->ended;
    uv_mutex_unlock(&notifier->mutex);
    CHECK(!is_drained || notifier->stopping || !notifier->unsent_entries); /* notifier_sent_seq depends on that */
    if (ended) {
        uv_thread_join(&notifier->thread);
        uv_close((uv_handle_t *)&notifier->wakeup, on_wakeup_closed);
    } else if (is_drained && !notifier->stopping && !retry_missed(notifier)) {
        notifier->on_drained(notifier->user);
    }
}

bool notifier_inode(struct notifier *notifier, uint64_t id, bool data)
{
    return enqueue(notifier, &(struct kernel_notification){.id = id, .offset = data ? 0 : -1}, (struct bytes){0});
}

bool notifier_range(struct notifier *notifier, uint64_t id, uint64_t offset, uint64_t length)
{
    struct kernel_notification message = {.id = id, .offset = (int64_t)offset, .length = (int64_t)length};
    return enqueue(notifier, &message, (struct bytes){0});
}

bool notifier_entry(struct notifier *notifier, uint64_t dir, struct bytes name)
{
    return enqueue(notifier, &(struct kernel_notification){.id = dir, .name_bytes = name.len + 1}, name);
}

bool notifier_expire_entry(struct notifier *notifier, uint64_t dir, struct bytes name)
{
    return enqueue(notifier, &(struct kernel_notification){.id = dir, .name_bytes = name.len + 1, .expire_only = true},
                   name);
}

bool notifier_change(struct notifier *notifier, const struct kv_invalidation *change)
{
    if (!kv_invalidation_has_name(change))
        return notifier_inode(notifier, change->id, change->kind == KV_INVAL_DATA);
    if (change->kind == KV_INVAL_PERMS)
        return notifier_expire_entry(notifier, change->id, change->name);
    return notifier_entry(notifier, change->id, change->name);
}

void notifier_begin_epoch(struct notifier *notifier, const char *cause)
{
    if (kernel_notify_epoch(notifier->conn) < 0)
        return;
    notifier->epochs++;
    log_warning("invalidated all cached names because %s (%" PRIu64 " so far). That unmounts any file system inside "
                "this mount; mount it again if there was one",
                cause, notifier->epochs);
}

int notifier_start(struct notifier *notifier, uv_loop_t *loop, struct kernel_conn *conn,
                   bool (*has_inode)(void *user, uint64_t id), void (*on_drained)(void *user), void *user)
{
    *notifier = (struct notifier){.conn = conn, .has_inode = has_inode, .on_drained = on_drained, .user = user};
    int rc = uv_mutex_init(&notifier->mutex);
    if (rc < 0)
        return rc;
    if ((rc = uv_cond_init(&notifier->work)) < 0)
        goto err_mutex;
    if ((rc = uv_async_init(loop, &notifier->wakeup, on_async)) < 0)
        goto err_work;
    notifier->wakeup.data = notifier;
    if ((rc = uv_thread_create(&notifier->thread, run, notifier)) < 0)
        goto err_wakeup;
    notifier->started = true;
    return 0;

err_wakeup:
    uv_close((uv_handle_t *)&notifier->wakeup, NULL);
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

void notifier_report_drain(struct notifier *notifier)
{
    if (notifier->started && !notifier->stopping)
        uv_async_send(&notifier->wakeup);
}

bool notifier_is_busy(struct notifier *notifier)
{
    if (!notifier->started)
        return false;
    uv_mutex_lock(&notifier->mutex);
    bool is_busy = notifier->is_sending || notifier->queue.len;
    uv_mutex_unlock(&notifier->mutex);
    return is_busy;
}
