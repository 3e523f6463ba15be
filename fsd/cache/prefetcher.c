#include "fsd/cache/prefetcher.h"

#include "fsd/cache/detached_call.h"
#include "kvcore/base/check.h"

static void on_prefetched(struct kv_call *call, const struct kv_reply *reply)
{
    struct prefetcher *prefetcher = (struct prefetcher *)call;
    prefetcher->in_flight = false;
    meta_cache_on_reply(prefetcher->cache, &prefetcher->sent, reply);
    if (!reply->error)
        prefetcher_run(prefetcher);
}

void prefetcher_init(struct prefetcher *prefetcher, uv_loop_t *loop, struct meta_cache *cache, struct backend *backend)
{
    *prefetcher = (struct prefetcher){.call.on_reply = on_prefetched, .cache = cache, .backend = backend};
    CHECK(uv_timer_init(loop, &prefetcher->report_timer) == 0);
    prefetcher->report_timer.data = prefetcher;
}

void prefetcher_stop(struct prefetcher *prefetcher)
{
    if (prefetcher->cache)
        prefetcher_report(prefetcher);
    prefetcher->is_stopped = true;
}

void prefetcher_close(struct prefetcher *prefetcher) { uv_close((uv_handle_t *)&prefetcher->report_timer, NULL); }

void prefetcher_run(struct prefetcher *prefetcher)
{
    struct kv_request request;
    if (prefetcher->in_flight || prefetcher->is_stopped || !meta_cache_next_prefetch(prefetcher->cache, &request))
        return;
    prefetcher->sent = meta_cache_on_request(prefetcher->cache, &request);
    const struct kv_reply *reply = backend_submit(prefetcher->backend, &request, &prefetcher->call);
    prefetcher->in_flight = !reply;
    if (reply)
        meta_cache_on_reply(prefetcher->cache, &prefetcher->sent, reply);
}

void prefetcher_report(struct prefetcher *prefetcher)
{
    struct kv_request request;
    uv_timer_stop(&prefetcher->report_timer);
    while (!prefetcher->is_stopped && meta_cache_next_report(prefetcher->cache, &request))
        if (!detached_call_send(prefetcher->backend, &request, false))
            return; /* the files look idle for longer than they are */
}

static void on_report_due(uv_timer_t *timer) { prefetcher_report(timer->data); }

void prefetcher_report_soon(struct prefetcher *prefetcher)
{
    size_t count = meta_cache_unreported(prefetcher->cache);
    if (count >= META_CACHE_REPORT_FILES / 2) /* leaves space for the hits of the next batch of FUSE requests */
        prefetcher_report(prefetcher);
    else if (count && !uv_is_active((uv_handle_t *)&prefetcher->report_timer))
        uv_timer_start(&prefetcher->report_timer, on_report_due, PREFETCHER_REPORT_MS, 0);
}
