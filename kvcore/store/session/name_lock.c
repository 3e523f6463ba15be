#include "kvcore/store/session/name_lock.h"

#include "kvcore/base/id.h"
#include "kvcore/base/slot.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/state/effective_perm.h"

#include <xxhash.h>

bool name_lock_is_requested(const struct kv_request *request)
{
    return request->options & KV_OPT_KIND && bytes_equal(request->name, bytes_of("name"));
}

/* Builds the key that a lookup has reached, including the components below a missing directory. */
static void build_key(const struct lookup_result *lookup, struct key_builder *ret_path)
{
    struct bytes rest = lookup->rest, name;
    key_builder_init(ret_path);
    if (!lookup->dir)
        return;
    (void)key_builder_init_at(ret_path, lookup->dir); /* cannot fail: a key has led to the directory */
    key_builder_push(ret_path, lookup->name);
    while (key_next(&rest, &name))
        key_builder_push(ret_path, name);
}

int name_lock_find(struct exec *exec, uint64_t *ret_id, uint64_t *ret_offset)
{
    const struct kv_request *request = exec->request;
    struct lookup_result lookup;
    struct key_builder path;
    if (request->inode.kind != KV_REF_KEY || request->options & (KV_OPT_OFFSET | KV_OPT_LENGTH))
        return kv_reply_fail(exec->reply, -EINVAL, "%s: a lock of kind name takes a key, and no offset or length",
                             kv_op_info(request->op)->name);
    int rc = exec_lookup(exec, &request->inode, true, &lookup);
    if (rc < 0)
        return rc;
    build_key(&lookup, &path);
    /* The seed is secret, so a user cannot choose a key that blocks the key of another user. */
    *ret_offset = XXH3_64bits_withSeed(path.key, path.len, exec->tree->hash_seed) >> 2;
    *ret_id = id_make(key_slot(bytes_make(path.key, path.len)), ID_SEQUENCE_MAX);
    return 0;
}

bool name_lock_matches(uint64_t id) { return id_sequence(id) == ID_SEQUENCE_MAX; }
