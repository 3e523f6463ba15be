/* Handlers of the Redis-style operations on keys. A key's value is a regular file. */
#include "kvcore/store/ops/exec_key.h"

#include "kvcore/base/error.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/ops/handlers.h"
#include "kvcore/store/ops/integer.h"
#include "kvcore/store/ops/overwrite.h"

#include <stdckdint.h>
#include <stdio.h>

#define AT_END UINT64_MAX

/* Finds the file for a write of the request's value at `offset`, which may be AT_END, and admits the write. Creates an
 * empty file with its parents if there is none. Returns 0 and sets *ret_inode; the caller then writes the value.
 * Returns -EISDIR for a directory, and -EINVAL for any other inode that is not a regular file. */
static int file_to_write(struct exec *exec, uint64_t offset, struct inode **ret_inode)
{
    struct lookup_result lookup;
    uint64_t length = exec->request->value.len;
    int rc = exec_lookup(exec, &exec->request->inode, true, &lookup);
    if (rc < 0)
        return rc;
    if (lookup.inode && !inode_is_file(lookup.inode))
        return inode_is_dir(lookup.inode) ? -EISDIR : -EINVAL;

    if (offset == AT_END)
        offset = lookup.inode ? inode_size(lookup.inode) : 0;
    if (offset > VALUE_BYTES_MAX || length > VALUE_BYTES_MAX - offset)
        return -EFBIG;

    /* An empty value does not extend the file to `offset`, so that extension is not charged. */
    *ret_inode = lookup.inode;
    if (lookup.inode)
        return exec_admit_growth(exec, lookup.inode, length ? offset + length : 0,
                                 tree_write_cost(lookup.inode, offset, length));

    /* The file and its value are admitted together, so that a full store does not leave an empty file behind. */
    exec_charge_create(exec, &lookup, S_IFREG, charges_of_first_write(offset, length));
    rc = exec_admit(exec, exec_create_cost(exec, &lookup, S_IFREG, offset % CHUNK_BYTES + length));
    return rc < 0 ? rc : exec_create(exec, &lookup, S_IFREG, 0644, (struct bytes){0}, 0, ret_inode);
}

int exec_write_value(struct exec *exec, struct inode *inode, uint64_t offset, struct bytes value,
                     struct inode **ret_inode)
{
    struct effect effect;
    exec_effect_init(&effect, exec, EFFECT_WRITE);
    effect.flags = exec_completes_file(exec) ? EFFECT_CLOSED : 0;
    effect.id = inode->id;
    effect.cached_inode = inode;
    effect.offset = offset;
    effect.value = value;
    int rc = exec_apply(exec, &effect);
    if (rc == 0)
        *ret_inode = effect.ret_inode;
    return rc;
}

/* Computes the time `ttl_ms` from now. Returns -EINVAL if it is out of range. */
static int expiry_time(struct exec *exec, int64_t ttl_ms, int64_t *ret_ns)
{
    int64_t ns;
    if (ckd_mul(&ns, ttl_ms, 1000000) || ckd_add(&ns, ns, exec->expiry_now_ns) || ns == INT64_MAX)
        return kv_reply_fail(exec->reply, -EINVAL, "%s: a time to live of %lld ms is out of range",
                             kv_op_info(exec->request->op)->name, (long long)ttl_ms);
    *ret_ns = ns;
    return 0;
}

int exec_GET(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_file(exec, &exec->request->inode, &inode);
    return rc < 0 ? rc : exec_reply_value(exec, inode, 0, UINT64_MAX);
}

int exec_check_version(struct exec *exec, const struct inode *inode)
{
    const struct kv_request *request = exec->request;
    uint64_t version = inode ? inode->version : 0;
    if (!(request->options & KV_OPT_IF_VERSION) || version == request->if_version)
        return 0;
    return kv_reply_fail(exec->reply, KV_VERSION, "%s: the version is %llu, not %llu", kv_op_info(request->op)->name,
                         (unsigned long long)version, (unsigned long long)request->if_version);
}

/* Checks the options `nx`, `xx` and `if_version` of a `set`. */
static int check_set(struct exec *exec, const struct inode *inode)
{
    const struct kv_request *request = exec->request;
    if (request->options & KV_OPT_NX && inode)
        return -EEXIST;
    if (request->options & KV_OPT_XX && !inode)
        return -ENOENT;
    return exec_check_version(exec, inode);
}

int exec_set_at(struct exec *exec, struct lookup_result *lookup, struct bytes value, struct inode **ret_inode)
{
    if (!lookup->inode)
        return exec_create(exec, lookup, S_IFREG, 0644, value, 0, ret_inode);
    if (!inode_is_file(lookup->inode))
        return inode_is_dir(lookup->inode) ? -EISDIR : -EINVAL;
    return overwrite_file(exec, lookup, value, ret_inode);
}

int exec_replace_expiry(struct exec *exec, struct inode **inode, int64_t expires_ns)
{
    if (expires_ns == INT64_MAX)
        expires_ns = exec_default_expiry(exec, *inode);
    return expires_ns == inode_expires_ns(*inode) ? 0 : exec_set_expiry(exec, inode, expires_ns);
}

int exec_SET(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct lookup_result lookup;
    struct inode *inode;
    int64_t expires_ns = INT64_MAX;
    int rc = exec_lookup(exec, &request->inode, true, &lookup);
    if (rc == 0)
        rc = check_set(exec, lookup.inode);
    if (rc == 0 && request->options & KV_OPT_TTL)
        rc = expiry_time(exec, request->ttl_ms, &expires_ns);
    if (rc == 0)
        rc = exec_set_at(exec, &lookup, request->value, &inode);
    if (rc == 0)
        rc = exec_replace_expiry(exec, &inode, expires_ns);
    if (rc < 0)
        return rc;
    exec_reply_uint(exec, inode->version);
    return 0;
}

int exec_APPEND(struct exec *exec)
{
    struct inode *inode;
    int rc = file_to_write(exec, AT_END, &inode);
    if (rc == 0)
        rc = exec_drop_setid(exec, &inode);
    if (rc == 0 && exec->request->value.len)
        rc = exec_write_value(exec, inode, inode_size(inode), exec->request->value, &inode);
    if (rc < 0)
        return rc;
    exec_reply_uint(exec, inode_size(inode));
    return 0;
}

static int integer_of(struct exec *exec, const struct inode *inode, int64_t *ret_number)
{
    char text[INTEGER_TEXT_BYTES];
    uint64_t size = inode_size(inode);
    if (size == 0) {
        *ret_number = 0;
        return 0;
    }

    /* Even a short value has several pieces if a part of it is in the bucket. */
    struct bytes piece;
    for (uint64_t at = 0, bytes; size <= sizeof text && tree_value(inode, at, size, &piece, 1, &bytes); at += bytes)
        memcpy(text + at, piece.data, piece.len);

    if (size > sizeof text || exec_parse_integer(bytes_make(text, size), ret_number) < 0)
        return kv_reply_fail(exec->reply, -EINVAL, "incr: the value is not a 64-bit integer");
    return 0;
}

int exec_INCR(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct lookup_result lookup;
    struct inode *inode;
    int64_t number = 0;
    int rc = exec_lookup(exec, &request->inode, true, &lookup);
    if (rc < 0)
        return rc;
    if (lookup.inode && !inode_is_file(lookup.inode))
        return inode_is_dir(lookup.inode) ? -EISDIR : -EINVAL;
    if (lookup.inode && (rc = integer_of(exec, lookup.inode, &number)) < 0)
        return rc;
    if (ckd_add(&number, number, request->delta))
        return kv_reply_fail(exec->reply, -ERANGE, "incr: the result does not fit in 64 bits");
    char text[INTEGER_BYTES];
    int len = snprintf(text, sizeof text, "%lld", (long long)number);
    rc = exec_set_at(exec, &lookup, bytes_make(text, (size_t)len), &inode);
    if (rc < 0)
        return rc;
    exec_reply_int(exec, number);
    return 0;
}

int exec_GETRANGE(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_file(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;
    int64_t size = (int64_t)inode_size(inode), first = exec->request->first, last = exec->request->last;
    if (first < 0)
        first = first + size > 0 ? first + size : 0;
    if (last < 0)
        last += size;
    last = last < size ? last : size - 1;
    return exec_reply_value(exec, inode, (uint64_t)first, first <= last ? (uint64_t)(last - first) + 1 : 0);
}

int exec_SETRANGE(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct inode *inode;
    int rc = request->offset == AT_END ? -EFBIG : file_to_write(exec, request->offset, &inode);
    if (rc == 0 && request->value.len)
        rc = exec_write_value(exec, inode, request->offset, request->value, &inode);
    if (rc < 0)
        return rc;
    exec_reply_uint(exec, inode_size(inode));
    return 0;
}

int exec_set_ttl(struct exec *exec, struct inode *inode, int64_t ttl_ms)
{
    int64_t expires_ns = 0;
    int rc = expiry_time(exec, ttl_ms, &expires_ns);
    if (rc == 0)
        rc = exec_set_expiry(exec, &inode, expires_ns);
    return rc == 0 && ttl_ms <= 0 ? exec_expire(exec, inode) : rc;
}

int exec_EXPIRE(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc == 0)
        rc = exec_set_ttl(exec, inode, exec->request->ttl_ms);
    if (rc < 0)
        return rc;
    exec_reply_bool(exec, true);
    return 0;
}

int exec_TTL(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;
    int64_t expires_ns = exec_expires_ns(exec, inode);
    exec_reply_int(exec, expires_ns == INT64_MAX ? -1 : (expires_ns - exec->expiry_now_ns) / 1000000);
    return 0;
}

int exec_PERSIST(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;
    bool expires = inode->flags & INODE_EXPIRES;
    if (expires && (rc = exec_set_expiry(exec, &inode, INT64_MAX)) < 0)
        return rc;
    exec_reply_bool(exec, expires);
    return 0;
}
