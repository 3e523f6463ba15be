/* Rejects the replication and sentinel operations. In kvcored, replica/ handles the replication operations before they
 * reach the store (kvcore/net/service.h), so they arrive here only in the store of an embedded mount. Sentinel
 * operations arrive here in any store.
 */
#include "kvcore/base/error.h"
#include "kvcore/store/ops/handlers.h"

static int reject_embedded(struct exec *exec)
{
    return kv_reply_fail(exec->reply, -ENOTSUP,
                         "%s: this store is embedded in a mount and has no replicas; replication needs kvcored",
                         kv_op_info(exec->request->op)->name);
}

int exec_MEMBER(struct exec *exec) { return reject_embedded(exec); }
int exec_FOLLOW(struct exec *exec) { return reject_embedded(exec); }
int exec_FEED(struct exec *exec) { return reject_embedded(exec); }
int exec_REPLICAS(struct exec *exec) { return reject_embedded(exec); }
int exec_REPLICAOF(struct exec *exec) { return reject_embedded(exec); }
int exec_FAILOVER(struct exec *exec) { return reject_embedded(exec); }
int exec_FORGET(struct exec *exec) { return reject_embedded(exec); }
int exec_PROMOTE(struct exec *exec) { return reject_embedded(exec); }
int exec_DUTY(struct exec *exec) { return reject_embedded(exec); }
int exec_UNMONITOR(struct exec *exec) { return reject_embedded(exec); }

int exec_SHARDS(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_NODES(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_SENTINELS(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_EVENTS(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_ADVICE(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_ENROLL(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_DISMISS(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_REGISTER(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_ACCEPTOR(struct exec *exec) { return exec_reject_sentinel_op(exec); }
int exec_OPINION(struct exec *exec) { return exec_reject_sentinel_op(exec); }
