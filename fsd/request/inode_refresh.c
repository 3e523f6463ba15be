#include "fsd/request/inode_refresh.h"

#include "fsd/request/fs.h"
#include "kvcore/base/container_of.h"

#include <stdlib.h>

struct refresh_wait {
    struct attr_wait wait;
    struct kernel_request *lock; /* NULL for a scheduled refresh */
};

static bool is_current(const struct fs *fs, uint64_t id)
{
    const struct inode_state *state = attr_barrier_state(&fs->barrier, id);
    return !fs_kernel_has_inode(fs, id) || (state->is_leased && !inode_state_stale(state));
}

static void on_repaired(struct attr_wait *wait)
{
    struct refresh_wait *refresh = container_of(wait, struct refresh_wait, wait);
    if (refresh->lock)
        kernel_reply_error(refresh->lock, 0);
    free(refresh);
}

/* After an error the lock is still held. The kernel's attributes are invalid, so the program's next read fetches them
 * and gets the error. */
static const struct kv_request *finish_stat(struct fs_call *call, const struct kv_reply *reply)
{
    struct refresh_wait *refresh = reply->error ? NULL : calloc(1, sizeof *refresh);
    if (!refresh) {
        if (call->req)
            kernel_reply_error(call->req, 0);
        return NULL;
    }
    refresh->lock = call->req;
    refresh->wait.attr = fs_record_attr(call, &reply->attr);
    refresh->wait.required = INODE_PERMS | INODE_SIZE | INODE_CONTENTS | INODE_REPLY;
    refresh->wait.on_done = on_repaired;
    if (call->req)
        kernel_request_set_interrupt(call->req, NULL, NULL);
    if (call->req || fs_is_open(call->fs, call->id)) /* otherwise a worker would keep an idle mount busy */
        attr_barrier_wait(&call->fs->barrier, &refresh->wait);
    else
        free(refresh);
    return NULL;
}

static void start_refresh(struct fs *fs, struct kernel_request *lock, uint64_t id)
{
    const struct kv_request request = {.op = KV_OP_STAT, .inode = kv_ref_id(id)};
    struct fs_call *call = fs_call_buffered(fs, finish_stat);
    if (!call) {
        finish_stat(&(struct fs_call){.req = lock}, &(struct kv_reply){.error = -ENOMEM});
        return;
    }
    call->req = lock;
    call->id = id;
    call->is_direct = true;
    if (lock)
        fs_submit(call, &request);
    else
        fs_submit_buffered(call, &request);
}

void inode_refresh_for_lock(struct kernel_request *req, uint64_t id)
{
    if (is_current(fs_of(req), id))
        kernel_reply_error(req, 0);
    else
        start_refresh(fs_of(req), req, id);
}

static bool needs_refresh(const struct fs *fs, uint64_t id)
{
    return fs->leased && !fs->barrier.is_stopped && fs_is_open(fs, id) && !is_current(fs, id);
}

static int compare_ids(const void *a, const void *b) { return memcmp(a, b, sizeof(uint64_t)); }

static void on_timer(uv_timer_t *timer)
{
    struct inode_refresh *refresh = timer->data;
    struct buf due = refresh->ids;
    uint64_t *ids = (void *)due.data;
    size_t count = due.len / sizeof *ids;
    refresh->ids = (struct buf){0};
    qsort(ids, count, sizeof *ids, compare_ids);
    for (size_t i = 0; i < count; i++)
        if ((!i || ids[i] != ids[i - 1]) && needs_refresh(refresh->fs, ids[i]))
            start_refresh(refresh->fs, NULL, ids[i]);
    buf_close(&due);
}

void inode_refresh_soon(struct inode_refresh *refresh, uint64_t id)
{
    const uv_handle_t *timer = (uv_handle_t *)&refresh->timer;
    if (!uv_is_closing(timer) && needs_refresh(refresh->fs, id) && buf_append(&refresh->ids, &id, sizeof id) == 0 &&
        !uv_is_active(timer))
        uv_timer_start(&refresh->timer, on_timer, INODE_REFRESH_MS, 0);
}

void inode_refresh_init(struct inode_refresh *refresh, uv_loop_t *loop, struct fs *fs)
{
    *refresh = (struct inode_refresh){.fs = fs, .timer.data = refresh};
    uv_timer_init(loop, &refresh->timer);
}

void inode_refresh_close(struct inode_refresh *refresh)
{
    buf_close(&refresh->ids);
    uv_close((uv_handle_t *)&refresh->timer, NULL);
}
