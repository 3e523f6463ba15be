#include "kvcore/store/exec/post_op_attrs.h"

#include "kvcore/coherence/invalidations.h"
#include "kvcore/store/exec/exec.h"

static bool has(const struct post_op_attrs *post_op, uint64_t id)
{
    for (size_t i = 0; i < post_op->count; i++)
        if (post_op->ids[i] == id)
            return true;
    return false;
}

void post_op_attrs_collect(struct post_op_attrs *post_op, const struct effect *effect)
{
    struct kv_invalidation changes[INVALIDATIONS_MAX];
    size_t count = invalidations_for_effect(effect, changes);
    for (size_t i = 0; i < count && post_op->count <= KV_POST_OP_MAX; i++) {
        if (kv_invalidation_has_name(&changes[i]) || has(post_op, changes[i].id))
            continue;
        if (post_op->count < KV_POST_OP_MAX)
            post_op->ids[post_op->count] = changes[i].id;
        post_op->count++;
    }
}

void post_op_attrs_add_to_reply(const struct exec *exec, struct kv_reply *reply)
{
    struct post_op_attrs *post_op = &exec->store->post_op_attrs;
    uint64_t result_id = !reply->error && reply->kind == KV_REPLY_ATTR ? reply->attr.id : 0;
    reply->post_op_attrs = post_op->count <= KV_POST_OP_MAX ? post_op->attrs : NULL;
    reply->post_op_count = 0;
    for (size_t i = 0; reply->post_op_attrs && i < post_op->count; i++) {
        const struct inode *inode = tree_find(exec->tree, post_op->ids[i]);
        struct kv_attr *attr = &post_op->attrs[reply->post_op_count];
        if (post_op->ids[i] == result_id)
            continue;
        if (inode && exec_is_visible(exec, inode))
            exec_fill_attr(exec, inode, attr);
        else
            *attr = (struct kv_attr){.id = post_op->ids[i]};
        reply->post_op_count++;
    }
}
