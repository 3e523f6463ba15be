#include "fsd/coherence/small_reads.h"

#include "fsd/coherence/attr_barrier_internal.h"
#include "fsd/coherence/deferred_requests.h"

#include <xxhash.h>

enum {
    /* The store tries a delayed write again in each loop iteration, so after this pause it has probably failed. */
    WRITE_RETRY_MS_MAX = 2,
    HIDDEN_READ_MS = 2, /* nothing shows when a hidden thread has ended its call, but few take longer */
};

static uint64_t now_ms(const struct attr_barrier *barrier) { return uv_now(barrier->timer.loop); }

bool small_reads_apply(const struct fs *fs, uint64_t bytes)
{
    return fs->limits_read_to_first_size && bytes < KEPT_VALUE_BYTES;
}

/* --- the known readers --- */

static bool is_hidden(struct fs *fs, const struct kernel_request *req)
{
    return fs->barrier->doubts_thread_ids || !sent_replies_can_observe(&fs->sent_replies, req->caller.pid);
}

/* The ids of the first inodes of all hash slots have the same low bits. */
static size_t hidden_index_of(uint64_t id) { return XXH3_64bits(&id, sizeof id) % ATTR_BARRIER_HIDDEN_READS; }

/* A thread that finds an empty file reads no page. If memory runs out, the reader stays unknown. */
static void add_reader(struct kernel_request *req, uint64_t id, uint64_t bytes)
{
    struct fs *fs = fs_of(req);
    const struct sent_reply size = {SENT_FILE_SIZE, req->caller.pid, .id = id, .sent_ms = now_ms(fs->barrier)};
    if (!bytes || !small_reads_apply(fs, bytes))
        return;
    if (is_hidden(fs, req))
        fs->barrier->hidden_reads[hidden_index_of(id)] = (struct attr_hidden_read){id, size.sent_ms};
    else
        (void)sent_replies_add(&fs->sent_replies, size);
}

void small_reads_on_getattr(struct kernel_request *req, const struct kv_attr *attr)
{
    if (S_ISREG(attr->mode))
        add_reader(req, attr->id, attr->size);
}

/* After a change, each new read(2) starts with a getattr. A READ without one is then for a mapping or for sendfile(2),
 * which must get the new value. */
void small_reads_on_read(struct kernel_request *req, uint64_t id)
{
    const struct inode_state *state = attr_barrier_state(fs_of(req)->barrier, id);
    if (state->is_leased && state->size == PART_CURRENT)
        add_reader(req, id, state->bytes);
}

static bool has_readers(const struct attr_barrier *barrier, uint64_t id)
{
    const struct attr_hidden_read *hidden = &barrier->hidden_reads[hidden_index_of(id)];
    if (hidden->id == id && now_ms(barrier) - hidden->at_ms <= HIDDEN_READ_MS)
        return true;

    const struct sent_reply *reply;
    for (size_t cursor = 0; (reply = sent_replies_next(&barrier->fs->sent_replies, SENT_FILE_SIZE, id, &cursor));)
        if (now_ms(barrier) - reply->sent_ms < PREEMPTION_MS)
            return true;
    return false;
}

/* --- a server --- */

static bool has_started_resize(const struct attr_barrier *barrier, uint64_t id)
{
    for (const struct attr_wait *wait = TAILQ_FIRST(&barrier->waits); wait; wait = TAILQ_NEXT(wait, link))
        if (wait->attr.id == id && wait->parts && wait->has_awaited_readers)
            return true;
    return false;
}

bool small_reads_needs_old_value(const struct attr_barrier *barrier, const struct attr_wait *read,
                                 uint64_t kernel_bytes)
{
    struct fs *fs = barrier->fs;
    uint64_t id = read->attr.id;
    if (!is_read(read) || read->read_start || read->attr.size <= kernel_bytes)
        return false;
    if (!fs->backend->shared || !small_reads_apply(fs, read->attr.size))
        return false;

    /* A mapping would keep the old page, unless a refresh replaces it. Only an open file gets a refresh, and its drop
     * of the page must not lead to the old value again. */
    if (!fs_is_open(fs, id) || has_started_resize(barrier, id))
        return false;
    if (!has_readers(barrier, id) && !is_hidden(fs, read->req))
        return false;

    const struct buf *old_value = kept_reads_find_value(&fs->kept_reads, id, kernel_bytes);
    return old_value && old_value->len == kernel_bytes;
}

bool small_reads_delay_resize(struct attr_barrier *barrier, struct attr_wait *wait)
{
    uint64_t id = wait->attr.id;
    if (wait->kind != ATTR_WAIT_INODE || !(wait->parts & INODE_SIZE) || wait->has_awaited_readers)
        return false;
    if (!barrier->fs->backend->shared || !small_reads_apply(barrier->fs, attr_barrier_state(barrier, id)->bytes))
        return false;

    sent_replies_poll(&barrier->fs->sent_replies, SENT_FILE_SIZE, id);
    wait->has_awaited_readers = age_ms(barrier, wait) >= PREEMPTION_MS || !has_readers(barrier, id);
    return !wait->has_awaited_readers;
}

/* --- an embedded store --- */

static struct attr_delayed_write *find_write(struct attr_barrier *barrier, uint64_t id)
{
    for (size_t i = 0; i < ATTR_BARRIER_DELAYED_WRITES; i++)
        if (barrier->delayed_writes[i].id == id)
            return &barrier->delayed_writes[i];
    return NULL;
}

/* A write that has failed, or whose client has left, ends without notice. */
static void drop_old_writes(struct attr_barrier *barrier)
{
    for (size_t i = 0; i < ATTR_BARRIER_DELAYED_WRITES; i++)
        if (now_ms(barrier) - barrier->delayed_writes[i].tried_ms > PREEMPTION_MS)
            barrier->delayed_writes[i].id = 0;
}

/* The thread of such a getattr will use the size that the barrier has already stored. */
static bool has_waiting_getattr(const struct attr_barrier *barrier, uint64_t id)
{
    for (const struct attr_wait *wait = TAILQ_FIRST(&barrier->waits); wait; wait = TAILQ_NEXT(wait, link))
        if (wait->attr.id == id && wait->req && wait->req->opcode == FUSE_GETATTR)
            return true;
    return false;
}

/* Without valid attributes, each further read starts with a getattr, which then waits for the write. That also shows
 * when a thread that polls the file has ended its call. Returns whether an earlier read may have queued a READ. */
static bool stop_new_reads(struct fs *fs, uint64_t id)
{
    if (!attr_barrier_state(fs->barrier, id)->is_leased)
        return false;
    kernel_notify_attrs(fs->conn, ino_of_id(id));
    return fs->conn->has_requests && fs->conn->has_requests(fs->conn);
}

bool small_reads_delay_write(struct attr_barrier *barrier, uint64_t id)
{
    struct fs *fs = barrier->fs;
    if (!fs_kernel_has_inode(fs, id) || !small_reads_apply(fs, attr_barrier_state(barrier, id)->bytes))
        return false;

    /* The entry stays until the write has run, because the write may still wait for another file. */
    drop_old_writes(barrier);
    struct attr_delayed_write *write = find_write(barrier, id);
    bool is_first_try = !write;
    if (is_first_try && !(write = find_write(barrier, 0)))
        return false;
    if (is_first_try)
        *write = (struct attr_delayed_write){id, .first_ms = now_ms(barrier)};
    bool may_have_queued_read = is_first_try && stop_new_reads(fs, id);

    if (write->tried_ms != now_ms(barrier))
        sent_replies_poll(&fs->sent_replies, SENT_FILE_SIZE, id);
    write->tried_ms = now_ms(barrier);
    if (write->tried_ms - write->first_ms >= PREEMPTION_MS)
        return false;
    return may_have_queued_read || has_readers(barrier, id) || has_waiting_getattr(barrier, id);
}

void small_reads_on_written(struct attr_barrier *barrier, uint64_t id)
{
    struct attr_delayed_write *write = find_write(barrier, id);
    if (!write)
        return;
    write->id = 0;
    deferred_requests_wake(barrier->fs, DEFERRED_KEY_WRITE);
}

/* A stream of failing writes must not keep the readers waiting, so the write's deadline applies to them too. */
static bool must_await_write(struct kernel_request *req)
{
    struct attr_barrier *barrier = fs_of(req)->barrier;
    const struct attr_delayed_write *write = find_write(barrier, id_of_ino(req->ino));
    return write && now_ms(barrier) - write->tried_ms <= WRITE_RETRY_MS_MAX &&
           now_ms(barrier) - write->first_ms < PREEMPTION_MS;
}

static void on_due(struct fs *fs, struct deferred_request *getattr)
{
    if (must_await_write(getattr->req))
        deferred_requests_add(getattr, WRITE_RETRY_MS_MAX, on_due);
    else
        deferred_requests_resume(fs, getattr);
}

bool small_reads_defer(struct kernel_request *req, const struct fuse_in_header *message)
{
    if (req->opcode != FUSE_GETATTR || !must_await_write(req) || deferred_requests_has_passed(req, DEFERRED_KEY_WRITE))
        return false;

    struct deferred_request getattr = deferred_requests_copy(DEFERRED_KEY_WRITE, req, message);
    deferred_requests_add(&getattr, WRITE_RETRY_MS_MAX, on_due);
    return true;
}
