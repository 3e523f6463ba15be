/* Handlers of the operations on a file's contents. */
#include "kvcore/base/error.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/ops/conditional_write.h"
#include "kvcore/store/ops/handlers.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/session/exec_pages.h"

#include <sys/param.h>

int exec_READ(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_file(exec, &exec->request->inode, &inode);
    if (rc == 0 && exec->request->options & KV_OPT_PAGES)
        rc = exec_pages_action(exec, inode);
    return rc < 0 ? rc : exec_reply_value(exec, inode, exec->request->offset, exec->request->length);
}

/* Executes a write with the option `truncate`, as one effect. */
static int rewrite(struct exec *exec, struct inode *inode)
{
    const struct kv_request *request = exec->request;
    if (request->offset)
        return kv_reply_fail(exec->reply, -EINVAL, "write: the option truncate requires the offset 0");
    exec_charge_value(exec, inode, request->value.len, request->value.len);
    exec->need.growing_id = inode->id;
    int rc = exec_admit(exec, tree_set_cost(inode, request->value.len));
    if (rc == 0)
        rc = exec_drop_setid(exec, &inode);
    if (rc < 0)
        return rc;
    struct effect effect = exec_inode_effect(exec, EFFECT_SET, inode);
    effect.flags = EFFECT_OPEN;
    effect.value = request->value;
    rc = exec_apply(exec, &effect);
    if (rc == 0)
        rc = exec_renew_ttl(exec, &effect.ret_inode);
    if (rc < 0)
        return rc;
    exec_reply_uint(exec, request->value.len);
    return 0;
}

static int write_range(struct exec *exec, struct inode *inode, struct bytes data)
{
    uint64_t offset = exec->request->offset;
    int rc = exec_lock_check_index_write(exec, inode);
    if (rc == 0)
        rc = exec_admit_growth(exec, inode, offset + data.len, tree_write_cost(inode, offset, data.len));
    if (rc == 0)
        rc = exec_drop_setid(exec, &inode);
    if (rc < 0)
        return rc;

    if (data.len) {
        /* Like `set`, a write that replaces all contents restarts the default time to live. */
        bool replaces = offset == 0 && inode_size(inode) > 0 && data.len >= inode_size(inode);
        struct effect effect = exec_inode_effect(exec, EFFECT_WRITE, inode);
        effect.offset = offset;
        effect.value = data;
        rc = exec_apply(exec, &effect);
        inode = effect.ret_inode;
        if (rc == 0 && replaces)
            rc = exec_renew_ttl(exec, &inode);
        if (rc < 0)
            return rc;
    }

    exec_reply_uint(exec, inode_size(inode));
    return 0;
}

static int write_conditionally(struct exec *exec, struct inode *inode)
{
    struct buf merged = {0};
    int rc = conditional_write_check(exec, inode, &merged);
    if (rc == 0)
        rc = write_range(exec, inode, merged.len ? buf_bytes(&merged) : exec->request->value);
    buf_close(&merged);
    return rc;
}

/* Writes part of an existing file, and replies with its new size. */
int exec_WRITE(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct inode *inode;
    int rc = exec_find_file(exec, &request->inode, &inode);
    if (rc == 0 && request->options & KV_OPT_PAGES)
        rc = exec_pages_action(exec, inode);
    if (rc < 0)
        return rc;

    /* With the option `size`, a pipelined write leaves no hole if an earlier one has failed. */
    if (request->options & KV_OPT_SIZE && inode_size(inode) < request->size)
        return kv_reply_fail(exec->reply, -ERANGE, "write: the file is shorter than the option size requires");

    if (request->options & (KV_OPT_HASH | KV_OPT_OLD))
        return write_conditionally(exec, inode);
    return request->options & KV_OPT_TRUNCATE ? rewrite(exec, inode) : write_range(exec, inode, request->value);
}

static bool is_too_long(uint64_t offset, uint64_t length)
{
    return offset > VALUE_BYTES_MAX || length > VALUE_BYTES_MAX - offset;
}

/* Returns the effect of a fallocate on this file, and the memory that must be free for it. The memory is not reserved:
 * a successful reply means only that there is enough now. */
static struct effect fallocate_effect(const struct exec *exec, const struct inode *inode, uint64_t *ret_cost)
{
    const struct kv_request *request = exec->request;
    uint64_t size = inode_size(inode), end = request->offset + request->length;
    bool grows = !(request->options & (KV_OPT_HOLE | KV_OPT_KEEP_SIZE)) && end > size;
    struct effect effect;
    if (request->options & (KV_OPT_HOLE | KV_OPT_ZERO)) {
        effect = exec_effect(exec, EFFECT_PUNCH);
        effect.offset = request->offset;
        effect.length = request->length;
        effect.flags = grows ? EFFECT_EXTEND : 0;
        *ret_cost = tree_truncate_cost(inode, request->offset) + tree_truncate_cost(inode, end);
    } else {
        uint64_t stored = inode_stored_bytes(inode);
        effect = exec_effect(exec, EFFECT_TRUNCATE);
        effect.offset = grows ? end : size;
        *ret_cost = request->length > stored ? rope_cost(request->length - stored) : 0;
    }
    return effect;
}

/* Extends a file, punches a hole or zeroes a range, and replies with the new size. Unlike fallocate(2), it reserves
 * nothing: success means only that there is enough memory now. */
int exec_FALLOCATE(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct inode *inode;
    uint64_t cost;
    int rc = exec_find_file(exec, &request->inode, &inode);
    if (rc < 0)
        return rc;

    if (request->length == 0)
        return kv_reply_fail(exec->reply, -EINVAL, "fallocate: the length must not be 0");
    if (request->options & KV_OPT_HOLE && request->options & KV_OPT_ZERO)
        return kv_reply_fail(exec->reply, -EINVAL, "fallocate: the options hole and zero are mutually exclusive");
    if (is_too_long(request->offset, request->length))
        return -EFBIG;

    struct effect effect = fallocate_effect(exec, inode, &cost);
    if (exec->store->tier && effect.kind == EFFECT_TRUNCATE && cost <= store_max_size(exec->store))
        exec->granted_bytes = cost; /* the data will pass through the memory, and need not fit there at once */
    if (effect.kind == EFFECT_PUNCH && !effect.flags) /* a limit never prevents freeing space */
        rc = exec_admit(exec, cost);
    else
        rc = exec_admit_growth(exec, inode, request->offset + request->length, cost);
    if (rc == 0)
        rc = exec_drop_setid(exec, &inode);

    /* The effect gets its inode only now, because exec_drop_setid may have moved that in memory. */
    effect.id = inode->id;
    effect.cached_inode = inode;
    if (rc == 0)
        rc = exec_apply(exec, &effect);
    if (rc < 0)
        return rc;

    exec_reply_uint(exec, inode_size(effect.ret_inode));
    return 0;
}

int exec_SEEK(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct inode *inode;
    uint64_t offset;
    int rc = exec_find_file(exec, &request->inode, &inode);
    if (rc == 0)
        rc = tree_seek(inode, request->offset, request->options & KV_OPT_HOLE, &offset);
    if (rc < 0)
        return rc;
    exec_reply_uint(exec, offset);
    return 0;
}

/* Returns how many bytes of a copy are done in one request, and how much memory they may take. If the files can share
 * chunks, only the two ends are copied, plus a pointer for each chunk. The part ends at a chunk boundary, so that the
 * next part can share chunks again. */
static uint64_t copy_part(const struct kv_request *request, uint64_t length, uint64_t *ret_cost)
{
    if (request->offset % CHUNK_BYTES != request->target_offset % CHUNK_BYTES) {
        length = length < COPY_UNALIGNED_MAX ? length : COPY_UNALIGNED_MAX;
        *ret_cost = length + CHUNK_BYTES;
        return length;
    }
    uint64_t most = COPY_BYTES_MAX - request->offset % CHUNK_BYTES;
    length = length < most ? length : most;
    *ret_cost = (length < CHUNK_BYTES ? length : 2 * CHUNK_BYTES) + length / CHUNK_BYTES * 2 * sizeof(void *);
    return length;
}

static int copy(struct exec *exec, struct inode *target, uint64_t source_id, uint64_t length)
{
    const struct kv_request *request = exec->request;
    uint64_t cost;
    struct effect effect = exec_effect(exec, EFFECT_COPY);
    effect.id = target->id;
    effect.offset = request->target_offset;
    effect.source = source_id;
    effect.source_offset = request->offset;
    effect.length = copy_part(request, length, &cost);
    const struct inode *source = tree_find(exec->tree, source_id);
    cost += cold_copy_cost(inode_cold(source), effect.source_offset, effect.length);

    /* Shared chunks take no memory, but each file is charged for them. */
    uint64_t stored = inode_stored_bytes(source), end = effect.offset + effect.length;
    uint64_t added =
        request->offset % CHUNK_BYTES == effect.offset % CHUNK_BYTES ? MIN(stored, effect.length) : effect.length;
    exec_charge_value(exec, target, MAX(end, inode_size(target)), added + 2 * CHUNK_BYTES);
    exec->need.growing_id = target->id;
    int rc = exec_admit(exec, cost);
    if (rc == 0)
        rc = exec_drop_setid(exec, &target);
    if (rc == 0)
        rc = exec_apply(exec, &effect);
    if (rc < 0)
        return rc;
    exec_reply_uint(exec, effect.length);
    return 0;
}

/* Like copy_file_range(2), copies up to the end of the source. The overlap check uses the whole requested range, not
 * only the part that this request copies. */
int exec_COPY(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    uint64_t from = request->offset, to = request->target_offset, length = request->length;
    struct inode *target, *source;
    int rc = exec_find_file(exec, &request->target, &target);
    if (rc == 0)
        rc = exec_find_file(exec, &request->inode, &source);
    if (rc < 0)
        return rc;
    uint64_t size = inode_size(source), left = from < size ? size - from : 0;
    length = length < left ? length : left;
    if (length == 0) {
        exec_reply_uint(exec, 0);
        return 0;
    }
    if (is_too_long(to, length))
        return -EFBIG;
    if (source == target && from < to + length && to < from + length)
        return kv_reply_fail(exec->reply, -EINVAL, "copy: the two ranges of the file overlap");
    return copy(exec, target, source->id, length);
}

/* Only adds an event to the change history. A file that has no name has no events. */
int exec_CLOSE(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_file(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;
    struct effect effect = exec_inode_effect(exec, EFFECT_ATTR, inode);
    effect.flags = EFFECT_QUIET | EFFECT_CLOSED;
    exec_reply_int(exec, exec->now_ns);
    return inode_nlink(inode) ? exec_apply(exec, &effect) : 0;
}

/* The reply waits until all writes so far, to this inode and all others, are synced (commit_wait_of). */
int exec_SYNC(struct exec *exec)
{
    struct inode *inode;
    return exec_find_inode(exec, &exec->request->inode, &inode);
}
