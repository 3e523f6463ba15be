/* The interface to a store, whether embedded in this process or reached over a connection. The mount and the tools
 * access a store only through this interface.
 */
#ifndef KV_RPC_BACKEND_H
#define KV_RPC_BACKEND_H

#include "kvcore/rpc/request.h"

struct backend;

/* One in-flight request. The caller allocates it zeroed, sets on_reply, and keeps it valid until the reply. */
struct kv_call {
    /* Fires exactly once if submit returned NULL, and never inside submit or cancel. The reply is borrowed for the
     * duration of the callback. The callback may free the call or resubmit it, except that it must not resubmit after
     * -ECANCELED, which means that the backend is closing. */
    void (*on_reply)(struct kv_call *call, const struct kv_reply *reply);
    bool no_deadline;     /* overrides the backend's default timeout */
    bool fails_in_outage; /* fails with -ETIMEDOUT as soon as its shard has been unavailable for that timeout */
    uint32_t stream;      /* if not 0, the call must stay in order only with those of the same stream (bucket_wait.c) */
    void *backend_state;  /* private to the backend */
};

struct backend_ops {
    /* Sends a request, which is borrowed for the duration of this function. Returns the reply if the store completes
     * the request synchronously; that reply is valid until the next submit. Otherwise returns NULL and delivers the
     * reply to call->on_reply. */
    const struct kv_reply *(*submit)(struct backend *backend, const struct kv_request *request, struct kv_call *call);
    /* Stops waiting for the reply. on_reply fires soon with the error `code`, or with the reply if it has already
     * arrived. The server may still execute the request. */
    void (*cancel)(struct backend *backend, struct kv_call *call, int code);
    /* Asks the server to abort a blocking request (flag KV_OP_T). on_reply still fires when the server replies: with
     * -EINTR, or with the result if the request completed first. A caller that cannot wait for the reply uses cancel.
     * Other requests that have reached the server are not affected. */
    void (*withdraw)(struct backend *backend, struct kv_call *call);
    /* Returns whether the server is currently connected. Always true for an embedded store. */
    bool (*connected)(struct backend *backend);
};

struct backend {
    const struct backend_ops *ops;
    bool shared; /* other clients can modify the store, so the kernel must revalidate its caches */
};

static inline const struct kv_reply *backend_submit(struct backend *backend, const struct kv_request *request,
                                                    struct kv_call *call)
{
    return backend->ops->submit(backend, request, call);
}

static inline void backend_cancel(struct backend *backend, struct kv_call *call, int code)
{
    backend->ops->cancel(backend, call, code);
}

static inline void backend_withdraw(struct backend *backend, struct kv_call *call)
{
    backend->ops->withdraw(backend, call);
}

static inline bool backend_connected(struct backend *backend) { return backend->ops->connected(backend); }

#endif
