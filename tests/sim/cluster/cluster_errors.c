/* The errors with which each kind of call may fail. */
#include "tests/sim/cluster/cluster_internal.h"

/* Reads, removals and locks must work on a full shard. */
static bool needs_memory(enum call_kind kind)
{
    return kind == CALL_SET || kind == CALL_WRITE || kind == CALL_TRUNCATE || kind == CALL_COPY ||
           kind == CALL_SETXATTR || (kind >= CALL_RENAME && kind <= CALL_MOVE_DIR) || kind == CALL_MKDIR ||
           kind == CALL_INCR || kind == CALL_MSET || kind == CALL_CHURN;
}

bool errors_may_be_uncertain(const struct call *call)
{
    return cluster.users[call->client].lost_sessions ||
           (cluster.result.counts.removed && cluster.now_ms - call->started_ms >= CLIENT_REMOVED_MS);
}

bool errors_is_expected(const struct call *call, int error)
{
    bool renames_dir = call->kind == CALL_MOVE_DIR || call->kind == CALL_EXCHANGE || call->kind == CALL_CHURN;
    if (error == -ENOSPC && renames_dir && cluster.incomplete_ms >= call->started_ms)
        return true;
    if (error == -ENOSPC)
        return needs_memory(call->kind) && cluster.rejected_ms >= call->started_ms;
    if (error == KV_UNCERTAIN)
        return errors_may_be_uncertain(call);
    if (error == -EACCES)
        return call->hidden && call->kind != CALL_LIST;
    if (call->kind == CALL_CHURN)
        return error >= KV_ERROR_END && error != -EIO && error != -ESTALE && error != -EPROTO;
    if (error == -EXDEV)
        return call->kind == CALL_COPY || (call->kind >= CALL_RENAME && call->kind <= CALL_EXCHANGE);
    if (error == -EBUSY)
        return cluster.may_pin_subtree &&
               (call->kind == CALL_MOVE_DIR || call->kind == CALL_EXCHANGE || call->kind == CALL_PRUNE);
    if (error == -ENOTEMPTY)
        return call->kind == CALL_MOVE_DIR || call->kind == CALL_PRUNE;
    if (call->kind == CALL_FIND || call->kind == CALL_LOCK || call->kind == CALL_UNLOCK)
        return error == -ESTALE || (error == -EAGAIN && call->kind == CALL_LOCK);
    return call->kind < CALL_LIST &&
           (error == -ENOENT || error == -EEXIST || error == -ENODATA || (error == -EINVAL && call->kind == CALL_COPY));
}
