/* Post-operation attributes, as in NFS: the attributes of the inodes that a request has changed, other than the one in
 * its result. Lease recalls inform a caching client of other clients' writes; these attributes inform it of its own
 * (docs/dev/protocol.md, "Leases").
 */
#ifndef KV_STORE_EXEC_POST_OP_ATTRS_H
#define KV_STORE_EXEC_POST_OP_ATTRS_H

#include "kvcore/rpc/request.h"

struct effect;

/* A zeroed struct is empty. */
struct post_op_attrs {
    size_t count; /* above KV_POST_OP_MAX if there are too many to report */
    uint64_t ids[KV_POST_OP_MAX];
    struct kv_attr attrs[KV_POST_OP_MAX]; /* the reply points here */
};

/* Records the inodes that an effect of the request has changed. */
void post_op_attrs_collect(struct post_op_attrs *post_op, const struct effect *effect);

#endif
