/* Classifies a request, which determines how the proxy handles it. No I/O. */
#ifndef KV_PROXY_CLASSIFY_H
#define KV_PROXY_CLASSIFY_H

#include "kvcore/rpc/request.h"

enum request_class {
    CLASS_FORWARD, /* any session can execute it */
    CLASS_WATCH,   /* may block, and a session allows only a few blocking requests */
    CLASS_HOLD,    /* creates session state: a lock, or a hold on an unlinked inode */
    CLASS_LOCAL,   /* executed by the proxy, except `info` for a section that only the store has */
    CLASS_NODE,    /* addresses one specific node, so the proxy rejects it */
    CLASS_SENTINEL,
};

enum request_class classify_request(const struct kv_request *request);

/* Returns whether the request may block until another client acts. */
bool classify_may_block(const struct kv_request *request);

/* Estimates the memory that the request uses while in flight. */
uint64_t classify_bytes(const struct kv_request *request);

#endif
