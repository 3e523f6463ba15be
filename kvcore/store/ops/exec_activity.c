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

int exec_SUPPORTS(struct exec *exec)
{
    exec->session->supports_spread |= bytes_equal(exec->request->name, bytes_of("spread"));
    exec->session->lease_client.supports_file_cache |= bytes_equal(exec->request->name, bytes_of("file_cache"));
    return 0;
}

int exec_MOUNTED(struct exec *exec)
{
    session_set_mount(exec->session, exec->request->name);
    return 0;
}
