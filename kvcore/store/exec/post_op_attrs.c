#include "kvcore/store/exec/post_op_attrs.h"

#include "kvcore/coherence/invalidations.h"
#include "kvcore/store/exec/exec.h"

static bool has(const struct touched *touched, uint64_t id)
{
    for (size_t i = 0; i < touched->count; i++)
        if (touched->ids[i] == id)
            return true;
    return false;
}

void touched_effect(struct touched *touched, const struct effect *effect)
{
    struct kv_change changes[INVALIDATIONS_MAX];
    size_t count = invalidations_for_effect(effect, changes);
    for (size_t i = 0; i < count && touched->count <= KV_TOUCHED_MAX; i++) {
        if (kv_change_is_named(&changes[i]) || has(touched, changes[i].id))
            continue;
        if (touched->count < KV_TOUCHED_MAX)
            touched->ids[touched->count] = changes[i].id;
        touched->count++;
    }
}

void touched_tell(const struct exec *exec, struct kv_reply *reply)
{
    struct touched *touched = &exec->store->touched;
    uint64_t told = !reply->error && reply->kind == KV_REPLY_ATTR ? reply->attr.id : 0;
    reply->touched = touched->count <= KV_TOUCHED_MAX ? touched->attrs : NULL;
    reply->touched_count = 0;
    for (size_t i = 0; reply->touched && i < touched->count; i++) {
        const struct inode *inode = tree_find(exec->tree, touched->ids[i]);
        struct kv_attr *attr = &touched->attrs[reply->touched_count];
        if (touched->ids[i] == told)
            continue;
        if (inode && exec_may_see(exec, inode))
            exec_fill_attr(exec, inode, attr);
        else
            *attr = (struct kv_attr){.id = touched->ids[i]};
        reply->touched_count++;
    }
}
