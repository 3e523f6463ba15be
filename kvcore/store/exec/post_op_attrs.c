#include "kvcore/store/exec/post_op_attrs.h"

#include "kvcore/coherence/invalidations.h"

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
