/* The other nodes that a request has changed, beside the one in its result. A client that caches attributes learns from
 * the answer what its own changes have done to them, as it learns from recalls about the changes of others
 * (docs/reference/protocol.md, "Leases"). */
#ifndef KV_STORE_EXEC_POST_OP_ATTRS_H
#define KV_STORE_EXEC_POST_OP_ATTRS_H

#include "kvcore/rpc/request.h"

struct effect;
struct exec;

/* Zeroed: none yet. */
struct touched {
    size_t count; /* more than KV_TOUCHED_MAX: too many to report */
    uint64_t ids[KV_TOUCHED_MAX];
    struct kv_attr attrs[KV_TOUCHED_MAX]; /* the reply points here */
};

/* Notes the nodes that an effect of the request has changed. */
void touched_effect(struct touched *touched, const struct effect *effect);
/* At the end of a request: adds the present attributes of these nodes to the reply, without the node that is the result
 * itself. */
void touched_tell(const struct exec *exec, struct kv_reply *reply);

#endif
