#include "kvcore/cli/copy/long_key.h"

bool long_key_is_in(const struct kv_request *request)
{
    return request->inode.name.len > KEY_BYTES_MAX || request->target.name.len > KEY_BYTES_MAX;
}

static int resolve_ref(struct cli *cli, struct kv_ref *ref)
{
    if (ref->name.len <= KEY_BYTES_MAX)
        return 0;
    const char *key = ref->name.data, *end = key + ref->name.len;
    const char *slash = memrchr(key, '/', KEY_BYTES_MAX + 1);
    if (!slash)
        return -ENAMETOOLONG;

    /* Start at the deepest ancestor that has a valid key, and descend name by name. */
    struct kv_ref next = *ref;
    next.name.len = (size_t)(slash - key);
    while (slash) {
        const struct kv_reply *reply = cli_call(cli, &(struct kv_request){.op = KV_OP_STAT, .inode = next});
        if (reply->error)
            return reply->error;
        const char *name = slash + 1;
        slash = memchr(name, '/', (size_t)(end - name));
        next = kv_ref_name(reply->attr.id, bytes_make(name, (size_t)((slash ? slash : end) - name)));
    }
    *ref = next;
    return 0;
}

int long_key_resolve(struct cli *cli, struct kv_request *request)
{
    int rc = resolve_ref(cli, &request->inode);
    return rc < 0 ? rc : resolve_ref(cli, &request->target);
}
