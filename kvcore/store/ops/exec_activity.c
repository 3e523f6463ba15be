/* Handlers of the operations that report on recent requests (activity.h). */
#include "kvcore/base/error.h"
#include "kvcore/store/ops/handlers.h"

static uint32_t limit_of(const struct kv_request *request)
{
    return request->options & KV_OPT_LIMIT && request->limit ? request->limit : UINT32_MAX;
}

int exec_SLOWLOG(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    slowlog_add_rows(&exec->store->activity.slowlog, request->options & KV_OPT_SINCE ? request->offset : 0,
                     limit_of(request), &fields);
    return fields_finish_rows(&fields, exec->reply);
}

int exec_SLOWLOG_RESET(struct exec *exec)
{
    slowlog_reset(&exec->store->activity.slowlog);
    return 0;
}

int exec_PREFIXES(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    if (request->length > PREFIX_DEPTH_MAX)
        return kv_reply_fail(exec->reply, -EINVAL, "prefixes: the depth is 1 to %d", PREFIX_DEPTH_MAX);
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    prefix_counts_add_rows(&exec->store->activity.prefixes, request->length ? (unsigned)request->length : 1,
                           limit_of(request), clock_mono_ms(exec->store->options.clock), &fields);
    return fields_finish_rows(&fields, exec->reply);
}

/* Returns the duration in the feature `cache-lease=MS`, or 0 for another or an invalid feature. */
static uint32_t parse_cache_lease(struct bytes feature)
{
    const struct bytes prefix = bytes_of("cache-lease=");
    uint32_t ms = 0;
    if (feature.len < prefix.len || memcmp(feature.data, prefix.data, prefix.len) != 0)
        return 0;
    for (size_t i = prefix.len; i < feature.len; i++) {
        if (feature.data[i] < '0' || feature.data[i] > '9' || ms > LEASE_MS_MAX)
            return 0;
        ms = 10 * ms + (uint32_t)(feature.data[i] - '0');
    }
    return ms >= LEASE_MS_MIN && ms <= LEASE_MS_MAX ? ms : 0;
}

/* A client never lengthens its cache lease, so a new primary that lacks the record only waits longer. */
static void accept_cache_lease(struct exec *exec, uint32_t ms)
{
    struct resumable_session *resumable = exec->session->resumable;
    if (!ms || !exec->session->lease_client.joined)
        return;
    exec->session->lease_client.cache_lease_ms = ms;
    if (!resumable || (resumable->cache_lease_ms && resumable->cache_lease_ms <= ms) || !store_may_log(exec->store))
        return;
    sessions_before_change(&exec->store->state.sessions, resumable);
    resumable->cache_lease_ms = ms;
    exec_refresh(exec);
    exec_log_session(exec, SESSION_STARTED, resumable);
}

int exec_SUPPORTS(struct exec *exec)
{
    accept_cache_lease(exec, parse_cache_lease(exec->request->name));
    exec->session->supports_spread |= bytes_equal(exec->request->name, bytes_of("spread"));
    exec->session->supports_logged |= bytes_equal(exec->request->name, bytes_of("logged"));
    exec->session->lease_client.supports_file_cache |= bytes_equal(exec->request->name, bytes_of("file_cache"));
    return 0;
}

int exec_MOUNTED(struct exec *exec)
{
    session_set_mount(exec->session, exec->request->name);
    return 0;
}
