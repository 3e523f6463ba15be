/* Executes the operation `config` for nodes, sentinels and proxies. docs/dev/operations.md describes it. */
#ifndef KV_RPC_CONFIG_OP_H
#define KV_RPC_CONFIG_OP_H

#include "kvcore/config/live_config.h"
#include "kvcore/rpc/fields.h"

/* Fills `reply` with rows, which borrow the buffers of `fields`, or with an error, which it also returns. The caller
 * has checked the client's permission. */
int config_op_execute(struct live_config *live, const struct kv_request *request, struct kv_fields *fields,
                      struct kv_reply *reply);

#endif
