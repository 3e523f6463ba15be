#include "kvcore/store/redis/key.h"

int redis_key_find(struct redis_call *call, const struct kv_ref *path, struct redis_key *ret_key)
{
    int rc = exec_lookup(call->exec, path, true, &ret_key->lookup);
    ret_key->path = path;
    ret_key->inode = NULL;
    if (rc == -ENOTDIR || rc == -ENOENT) {
        ret_key->lookup.dir = ret_key->lookup.inode = NULL;
        return 0;
    }
    if (rc == 0 && ret_key->lookup.inode && inode_is_file(ret_key->lookup.inode))
        ret_key->inode = ret_key->lookup.inode;
    return rc;
}

int redis_key_check_create(struct redis_call *call, const struct redis_key *key)
{
    if (key->lookup.inode || !key->lookup.dir)
        return redis_fail(call, "WRONGTYPE Operation against a key holding the wrong kind of value");
    return exec_check_key(call->exec, &key->lookup);
}

uint64_t redis_key_create_cost(const struct redis_call *call, const struct redis_key *key, uint64_t value_len)
{
    return key->lookup.dir ? exec_create_cost(call->exec, &key->lookup, S_IFREG, value_len) : 0;
}

int redis_key_create(struct redis_call *call, struct redis_key *key, struct bytes value)
{
    int rc = redis_key_check_create(call, key);
    return rc < 0 ? rc : exec_create(call->exec, &key->lookup, S_IFREG, 0644, value, 0, &key->inode);
}

int redis_key_remove(struct redis_call *call, struct redis_key *key)
{
    struct exec *exec = call->exec;
    if (!lookup_is_direct(&key->lookup, key->path->name)) {
        int rc = exec_lookup(exec, key->path, false, &key->lookup);
        if (rc < 0)
            return rc;
        exec->last_parent = (struct last_parent){0};
    }
    struct effect effect = exec_effect(exec, EFFECT_UNLINK);
    effect.dir = key->lookup.dir->id;
    effect.name = key->lookup.name;
    key->inode = NULL;
    return exec_remove(exec, &effect);
}
