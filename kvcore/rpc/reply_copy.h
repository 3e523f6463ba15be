/* A deep copy of a reply, for use after the callback that received it has returned. */
#ifndef KV_RPC_REPLY_COPY_H
#define KV_RPC_REPLY_COPY_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

struct reply_copy {
    struct kv_reply reply;
    struct bytes piece;
    void *items; /* the copied entries or fields */
    struct buf bytes;
};

/* Replaces the contents of `copy` with a deep copy of `reply`, merging its pieces into one. Returns -ENOMEM on failure,
 * and the copy then holds a reply with that error. */
int reply_copy_set(struct reply_copy *copy, const struct kv_reply *reply);

/* Accepts a zeroed struct. */
void reply_copy_close(struct reply_copy *copy);

#endif
