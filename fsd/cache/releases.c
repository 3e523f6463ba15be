#include "fsd/cache/releases.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

enum { BATCH_FIRST = 256 };

static void requeue_batch(struct releases *releases)
{
    const struct kv_ref *refs = (const struct kv_ref *)(const void *)releases->batch.data;
    for (size_t i = 0; i < releases->batch.len / sizeof *refs; i++)
        releases_add(releases, refs[i].id);
}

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
        requeue_batch(releases);
        uv_timer_start(&releases->timer, on_timer, RELEASES_RETRY_MS, 0);
    }
    if (error == -ECANCELED) /* closing the backend ends the session and all its holds */
        releases->count = 0;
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
    free(releases->refs);
    releases->refs = NULL;
    buf_close(&releases->batch);
    uv_close((uv_handle_t *)&releases->timer, NULL);
}

void releases_add(struct releases *releases, uint64_t id)
{
    if (releases->count == releases->capacity) {
        size_t capacity = releases->capacity ? releases->capacity * 2 : BATCH_FIRST;
        struct kv_ref *refs = realloc(releases->refs, capacity * sizeof *refs);
        if (!refs)
            return; /* the hold lasts until the session ends */
        releases->refs = refs;
        releases->capacity = capacity;
    }
    releases->refs[releases->count++] = kv_ref_id(id);
}

void releases_send(struct releases *releases)
{
    while (releases->count && !releases->in_flight && !releases->is_backing_off) {
        size_t count = releases->count < REFS_MAX ? releases->count : REFS_MAX, first = releases->count - count;
        struct kv_request request = {.op = KV_OP_RELEASE, .inodes = releases->refs + first, .inode_count = count};
        releases->batch.len = 0;
        /* If memory runs out, the batch cannot be retried. */
        (void)buf_append(&releases->batch, request.inodes, count * sizeof *request.inodes);
        releases->count = first;
        releases->in_flight = true;
        const struct kv_reply *reply = backend_submit(releases->backend, &request, &releases->call);
        if (reply)
            batch_end(releases, reply->error);
    }
}

void releases_send_soon(struct releases *releases)
{
    if (!releases->count)
        return;
    if (!releases->backend->shared || releases->count >= RELEASES_DELAYED_MAX)
        releases_send(releases);
    else if (!uv_is_active((uv_handle_t *)&releases->timer))
        uv_timer_start(&releases->timer, on_timer, RELEASES_DELAY_MS, 0);
}
