#include "kvcore/client/route/subtree_root.h"

static void swap_ref(uint64_t root, struct kv_ref *ref)
{
    if (ref->kind != KV_REF_KEY)
        ref->id = subtree_root_swap(root, ref->id);
}

struct kv_request subtree_root_request(uint64_t root, const struct kv_request *request)
{
    struct kv_request copy = *request;
    swap_ref(root, &copy.inode);
    swap_ref(root, &copy.target);
    return copy;
}

/* Directory entries need no translation: a directory has only one parent, so no entry is the root. */
void subtree_root_reply(uint64_t root, struct kv_reply *reply)
{
    struct kv_attr *touched = (struct kv_attr *)(uintptr_t)reply->post_op_attrs;
    if (!reply->error && reply->kind == KV_REPLY_ATTR)
        reply->attr.id = subtree_root_swap(root, reply->attr.id);
    for (size_t i = 0; touched && i < reply->post_op_count; i++)
        touched[i].id = subtree_root_swap(root, touched[i].id);
}

void subtree_root_recall(uint64_t root, const struct kv_recall *recall)
{
    struct kv_invalidation *changes = (struct kv_invalidation *)(uintptr_t)recall->invalidations;
    for (size_t i = 0; i < recall->count; i++)
        changes[i].id = subtree_root_swap(root, changes[i].id);
}
