/* The operations about the node as a member of a shard. replica/ answers them before the store sees them
 * (kvcore/net/service.h). What comes here was sent to a store that no shard can have: that of an embedded mount.
 * The operations of sentinels come here from any store. */
#include "kvcore/base/error.h"
#include "kvcore/store/ops/handlers.h"

static int refuse(struct exec *exec)
{
    return kv_reply_fail(exec->reply, -ENOTSUP,
                         "%s: this store runs in the process that has mounted it, and has no replicas; kvcored has",
                         kv_op_info(exec->request->op)->name);
}

int exec_MEMBER(struct exec *exec) { return refuse(exec); }
int exec_FOLLOW(struct exec *exec) { return refuse(exec); }
int exec_FEED(struct exec *exec) { return refuse(exec); }
int exec_REPLICAS(struct exec *exec) { return refuse(exec); }
int exec_REPLICAOF(struct exec *exec) { return refuse(exec); }
int exec_FAILOVER(struct exec *exec) { return refuse(exec); }
int exec_FORGET(struct exec *exec) { return refuse(exec); }
int exec_PROMOTE(struct exec *exec) { return refuse(exec); }
int exec_DUTY(struct exec *exec) { return refuse(exec); }
int exec_UNMONITOR(struct exec *exec) { return refuse(exec); }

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
