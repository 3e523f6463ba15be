/* The errors and the latency of each operation, as nodes and proxies report them in `info`. */
#ifndef KV_RPC_OP_STATS_H
#define KV_RPC_OP_STATS_H

#include "kvcore/rpc/fields.h"

/* A zeroed struct is empty. */
struct op_stats {
    uint64_t errors[KV_OP_COUNT];
    struct histogram latency[KV_OP_COUNT];
};

/* Counts an error reply, unless it is a normal outcome: a read that finds nothing, a withdrawn request, or a symlink
 * that leads to another shard. */
void op_stats_count_error(struct op_stats *stats, enum kv_op op, int error);

/* Adds the sections `calls`, `errors` and `latency`, for the operations that have been called. `calls` has a count for
 * each operation, or is NULL to omit that section. */
void op_stats_add_info(const struct op_stats *stats, const uint64_t *calls, struct kv_fields *fields);

#endif
