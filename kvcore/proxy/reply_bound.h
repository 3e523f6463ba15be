/* Bounds the replies that are in flight to one Redis client. No I/O.
 *
 * A node stops executing a pipeline once its replies fill the socket. The proxy has forwarded the pipeline before it
 * knows the size of any reply, over a connection that all clients share. Hundreds of large values would delay every
 * other client, and then fill the proxy's memory.
 *
 * Only a few commands that may return a value are therefore in flight without a limit. Further reads carry a limit
 * (reply_limit.h) of about the expected size. If a reply exceeds it, the proxy sends that read again when the client
 * has taken the earlier replies. The reads after it are repeated too, so that they see no older state. A write cannot
 * be repeated, so it waits while a read with a limit is in flight.
 *
 * Rejected: dropping large replies in the proxy. They would still occupy the shared connection.
 */
#ifndef KV_PROXY_REPLY_BOUND_H
#define KV_PROXY_REPLY_BOUND_H

#include "kvcore/rpc/request.h"

enum { UNLIMITED_REPLIES_MAX = 16 };

enum reply_kind {
    REPLY_SHORT,     /* the command returns no value */
    REPLY_UNLIMITED, /* it may return a value of any size */
    REPLY_LIMITED,   /* it is a read with a limit, and may be repeated */
    REPLY_KINDS
};

/* A zeroed struct has nothing in flight. */
struct reply_bound {
    uint32_t in_flight[REPLY_KINDS];
    /* Allows UNLIMITED_REPLIES_MAX instead of one, so that a client that mixes reads and writes can still pipeline. */
    bool has_delayed_write;
    bool is_unsupported; /* a node is too old for limits */
};

/* Decides how to forward the next request. Returns false if it must wait until none is in flight. */
bool reply_bound_admit(struct reply_bound *bound, const struct kv_request *request, enum reply_kind *ret_kind);

#endif
