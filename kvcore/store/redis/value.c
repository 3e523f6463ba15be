#include "kvcore/store/redis/value.h"

#include "kvcore/containers/key.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/ops/authz.h"
#include "kvcore/store/ops/exec_key.h"
#include "kvcore/store/ops/overwrite.h"

bool redis_value_equals(const struct inode *file, struct bytes value)
{
    if (!file || inode_size(file) != value.len)
        return false;
    struct bytes piece;
    for (uint64_t at = 0, bytes; at < value.len; at += bytes) {
        tree_value(file, at, UINT64_MAX, &piece, 1, &bytes);
        if (memcmp(piece.data, value.data + at, piece.len) != 0)
            return false;
    }
    return true;
}

static int admit_create(struct redis_call *call, const struct redis_key *key, uint64_t bytes, uint64_t charge)
{
    int rc = redis_key_check_create(call, key);
    if (rc < 0)
        return rc;
    exec_charge_create(call->exec, &key->lookup, S_IFREG, charge);
    return exec_admit(call->exec, bytes);
}

/* Removes a key that was created for a command whose next step has failed. Returns `error`. */
static int undo_create(struct redis_call *call, struct redis_key *key, int error)
{
    if (redis_key_find(call, key->path, key) == 0 && key->inode)
        (void)redis_key_remove(call, key);
    return error;
}

uint64_t redis_value_expiry_cost(const struct redis_key *key, uint64_t value_len)
{
    if (key->inode && key->inode->flags & INODE_EXPIRES)
        return 0;
    struct bytes name;
    key_parent(key->path->name, &name);
    return inode_expiry_cost(name.len, value_len);
}

/* A key must not stay without its time to live: if it is a lock, nothing would release it. */
static int create_expiring(struct redis_call *call, struct redis_key *key, struct bytes value, int64_t expires_ns)
{
    call->exec->sets_expiry = true;
    int rc = redis_key_create(call, key, value);
    call->exec->sets_expiry = false;
    if (rc < 0)
        return rc;
    rc = exec_set_expiry(call->exec, &key->inode, expires_ns);
    return rc < 0 ? undo_create(call, key, rc) : 0;
}

int redis_value_set(struct redis_call *call, struct redis_key *key, struct bytes value, int64_t expires_ns)
{
    struct exec *exec = call->exec;
    bool expires = expires_ns != REDIS_NO_EXPIRY && expires_ns != REDIS_KEEP_EXPIRY;
    if (expires && expires_ns <= exec->expiry_now_ns)
        return key->inode ? redis_key_remove(call, key) : 0;

    /* An argument of the request stays valid, so the log need not copy it. That of a script does not. A value of up to
     * REDIS_FLOAT_BYTES_MAX may be a counter's result on the stack, so it is copied too. */
    if (value.len > REDIS_FLOAT_BYTES_MAX && !call->script)
        exec->store->request_value = value;

    if (!key->inode)
        return expires ? create_expiring(call, key, value, expires_ns) : redis_key_create(call, key, value);

    /* Check both permissions before the write, so that a rejected command leaves the value unchanged. */
    if (exec->user) {
        if (authz_check_rewrite(exec, key->path, key->inode) < 0)
            return -EACCES;
        if (expires && authz_check_expiry(exec, key->inode) < 0)
            return -EACCES;
    }
    int rc = overwrite_file(exec, &key->lookup, value, &key->inode);
    return rc < 0 || expires_ns == REDIS_KEEP_EXPIRY ? rc : exec_replace_expiry(exec, &key->inode, expires_ns);
}

uint64_t redis_value_write_cost(const struct redis_call *call, const struct redis_key *key, uint64_t offset,
                                uint64_t length)
{
    if (key->inode)
        return tree_write_cost(key->inode, offset, length);
    return redis_key_create_cost(call, key, offset % CHUNK_BYTES + length);
}

int redis_value_write(struct redis_call *call, struct redis_key *key, uint64_t offset, struct bytes value)
{
    struct exec *exec = call->exec;
    if (!key->inode && offset == 0)
        return redis_key_create(call, key, value);
    bool is_new = !key->inode;
    uint64_t cost = redis_value_write_cost(call, key, offset, value.len);
    int rc = is_new ? admit_create(call, key, cost, charges_of_first_write(offset, value.len))
                    : authz_check_rewrite(exec, key->path, key->inode);
    if (rc == 0)
        rc = is_new ? redis_key_create(call, key, bytes_of(""))
                    : exec_admit_growth(exec, key->inode, offset + value.len, cost);
    if (rc < 0)
        return rc;
    rc = exec_write_value(exec, key->inode, offset, value, &key->inode);
    return rc < 0 && is_new ? undo_create(call, key, rc) : rc;
}

int redis_value_expire(struct redis_call *call, struct redis_key *key, int64_t expires_ns)
{
    if (expires_ns <= call->exec->expiry_now_ns)
        return redis_key_remove(call, key);
    if (expires_ns == REDIS_NO_EXPIRY && !(key->inode->flags & INODE_EXPIRES))
        return 0;
    int rc = expires_ns == REDIS_NO_EXPIRY ? 0 : authz_check_expiry(call->exec, key->inode);
    return rc < 0 ? rc : exec_set_expiry(call->exec, &key->inode, expires_ns);
}
