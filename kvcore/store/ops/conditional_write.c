#include "kvcore/store/ops/conditional_write.h"

#include "kvcore/base/error.h"
#include "kvcore/rpc/range_hash.h"

enum { PIECES_MAX = 16 };

/* Copies a range that is inside the file. */
static void copy_range(const struct inode *file, uint64_t offset, uint64_t length, char *out)
{
    struct bytes pieces[PIECES_MAX];
    for (uint64_t done = 0, bytes; done < length; done += bytes) {
        size_t count = tree_value(file, offset + done, length - done, pieces, PIECES_MAX, &bytes);
        for (size_t i = 0; i < count; i++)
            out = mempcpy(out, pieces[i].data, pieces[i].len);
    }
}

static uint64_t hash_of_block(const struct inode *file, uint64_t start)
{
    struct bytes piece;
    uint64_t bytes = 0;
    if (tree_value(file, start, HASH_BLOCK_BYTES, &piece, 1, &bytes) && bytes == HASH_BLOCK_BYTES)
        return range_hash_of_block(piece.data);

    char block[HASH_BLOCK_BYTES] = {0};
    uint64_t left = inode_size(file) - start;
    copy_range(file, start, left < sizeof block ? left : sizeof block, block);
    return range_hash_of_block(block);
}

static bool has_hash(const struct inode *file, const struct kv_request *write)
{
    uint64_t hash = 0, end = write->offset + write->value.len;
    for (uint64_t start = write->offset - write->offset % HASH_BLOCK_BYTES; start < end; start += HASH_BLOCK_BYTES)
        hash = range_hash_add(hash, hash_of_block(file, start));
    return hash == write->hash;
}

/* Applies the bytes that differ between the value and `old`. Returns false if one of them has changed already. */
static bool apply_changes(const struct kv_request *write, char *stored)
{
    for (size_t i = 0; i < write->value.len; i++) {
        if (write->value.data[i] == write->old.data[i])
            continue;
        if (stored[i] != write->old.data[i])
            return false;
        stored[i] = write->value.data[i];
    }
    return true;
}

static int fail_as_conflict(struct exec *exec)
{
    return kv_reply_fail(exec->reply, KV_CONFLICT, "write: %s", error_text(KV_CONFLICT));
}

int conditional_write_check(struct exec *exec, const struct inode *file, struct buf *merged)
{
    const struct kv_request *write = exec->request;
    size_t length = write->value.len;
    if (write->options & KV_OPT_TRUNCATE)
        return kv_reply_fail(exec->reply, -EINVAL, "write: the option truncate excludes hash and old");
    if (write->options & KV_OPT_OLD && write->old.len != length)
        return kv_reply_fail(exec->reply, -EINVAL, "write: the option old must be as long as the value");

    /* A mapping cannot extend its file, so another client has truncated it. */
    if (write->offset > inode_size(file) || length > inode_size(file) - write->offset)
        return fail_as_conflict(exec);
    if (!length)
        return 0;

    if (write->options & KV_OPT_HASH && !has_hash(file, write))
        return fail_as_conflict(exec);
    if (!(write->options & KV_OPT_OLD))
        return 0;

    int rc = buf_reserve(merged, length);
    if (rc < 0)
        return rc;
    merged->len = length;
    copy_range(file, write->offset, length, merged->data);
    return apply_changes(write, merged->data) ? 0 : fail_as_conflict(exec);
}
