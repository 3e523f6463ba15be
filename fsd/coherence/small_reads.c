#include "fsd/coherence/small_reads.h"

#include "fsd/coherence/attr_barrier_internal.h"
#include "fsd/coherence/deferred_requests.h"

enum {
    READER_REPLIES = SENT_FILE_SIZE | SENT_SHORT_READ,
    /* The store tries a delayed write again in each loop iteration, so after this pause its client is probably gone. */
    WRITE_RETRY_MS_MAX = 2,
};

bool small_reads_apply(const struct fs *fs, uint64_t bytes)
{
    return fs->limits_read_to_first_size && bytes < KEPT_VALUE_BYTES;
}

/* A thread that finds an empty file reads no page. */
void small_reads_on_getattr(struct kernel_request *req, const struct kv_attr *attr)
{
    struct fs *fs = fs_of(req);
    if (!S_ISREG(attr->mode) || !attr->size || !small_reads_apply(fs, attr->size))
        return;
    if (fs->barrier->doubts_thread_ids || !sent_replies_can_observe(&fs->sent_replies, req->caller.pid))
        return;

    const struct sent_reply size = {SENT_FILE_SIZE, req->caller.pid, .id = attr->id,
                                    .sent_ms = uv_now(fs->barrier->timer.loop)};
    (void)sent_replies_add(&fs->sent_replies, size); /* if memory runs out, the reader is as unknown as a hidden one */
}

static bool has_paged_read(const struct fs *fs, uint64_t id)
{
    const struct kernel_request *req;
    LIST_FOREACH(req, &fs->conn->pending, link)
        if (req->opcode == FUSE_READ && req->ino == ino_of_id(id) && !open_files_is_direct(&fs->open_files, req->fh))
            return true;
    return false;
}

static bool has_readers(const struct attr_barrier *barrier, uint64_t id)
{
    const struct sent_replies *replies = &barrier->fs->sent_replies;
    const struct sent_reply *reply;
    for (size_t cursor = 0; (reply = sent_replies_next(replies, READER_REPLIES, id, &cursor));)
        if (uv_now(barrier->timer.loop) - reply->sent_ms < ATTR_BARRIER_LOCK_MS)
            return true;
    return has_paged_read(barrier->fs, id);
}

/* --- a server --- */

static bool have_readers_resumed(const struct attr_barrier *barrier, uint64_t id)
{
    for (const struct attr_wait *wait = TAILQ_FIRST(&barrier->waits); wait; wait = TAILQ_NEXT(wait, link))
        if (wait->attr.id == id && wait->parts && wait->has_awaited_readers)
            return true;
    return false;
}

bool small_reads_needs_old_value(const struct attr_barrier *barrier, const struct attr_wait *read,
                                 uint64_t kernel_bytes)
{
    const struct fs *fs = barrier->fs;
    if (!is_read(read) || !fs->backend->shared || !small_reads_apply(fs, read->attr.size))
        return false;
    if (read->read_start || read->attr.size <= kernel_bytes)
        return false;

    /* A later read(2) waits in its getattr, so this READ is for a mapping. The old value would keep that from ever
     * getting the new one. */
    if (have_readers_resumed(barrier, read->attr.id))
        return false;

    const struct buf *old_value = kept_reads_find_value(&fs->kept_reads, read->attr.id, kernel_bytes);
    return old_value && old_value->len == kernel_bytes;
}

bool small_reads_delay_resize(struct attr_barrier *barrier, struct attr_wait *wait)
{
    uint64_t id = wait->attr.id;
    if (wait->kind != ATTR_WAIT_INODE || !(wait->parts & INODE_SIZE) || wait->has_awaited_readers)
        return false;
    if (!barrier->fs->backend->shared || !small_reads_apply(barrier->fs, attr_barrier_state(barrier, id)->bytes))
        return false;

    sent_replies_poll(&barrier->fs->sent_replies, READER_REPLIES, id);
    wait->has_awaited_readers = age_ms(barrier, wait) >= ATTR_BARRIER_LOCK_MS || !has_readers(barrier, id);
    return !wait->has_awaited_readers;
}

/* --- an embedded store --- */

static struct attr_delayed_write *find_write_slot(struct attr_barrier *barrier, uint64_t id)
{
    return &barrier->delayed_writes[id % ATTR_BARRIER_DELAYED_WRITES];
}

static bool has_delayed_write(struct attr_barrier *barrier, uint64_t id)
{
    const struct attr_delayed_write *write = find_write_slot(barrier, id);
    return write->id == id && uv_now(barrier->timer.loop) - write->tried_ms <= WRITE_RETRY_MS_MAX;
}

/* The thread of such a getattr will use the size that the barrier has already stored. */
static bool has_waiting_getattr(const struct attr_barrier *barrier, uint64_t id)
{
    for (const struct attr_wait *wait = TAILQ_FIRST(&barrier->waits); wait; wait = TAILQ_NEXT(wait, link))
        if (wait->attr.id == id && wait->req && wait->req->opcode == FUSE_GETATTR &&
            age_ms(barrier, wait) < ATTR_BARRIER_LOCK_MS)
            return true;
    return false;
}

bool small_reads_delay_write(struct attr_barrier *barrier, uint64_t id)
{
    struct fs *fs = barrier->fs;
    struct attr_delayed_write *write = find_write_slot(barrier, id);
    uint64_t now_ms = uv_now(barrier->timer.loop);
    if (!fs_kernel_has_inode(fs, id) || !small_reads_apply(fs, attr_barrier_state(barrier, id)->bytes))
        return false;

    /* Without valid attributes, each further read starts with a getattr, which makes its thread known. That also shows
     * when a thread that polls the file has resumed. */
    bool is_first_try = !has_delayed_write(barrier, id);
    bool has_valid_attrs = attr_barrier_state(barrier, id)->is_leased;
    if (is_first_try && has_valid_attrs)
        kernel_notify_attrs(fs->conn, ino_of_id(id));
    if (is_first_try || write->tried_ms != now_ms)
        sent_replies_poll(&fs->sent_replies, READER_REPLIES, id);

    /* An earlier read may have queued its READ. The write takes its slot to wait for that, so it does so only once. */
    bool may_have_queued_read =
        has_valid_attrs && !write->id && fs->conn->has_requests && fs->conn->has_requests(fs->conn);
    if (may_have_queued_read || has_readers(barrier, id) || has_waiting_getattr(barrier, id)) {
        *write = (struct attr_delayed_write){id, now_ms};
        return true;
    }

    if (write->id == id) {
        write->id = 0;
        deferred_requests_wake(fs, DEFERRED_KEY_WRITE);
    }
    return false;
}

static void on_due(struct fs *fs, struct deferred_request *getattr)
{
    if (has_delayed_write(fs->barrier, id_of_ino(getattr->req->ino)))
        deferred_requests_add(getattr, WRITE_RETRY_MS_MAX, on_due);
    else
        deferred_requests_resume(fs, getattr);
}

bool small_reads_defer(struct kernel_request *req, const struct fuse_in_header *message)
{
    if (req->opcode != FUSE_GETATTR || !has_delayed_write(fs_of(req)->barrier, id_of_ino(req->ino)))
        return false;
    if (deferred_requests_has_passed(req, DEFERRED_KEY_WRITE))
        return false;

    struct deferred_request getattr = deferred_requests_copy(DEFERRED_KEY_WRITE, req, message);
    deferred_requests_add(&getattr, WRITE_RETRY_MS_MAX, on_due);
    return true;
}
