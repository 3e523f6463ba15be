/* Forwards: each is a guest's request on its way to the store and back. */
#include "kvcore/proxy/downstream.h"

#include "kvcore/base/error.h"
#include "kvcore/proxy/classify.h"

#include <stdlib.h>

enum { SPARE_MAX = 4096, ANSWER_BYTES_MIN = PROXY_WINDOW_BYTES / 256 };

struct forward {
    struct kv_call call; /* first, so that a pointer to it is one to the forward */
    LIST_ENTRY(forward) list;
    struct asker asker;
    enum kv_op op;
    uint64_t bytes;        /* of the request */
    uint64_t window_bytes; /* its part of the guest's; 0: it waits for other clients */
    bool withdrawn;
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

static void answer_single_map(struct asker asker)
{
    struct buf map = {0};
    int rc = scouts_encode_single(&map);
    const struct bytes piece = buf_bytes(&map);
    const struct kv_reply reply = {.error = rc, .kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = map.len};
    guest_answer(asker, &reply);
    buf_close(&map);
}

/* An error goes back without what leads to other nodes: a thin client has only the proxy to ask. */
static void answer(const struct forward *forward, const struct kv_reply *reply)
{
    struct guest *guest = forward->asker.guest;
    uint64_t bytes = 0, remembered = guest->answer_bytes - guest->answer_bytes / 16;
    if (forward->op == KV_OP_SLOT_MAP && scouts_means_single(reply))
        answer_single_map(forward->asker);
    else if (reply->error)
        guest_refuse(forward->asker, reply->error, "%s", reply->text);
    else
        bytes = guest_answer(forward->asker, reply);
    bytes = bytes > remembered ? bytes : remembered;
    guest->answer_bytes = bytes > ANSWER_BYTES_MIN ? bytes : ANSWER_BYTES_MIN;
    guest->proxy->unanswered += reply->error == -ETIMEDOUT || reply->error == KV_UNCERTAIN;
}

static void forward_end(struct forward *forward, const struct kv_reply *reply)
{
    struct guest *guest = forward->asker.guest;
    struct proxy *proxy = guest->proxy;
    answer(forward, reply);
    LIST_REMOVE(forward, list);
    guest->window_bytes -= forward->window_bytes;
    proxy->request_bytes -= forward->bytes;
    --*(forward->window_bytes ? &proxy->passing : &proxy->waiting);
    forward_free(proxy, forward);
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct forward *forward = (struct forward *)call;
    struct guest *guest = forward->asker.guest;
    forward_end(forward, reply);
    guest_go_on(guest);
}

void forward_begin(struct asker asker, const struct kv_request *request)
{
    struct guest *guest = asker.guest;
    struct proxy *proxy = guest->proxy;
    uint64_t bytes = triage_bytes(request);
    if (proxy->request_bytes + bytes > PROXY_REQUEST_BYTES_MAX) {
        guest_refuse(asker, KV_BUSY, "%s: too many requests wait for the proxy's store already; try again",
                     kv_op_info(request->op)->name);
        return;
    }
    struct client *client = guest_client(guest);
    struct forward *forward = client ? forward_new(proxy) : NULL;
    if (!forward) {
        guest_refuse(asker, -ENOMEM, "%s: the proxy has no memory left", kv_op_info(request->op)->name);
        return;
    }
    *forward = (struct forward){.call.on_reply = on_reply,
                                .asker = asker,
                                .op = request->op,
                                .bytes = bytes,
                                .window_bytes = triage_waits(request) ? 0 : bytes + guest->answer_bytes};
    LIST_INSERT_HEAD(&guest->forwards, forward, list);
    guest->window_bytes += forward->window_bytes;
    proxy->request_bytes += bytes;
    proxy->passed++;
    ++*(forward->window_bytes ? &proxy->passing : &proxy->waiting);
    struct kv_request plain;
    if (request->options & KV_OPT_ROUND) { /* it counts a lasting session's message ids, and the proxy has its own */
        plain = *request;
        plain.options &= ~(uint64_t)KV_OPT_ROUND;
        request = &plain;
    }
    const struct kv_reply *reply = backend_submit(client_backend(client), request, &forward->call);
    if (reply)
        forward_end(forward, reply);
}

void forward_withdraw(struct guest *guest, uint64_t id)
{
    struct forward *forward;
    LIST_FOREACH(forward, &guest->forwards, list)
        if (!forward->window_bytes && !forward->withdrawn && forward->asker.listens && forward->asker.id == id) {
            forward->withdrawn = true;
            backend_withdraw(client_backend(guest->own), &forward->call);
        }
}

void forwards_abandon(struct guest *guest)
{
    struct forward *forward;
    LIST_FOREACH(forward, &guest->forwards, list)
        if (!forward->window_bytes && guest->own)
            backend_cancel(client_backend(guest->own), &forward->call, -EINTR);
}
