#include "kvcore/client/route/route_request.h"

#include "kvcore/rpc/request_strings.h"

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

const struct spread_dir *ref_spread_dir(const struct spread_table *spreads, const struct kv_ref *ref)
{
    if (ref->kind == KV_REF_NAME)
        return spread_by_name(spreads, ref->id, ref->name);
    return ref->kind == KV_REF_ID ? spread_by_id(spreads, ref->id) : spread_by_key(spreads, ref->name);
}

int ref_slot(const struct spread_table *spreads, const struct kv_ref *ref)
{
    if (ref->kind == KV_REF_KEY)
        return (int)spread_key_slot(spreads, ref->name);
    const struct spread_dir *dir = spread_by_id(spreads, ref->id);
    if (!dir)
        return -1;
    return (int)(ref->kind == KV_REF_ID ? spread_key_slot(spreads, dir->key) : spread_name_slot(dir, ref->name));
}

size_t route_request_bytes(const struct kv_request *request)
{
    size_t bytes = kv_request_string_bytes(request);
    for (size_t i = 0; i < request->inode_count; i++)
        bytes += request->inodes[i].name.len + (request->values ? request->values[i].len : 0);
    return bytes;
}

void route_request_copy(struct kv_request *request, struct kv_ref *refs, struct bytes *values, char *at)
{
    kv_request_copy_strings(request, &at);
    for (size_t i = 0; i < request->inode_count; i++) {
        refs[i] = request->inodes[i];
        values[i] = request->values ? request->values[i] : (struct bytes){0};
        kv_request_copy_string(&refs[i].name, &at);
        kv_request_copy_string(&values[i], &at);
    }
    request->command = NULL;
    request->inodes = request->inode_count ? refs : NULL;
    request->values = request->inode_count && request->values ? values : NULL;
}
