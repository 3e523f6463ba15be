/* FUSE read. Data for the page cache needs a lease, and an end of file that agrees with the kernel's size:
 *
 *   READ ──> stat, unless the inode is leased ──> read ──> wait, if the size is in doubt (attr_barrier.h) ──> reply
 *
 * A page fault, sendfile(2) and splice(2) send no getattr, so without the stat no recall would drop their pages.
 */
#include "fsd/ops/ops.h"

#include "fsd/request/direct_io.h"
#include "fsd/request/writeback.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

enum { WHOLE_VALUE_BYTES = 4096 }; /* a smaller value is in one page */

enum { KEEP_MS = 100 }; /* a program on a busy host may wait this long for a processor */

struct delayed_read {
    struct attr_wait wait;
    struct kernel_request *req;
    uint64_t offset, size, version;
    struct buf data;
};

static void start_read(struct kernel_request *req, uint64_t id, uint64_t offset, uint64_t size, bool is_direct);

static int gather(struct buf *all, const struct kv_reply *reply)
{
    int rc = 0;
    all->len = 0;
    for (size_t i = 0; i < reply->count && rc == 0; i++)
        rc = buf_append(all, reply->pieces[i].data, reply->pieces[i].len);
    return rc;
}

/* The data goes from the store's memory to the kernel without a copy, unless it has too many pieces for writev(2). */
static const struct kv_request *reply_to_read(struct fs_call *call, const struct kv_reply *reply)
{
    struct buf *all = &call->fs->scratch;
    if (reply->error)
        kernel_reply_error(call->req, fs_errno(call, reply->error));
    else if (reply->count <= KERNEL_REPLY_PIECES_MAX)
        kernel_reply_pieces(call->req, reply->pieces, reply->count);
    else if (gather(all, reply) < 0)
        kernel_reply_error(call->req, ENOMEM);
    else
        kernel_reply_data(call->req, all->data, all->len);
    return NULL;
}

/* A recall or a new size makes the kernel drop the page, often before the program has copied it. If each new attempt
 * went to the store, a busy writer would starve the program. So the data is kept for that attempt. Swaps the
 * buffers. */
static void keep_data(struct fs *fs, struct fs_last_read read, struct buf *data)
{
    read.until_ms = uv_now(fs->deadlines.timer.loop) + KEEP_MS;
    read.data = *data;
    *data = fs->last_read.data;
    fs->last_read = read;
}

static void keep_if_recalled(struct fs_call *call, const struct inode_state *state, const struct kv_reply *reply)
{
    struct fs *fs = call->fs;
    const struct fs_last_read read = {
        .id = call->id, .offset = call->offset, .size = call->size, .version = state->version};
    if (fs->leased && (!state->is_leased || state->contents != PART_CURRENT) && gather(&fs->scratch, reply) == 0)
        keep_data(fs, read, &fs->scratch);
}

static void record_read(struct kernel_request *req, uint64_t id, uint64_t offset, uint64_t size)
{
    const struct inode_event read = {
        .kind = INODE_PAGES_READ, .thread = (uint32_t)req->caller.pid, .start = offset, .end = offset + size};
    attr_barrier_record(&fs_of(req)->barrier, id, &read);
}

/* A call that began after a later change has fetched a newer version, except through a mapping, which the refresh
 * covers. */
static bool reply_with_kept_data(struct kernel_request *req, uint64_t id, uint64_t offset, uint64_t size)
{
    struct fs *fs = fs_of(req);
    const struct fs_last_read *last = &fs->last_read;
    if (last->id != id || last->offset != offset || last->size < size ||
        uv_now(fs->deadlines.timer.loop) >= last->until_ms)
        return false;
    const struct inode_state *state = attr_barrier_state(&fs->barrier, id);
    bool is_short = last->data.len < size;
    if (state->version != last->version || (is_short && state->bytes != offset + last->data.len) ||
        inode_state_delays_read(state, is_short) || !fs_is_open(fs, id) || writeback_is_dirty(fs, id) ||
        fence_forbids_caching(fs, id))
        return false;
    record_read(req, id, offset, size);
    inode_refresh_soon(&fs->refresh, id);
    kernel_reply_data(req, last->data.data, is_short ? last->data.len : size);
    return true;
}

/* Returns whether the program would get null bytes, or a part of a small value that the file has never had. */
static bool would_be_wrong(const struct fs_last_read *last, const struct delayed_read *read)
{
    if (read->wait.result != ATTR_WAIT_TOO_SMALL)
        return read->wait.result == ATTR_WAIT_TOO_LARGE;
    bool is_appended = last->id == read->wait.attr.id && last->data.len && last->data.len <= read->data.len &&
                       memcmp(last->data.data, read->data.data, last->data.len) == 0;
    return read->wait.attr.size < WHOLE_VALUE_BYTES && !is_appended;
}

/* An error unlocks the page for the thread that blocks the size. The kernel then reads the page once more, before it
 * passes the error to the program. */
static void on_size_stored(struct attr_wait *wait)
{
    struct delayed_read *read = container_of(wait, struct delayed_read, wait);
    struct fs *fs = fs_of(read->req);
    bool is_short = read->data.len < read->size;
    if (is_short && wait->result == ATTR_WAIT_OUTDATED)
        start_read(read->req, wait->attr.id, read->offset, read->size, false);
    else if (is_short && would_be_wrong(&fs->last_read, read))
        kernel_reply_error(read->req, EINTR);
    else
        kernel_reply_data(read->req, read->data.data, read->data.len);
    const struct fs_last_read kept = {
        .id = wait->attr.id, .offset = read->offset, .size = read->size, .version = read->version};
    if (wait->result == ATTR_WAIT_DONE)
        keep_data(fs, kept, &read->data);
    buf_close(&read->data);
    free(read);
}

static void delay_reply(struct fs_call *call, const struct kv_reply *reply, uint64_t file_bytes)
{
    struct buf data = {0};
    struct delayed_read *read = gather(&data, reply) < 0 ? NULL : malloc(sizeof *read);
    if (!read) {
        buf_close(&data);
        kernel_reply_error(call->req, ENOMEM);
        return;
    }
    *read = (struct delayed_read){.req = call->req, .offset = call->offset, .size = call->size, .data = data};
    read->version = attr_barrier_state(&call->fs->barrier, call->id)->version;
    read->wait = (struct attr_wait){.attr = {.id = call->id, .mode = S_IFREG, .size = file_bytes},
                                    .is_read = true,
                                    .required = INODE_SIZE,
                                    .on_done = on_size_stored};
    kernel_request_set_interrupt(call->req, NULL, NULL);
    attr_barrier_wait(&call->fs->barrier, &read->wait);
}

static const struct kv_request *request_attr(struct fs_call *call);

/* An empty reply does not show where the file ends. Changes that were buffered during the read are newer than it. */
static const struct kv_request *finish_read(struct fs_call *call, const struct kv_reply *reply)
{
    struct attr_barrier *barrier = &call->fs->barrier;
    const struct inode_state *state = attr_barrier_state(barrier, call->id);
    if (reply->error || writeback_is_dirty(call->fs, call->id))
        return reply_to_read(call, reply);
    bool is_short = reply->bytes < call->size, shows_end = is_short && (reply->bytes || !call->offset);
    const struct inode_event end = {.kind = INODE_END_SEEN, .end = call->offset + reply->bytes};
    if (shows_end)
        attr_barrier_record(barrier, call->id, &end);
    else if (is_short && state->bytes > call->offset)
        return request_attr(call);
    if (!inode_state_delays_read(state, is_short)) {
        keep_if_recalled(call, state, reply);
        return reply_to_read(call, reply);
    }
    delay_reply(call, reply, state->bytes);
    return NULL;
}

static const struct kv_request *request_data(struct fs_call *call)
{
    if (!call->is_direct)
        record_read(call->req, call->id, call->offset, call->size);
    call->finish = call->is_direct ? reply_to_read : finish_read;
    call->second = (struct kv_request){
        .op = KV_OP_READ, .inode = kv_ref_id(call->id), .offset = call->offset, .length = call->size};
    return &call->second;
}

static const struct kv_request *finish_stat(struct fs_call *call, const struct kv_reply *reply)
{
    if (reply->error)
        return reply_to_read(call, reply);
    fs_record_attr(call, &reply->attr);
    return request_data(call);
}

static const struct kv_request *request_attr(struct fs_call *call)
{
    call->finish = finish_stat;
    call->second = (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(call->id)};
    return &call->second;
}

static void start_read(struct kernel_request *req, uint64_t id, uint64_t offset, uint64_t size, bool is_direct)
{
    struct fs *fs = fs_of(req);
    struct fs_call *call = fs_call(req, NULL);
    if (!call)
        return;
    call->id = id;
    call->offset = offset;
    call->size = size;
    call->is_direct = is_direct;
    bool needs_lease = !is_direct && (fs->leased || !fs->backend->shared) && fs_kernel_has_inode(fs, id) &&
                       !attr_barrier_state(&fs->barrier, id)->is_leased;
    fs_submit(call, needs_lease ? request_attr(call) : request_data(call));
}

void op_read(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *file)
{
    if (control_files_read(req, ino, size, offset))
        return;
    direct_io_record_buffered(fs_of(req), id_of_ino(ino), file);
    if (writeback_holds_truncation(fs_of(req), id_of_ino(ino)))
        kernel_reply_data(req, NULL, 0);
    else if (direct_io_is_direct(file) || !reply_with_kept_data(req, id_of_ino(ino), (uint64_t)offset, size))
        start_read(req, id_of_ino(ino), (uint64_t)offset, size, direct_io_is_direct(file));
}
