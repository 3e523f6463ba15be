/* Presents a client's separate sessions at all shards as one session to its caller. Internal to the router; only
 * session_mux.c uses the fields.
 */
#ifndef KV_CLIENT_ROUTE_SESSION_MUX_H
#define KV_CLIENT_ROUTE_SESSION_MUX_H

#include "kvcore/base/buf.h"
#include "kvcore/client/route/id_shard_map.h"
#include "kvcore/rpc/request.h"

struct router_shard;

/* Maps the router's sequence numbers to the shards' unacknowledged messages. */
struct sequence_map {
    struct buf items; /* struct sequence_item (session_mux.c), oldest first */
    uint64_t last;
};

/* A zeroed struct is empty. */
struct session_mux {
    struct sequence_map recalls, queries;
    struct id_shard_map queried; /* ids in outstanding in-use queries; `count` is the number of queries */
    struct buf queried_order;    /* a pair of uint64_t for each such id: query number, id */
    /* held inodes; `count` is the number of holds, `released` those released early by the router */
    struct id_shard_map holds;
};

/* Records the shard of an inode that this reply makes the session hold. */
void session_mux_record_hold(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply);
void session_mux_close(struct session_mux *mux);

#endif
