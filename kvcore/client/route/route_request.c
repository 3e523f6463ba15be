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

static void copy_bytes(char **at, struct bytes *bytes)
{
    if (!bytes->len) {
        bytes->data = bytes->data ? "" : NULL;
        return;
    }
    bytes->data = memcpy(*at, bytes->data, bytes->len);
    *at += bytes->len;
}

size_t route_request_bytes(const struct kv_request *request)
{
    size_t bytes = request->inode.name.len + request->target.name.len + request->value.len + request->name.len +
                   request->after.len + request->groups.len + request->host.len + request->durability.len;
    for (size_t i = 0; i < request->inode_count; i++)
        bytes += request->inodes[i].name.len + (request->values ? request->values[i].len : 0);
    return bytes;
}

void route_request_copy(struct kv_request *request, struct kv_ref *refs, struct bytes *values, char *at)
{
    struct bytes *fields[] = {&request->inode.name, &request->target.name, &request->value, &request->name,
                              &request->after,      &request->groups,      &request->host,  &request->durability};
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++)
        copy_bytes(&at, fields[i]);
    for (size_t i = 0; i < request->inode_count; i++) {
        refs[i] = request->inodes[i];
        values[i] = request->values ? request->values[i] : (struct bytes){0};
        copy_bytes(&at, &refs[i].name);
        copy_bytes(&at, &values[i]);
    }
    request->command = NULL;
    request->inodes = request->inode_count ? refs : NULL;
    request->values = request->inode_count && request->values ? values : NULL;
}
