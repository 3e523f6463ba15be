#include "fsd/cache/releases.h"

#include "fsd/cache/lookup_counts.h"
#include "fsd/keeper/records.h"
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
        (void)buf_append(releases->source, releases->batch.data, releases->batch.len);
        uv_timer_start(&releases->timer, on_timer, RELEASES_RETRY_MS, 0);
    }
    if (error == -ECANCELED) /* closing the backend ends the session and all its holds */
        releases->refs.len = releases->unconfirmed.len = 0;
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
    buf_close(&releases->unconfirmed);
    buf_close(&releases->batch);
    uv_close((uv_handle_t *)&releases->timer, NULL);
}

void releases_add(struct releases *releases, uint64_t id)
{
    struct kv_ref ref = kv_ref_id(id);
    records_append(releases->journal, RECORD_RELEASE, ino_of_id(id), 0);
    /* If memory runs out, the hold lasts until the session ends. */
    (void)buf_append(&releases->refs, &ref, sizeof ref);
}

int releases_add_unconfirmed(struct releases *releases, uint64_t id)
{
    struct kv_ref ref = kv_ref_id(id);
    return buf_append(&releases->unconfirmed, &ref, sizeof ref);
}

size_t releases_count(const struct releases *releases)
{
    return (releases->refs.len + releases->unconfirmed.len) / sizeof(struct kv_ref);
}

static void save_refs(struct journal *journal, const struct buf *array)
{
    const struct kv_ref *refs = (const void *)array->data;
    for (size_t i = 0; i < array->len / sizeof *refs; i++)
        records_append(journal, RECORD_RELEASE, ino_of_id(refs[i].id), 0);
}

void releases_save(const struct releases *releases)
{
    save_refs(releases->journal, &releases->refs);
    save_refs(releases->journal, &releases->unconfirmed);
    if (releases->in_flight)
        save_refs(releases->journal, &releases->batch);
}

/* Returns the number of inodes that are left. */
static size_t postpone_referenced(struct releases *releases, struct kv_ref *refs, size_t count)
{
    size_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        if (!lookup_counts_get(releases->inodes, refs[i].id))
            refs[kept++] = refs[i];
        else if (releases->source == &releases->unconfirmed)
            lookup_counts_set_flag(releases->inodes, refs[i].id, LOOKUP_INHERITED);
        else
            lookup_counts_count_hold(releases->inodes, refs[i].id);
    }
    return kept;
}

void releases_send(struct releases *releases)
{
    while (releases_count(releases) && !releases->in_flight && !releases->is_backing_off) {
        struct buf *source = releases->source = releases->refs.len ? &releases->refs : &releases->unconfirmed;
        size_t queued = source->len / sizeof(struct kv_ref), count = queued < REFS_MAX ? queued : REFS_MAX;
        source->len -= count * sizeof(struct kv_ref);
        struct kv_ref *refs = (void *)(source->data + source->len);
        if (!(count = postpone_referenced(releases, refs, count)))
            continue;
        struct kv_request request = {.op = KV_OP_RELEASE, .inodes = refs, .inode_count = count};
        releases->batch.len = 0;
        /* If memory runs out, the batch cannot be retried. */
        (void)buf_append(&releases->batch, request.inodes, count * sizeof *request.inodes);
        releases->in_flight = true;
        const struct kv_reply *reply = backend_submit(releases->backend, &request, &releases->call);
        if (reply)
            batch_end(releases, reply->error);
    }
    if (!releases->unconfirmed.len)
        buf_close(&releases->unconfirmed);
}

void releases_send_soon(struct releases *releases)
{
    if (!releases_count(releases))
        return;
    if (!releases->backend->shared || releases_count(releases) >= RELEASES_DELAYED_MAX)
        releases_send(releases);
    else if (!uv_is_active((uv_handle_t *)&releases->timer))
        uv_timer_start(&releases->timer, on_timer, RELEASES_DELAY_MS, 0);
}
