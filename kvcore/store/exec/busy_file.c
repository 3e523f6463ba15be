#include "kvcore/store/exec/busy_file.h"

#include "kvcore/containers/key.h"

enum { READER_WAIT_MS_MAX = 200 }; /* for all files of a request together */

/* Returns whether the request may make the file longer, and true if in doubt. Such a write waits for the readers on the
 * embedded mount, which could get the new value cut to the old size (fsd/coherence/small_reads.h). */
static bool may_extend(const struct kv_request *request, const struct inode *inode)
{
    switch (request->op) {
    case KV_OP_SET:
        return !(request->options & KV_OPT_NX) && request->value.len > inode_size(inode);
    case KV_OP_SETATTR:
        return request->options & KV_OPT_SIZE;

    /* These leave the data alone. A rename replaces the inode, and its readers keep the old one. */
    case KV_OP_DEL:
    case KV_OP_UNLINK:
    case KV_OP_LINK:
    case KV_OP_RENAME:
    case KV_OP_EXPIRE:
    case KV_OP_PERSIST:
    case KV_OP_SETXATTR:
    case KV_OP_REMOVEXATTR:
        return false;
    default:
        return true;
    }
}

static enum store_reader_wait classify_write(const struct exec *exec, const struct inode *inode)
{
    int64_t until_ms = exec->session->busy_until_ms;
    if (!may_extend(exec->request, inode))
        return READER_WAIT_NONE;
    if (!until_ms)
        return READER_WAIT_FIRST_TRY;
    return clock_mono_ms(exec->store->options.clock) < until_ms ? READER_WAIT_RETRY : READER_WAIT_NONE;
}

bool exec_is_busy_file(const struct exec *exec, const struct kv_ref *ref)
{
    struct store_holder *holder = exec->store->holder;
    struct lookup_result lookup = {0};
    if (ref->kind != KV_REF_KEY)
        lookup.inode = tree_find(exec->tree, ref->id);
    else if (!ref->name.len || key_check(ref->name, NULL) < 0 ||
             tree_walk(exec->tree, ref->name, true, exec->expiry_now_ns, &lookup) < 0)
        return false;

    /* A reference by name has found only its directory so far. The value of a Redis key may also be an entry of the
     * directory at its path. */
    if (lookup.inode && inode_is_dir(lookup.inode))
        lookup.inode = tree_lookup(lookup.inode, ref->kind == KV_REF_NAME ? ref->name : bytes_of(RESP_VALUE_NAME));
    if (!lookup.inode)
        return false;

    /* Only a wait for readers starts the deadline. A long append would otherwise use it up. */
    struct session *session = exec->session;
    enum store_busy busy = holder->is_busy(holder, lookup.inode->id, classify_write(exec, lookup.inode));
    if (busy == BUSY_READERS && !session->busy_until_ms)
        session->busy_until_ms = clock_mono_ms(exec->store->options.clock) + READER_WAIT_MS_MAX;
    return busy != BUSY_NONE;
}
