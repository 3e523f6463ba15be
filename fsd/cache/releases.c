#include "fsd/cache/releases.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

/* While the server is disconnected, the batch waits for the next request or for the reconnect. */
static void on_timer(uv_timer_t *timer)
{
    struct releases *releases = timer->data;
    releases->is_backing_off = false;
    if (backend_connected(releases->backend))
        releases_send(releases);
}

static void batch_end(struct releases *releases, int error)
{
    releases->in_flight = false;
    releases->is_backing_off =
        error == -ETIMEDOUT || error == KV_BUSY || error == -ENOMEM || error == -ENOSPC || error == -EIO;
    if (releases->is_backing_off) {
        (void)buf_append(&releases->refs, releases->batch.data, releases->batch.len);
        uv_timer_start(&releases->timer, on_timer, RELEASES_RETRY_MS, 0);
    }
    if (error == -ECANCELED) /* closing the backend ends the session and all its holds */
        releases->refs.len = 0;
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct releases *releases = (struct releases *)call;
    batch_end(releases, reply->error);
    releases_send(releases);
}

int releases_init(struct releases *releases, uv_loop_t *loop, struct backend *backend)
{
    *releases = (struct releases){.call.on_reply = on_reply, .backend = backend, .timer.data = releases};
    return uv_timer_init(loop, &releases->timer);
}

void releases_close(struct releases *releases)
{
    CHECK(!releases->in_flight);
    buf_close(&releases->refs);
    buf_close(&releases->batch);
    uv_close((uv_handle_t *)&releases->timer, NULL);
}

void releases_add(struct releases *releases, uint64_t id)
{
    struct kv_ref ref = kv_ref_id(id);
    /* If memory runs out, the hold lasts until the session ends. */
    (void)buf_append(&releases->refs, &ref, sizeof ref);
}

void releases_send(struct releases *releases)
{
    while (releases->refs.len && !releases->in_flight && !releases->is_backing_off) {
        size_t queued = releases->refs.len / sizeof(struct kv_ref), count = queued < REFS_MAX ? queued : REFS_MAX;
        releases->refs.len -= count * sizeof(struct kv_ref);
        struct kv_request request = {.op = KV_OP_RELEASE,
                                     .inodes = (const void *)(releases->refs.data + releases->refs.len),
                                     .inode_count = count};
        releases->batch.len = 0;
        /* If memory runs out, the batch cannot be retried. */
        (void)buf_append(&releases->batch, request.inodes, count * sizeof *request.inodes);
        releases->in_flight = true;
        const struct kv_reply *reply = backend_submit(releases->backend, &request, &releases->call);
        if (reply)
            batch_end(releases, reply->error);
    }
}

void releases_send_soon(struct releases *releases)
{
    if (!releases->refs.len)
        return;
    if (!releases->backend->shared || releases->refs.len >= RELEASES_DELAYED_MAX * sizeof(struct kv_ref))
        releases_send(releases);
    else if (!uv_is_active((uv_handle_t *)&releases->timer))
        uv_timer_start(&releases->timer, on_timer, RELEASES_DELAY_MS, 0);
}
