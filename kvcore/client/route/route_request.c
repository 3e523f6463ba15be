#include "kvcore/client/route/route_request.h"

const struct kv_ref *route_inode(const struct kv_request *request)
{
    const char *args = kv_op_info(request->op)->args;
    if (args[args[0] == '?'] == 'n')
        return &request->inode;
    return request->inode_count ? &request->inodes[0] : NULL;
}

const struct kv_ref *route_target(const struct kv_request *request)
{
    bool has_two = request->op == KV_OP_RENAME || request->op == KV_OP_LINK || request->op == KV_OP_COPY;
    return has_two ? &request->target : NULL;
}

bool route_may_block(const struct kv_request *request)
{
    const struct kv_op_info *info = kv_op_info(request->op);
    return info->flags & KV_OP_T && (request->options & KV_OPT_WAIT || !(info->options & KV_OPT_WAIT));
}
