/* Sends a request whose reply is ignored. */
#ifndef KV_FSD_CACHE_DETACHED_CALL_H
#define KV_FSD_CACHE_DETACHED_CALL_H

#include "kvcore/rpc/backend.h"

#include <stdlib.h>

static inline void detached_call_free(struct kv_call *call, const struct kv_reply *reply)
{
    (void)reply;
    free(call);
}

/* `no_deadline` is as in struct kv_call. Returns false if memory runs out. */
static inline bool detached_call_send(struct backend *backend, const struct kv_request *request, bool no_deadline)
{
    struct kv_call *call = malloc(sizeof *call);
    if (!call)
        return false;
    *call = (struct kv_call){.on_reply = detached_call_free, .no_deadline = no_deadline};
    if (backend_submit(backend, request, call))
        free(call);
    return true;
}

#endif
