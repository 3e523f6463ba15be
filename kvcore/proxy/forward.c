/* Forwards a downstream's requests to the store, and relays the replies. A struct forward is one such request in
 * flight.
 */
#include "kvcore/proxy/downstream.h"

#include "kvcore/base/error.h"
#include "kvcore/proxy/classify.h"

#include <stdlib.h>

enum { SPARE_MAX = 4096, REPLY_ESTIMATE_MIN_BYTES = PROXY_WINDOW_BYTES / 256 };

struct forward {
    struct kv_call call; /* must be first: the call pointer is cast to the forward */
    LIST_ENTRY(forward) list;
    struct reply_target target;
    uint64_t bytes;        /* size of the request */
    uint64_t window_bytes; /* share of the downstream's window; 0 for a blocking request */
    bool withdrawn;
    bool is_atomic_exec; /* a Redis transaction that is not split by shard */
};

static struct forward *forward_new(struct proxy *proxy)
{
    struct forward *forward = LIST_FIRST(&proxy->spare_forwards);
    if (!forward)
        return malloc(sizeof *forward);
    LIST_REMOVE(forward, list);
    proxy->spare_count--;
    return forward;
}

static void forward_free(struct proxy *proxy, struct forward *forward)
{
    if (proxy->spare_count == SPARE_MAX) {
        free(forward);
        return;
    }
    LIST_INSERT_HEAD(&proxy->spare_forwards, forward, list);
    proxy->spare_count++;
}

void forwards_free_spare(struct proxy *proxy)
{
    while (proxy->spare_count)
        free(forward_new(proxy));
}

static void reply_single_map(struct reply_target target)
{
    struct buf map = {0};
    int rc = primary_trackers_encode_single(&map);
    const struct bytes piece = buf_bytes(&map);
    const struct kv_reply reply = {.error = rc, .kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = map.len};
    downstream_reply(target, &reply);
    buf_close(&map);
}

/* Errors are relayed without redirect information, because a thin client can reach only the proxy. */
static void relay_reply(const struct forward *forward, const struct kv_reply *reply)
{
    struct downstream *downstream = forward->target.downstream;
    uint64_t bytes = 0, remembered = downstream->reply_estimate_bytes - downstream->reply_estimate_bytes / 16;
    if (reply->error && forward->is_atomic_exec)
        redis_conn_note_exec_error(&downstream->redis, forward->target.id, reply);
    if (forward->target.op == KV_OP_SLOT_MAP && primary_trackers_is_single_reply(reply))
        reply_single_map(forward->target);
    else if (reply->error == -ENOSYS && kv_op_is_resp(forward->target.op))
        downstream_reject(forward->target, -ENOSYS,
                          "a node behind this proxy is too old to execute Redis commands; upgrade kvcored");
    else if (reply->error)
        downstream_reject(forward->target, reply->error, "%s", reply->text);
    else
        bytes = downstream_reply(forward->target, reply);
    bytes = bytes > remembered ? bytes : remembered;
    downstream->reply_estimate_bytes = bytes > REPLY_ESTIMATE_MIN_BYTES ? bytes : REPLY_ESTIMATE_MIN_BYTES;
    downstream->proxy->unanswered += reply->error == -ETIMEDOUT || reply->error == KV_UNCERTAIN;
}

static void forward_end(struct forward *forward, const struct kv_reply *reply)
{
    struct downstream *downstream = forward->target.downstream;
    struct proxy *proxy = downstream->proxy;
    if (downstream->info_wait.call == &forward->call)
        info_deadline_end(&proxy->info_deadline, &downstream->info_wait);
    relay_reply(forward, reply);
    LIST_REMOVE(forward, list);
    downstream->window_bytes -= forward->window_bytes;
    proxy->request_bytes -= forward->bytes;
    --*(forward->window_bytes ? &proxy->in_flight : &proxy->waiting);
    forward_free(proxy, forward);
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct forward *forward = (struct forward *)call;
    struct downstream *downstream = forward->target.downstream;
    forward_end(forward, reply);
    downstream_resume(downstream);
}

void forward_begin(struct reply_target target, const struct kv_request *request)
{
    struct downstream *downstream = target.downstream;
    struct proxy *proxy = downstream->proxy;
    uint64_t bytes = classify_bytes(request);
    if (proxy->request_bytes + bytes > PROXY_REQUEST_BYTES_MAX) {
        downstream_reject(target, KV_BUSY, "%s: too many requests are waiting for the proxy's store; try again",
                          kv_op_info(request->op)->name);
        return;
    }
    bool is_optional = request->op == KV_OP_INFO && downstream->redis.is_info_optional;
    if (is_optional && proxy->info_deadline.is_stalled) {
        downstream_reject(target, -ETIMEDOUT, "info: a shard of the proxy's store does not reply");
        return;
    }
    struct client *client = downstream_client(downstream);
    struct forward *forward = client ? forward_new(proxy) : NULL;
    if (!forward) {
        downstream_reject(target, -ENOMEM, "%s: the proxy is out of memory", kv_op_info(request->op)->name);
        return;
    }
    *forward =
        (struct forward){.call.on_reply = on_reply,
                         .target = target,
                         .bytes = bytes,
                         .window_bytes = classify_may_block(request) ? 0 : bytes + downstream->reply_estimate_bytes};
    forward->is_atomic_exec =
        kv_op_is_resp(request->op) && request->resp_flags & KV_RESP_EXEC && !(request->options & KV_OPT_SPLIT);
    if (!forward->window_bytes) /* the time for which it blocks is no latency */
        downstream_record_latency(&forward->target);
    LIST_INSERT_HEAD(&downstream->forwards, forward, list);
    downstream->window_bytes += forward->window_bytes;
    proxy->request_bytes += bytes;
    proxy->forwarded++;
    ++*(forward->window_bytes ? &proxy->in_flight : &proxy->waiting);
    struct kv_request plain;
    if (request->options & KV_OPT_ROUND) { /* `round` extends the client's message ids, and the proxy uses its own */
        plain = *request;
        plain.options &= ~(uint64_t)KV_OPT_ROUND;
        request = &plain;
    }
    const struct kv_reply *reply = backend_submit(client_backend(client), request, &forward->call);
    if (reply)
        forward_end(forward, reply);
    else if (is_optional)
        info_deadline_begin(&proxy->info_deadline, &downstream->info_wait, client_backend(client), &forward->call);
}

void forward_withdraw(struct downstream *downstream, uint64_t id)
{
    struct forward *forward;
    LIST_FOREACH(forward, &downstream->forwards, list)
        if (!forward->window_bytes && !forward->withdrawn && forward->target.wants_reply && forward->target.id == id) {
            forward->withdrawn = true;
            backend_withdraw(client_backend(downstream->dedicated), &forward->call);
        }
}

void forwards_abandon(struct downstream *downstream)
{
    struct forward *forward;
    LIST_FOREACH(forward, &downstream->forwards, list)
        if (!forward->window_bytes && downstream->dedicated)
            backend_cancel(client_backend(downstream->dedicated), &forward->call, -EINTR);
}
