/* The requests for the xattr that marks a file as shared memory (kvcore/locks/locks.h). */
#ifndef KV_FSD_LOCKS_MAPPED_MARK_H
#define KV_FSD_LOCKS_MAPPED_MARK_H

#include "kvcore/locks/locks.h"
#include "kvcore/rpc/request.h"

static inline struct kv_request mapped_mark_make_write(uint64_t id)
{
    return (struct kv_request){.op = KV_OP_SETXATTR,
                               .options = KV_OPT_NX, /* keeps a user's 0 */
                               .inode = kv_ref_id(id),
                               .name = bytes_of(XATTR_MAPPED),
                               .value = bytes_of("1")};
}

static inline struct kv_request mapped_mark_make_query(uint64_t id)
{
    return (struct kv_request){.op = KV_OP_GETXATTR, .inode = kv_ref_id(id), .name = bytes_of(XATTR_MAPPED)};
}

/* Returns whether the reply to a query shows the mark. */
static inline bool mapped_mark_is_set(const struct kv_reply *reply)
{
    return !reply->error && !bytes_equal(kv_reply_bytes(reply), bytes_of("0"));
}

#endif
