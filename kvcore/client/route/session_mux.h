/* Presents a client's separate sessions at all shards as one session to its caller. Only session_mux.c uses the
 * fields.
 */
#ifndef KV_CLIENT_ROUTE_SESSION_MUX_H
#define KV_CLIENT_ROUTE_SESSION_MUX_H

#include "kvcore/base/buf.h"
#include "kvcore/client/route/id_shard_map.h"
#include "kvcore/client/route/resume_log.h"
#include "kvcore/rpc/request.h"

struct router;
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
    const struct resume_log *log;  /* may be NULL */
    struct id_shard_map releasing; /* with `log`: `count` is the number of releases in flight */
};

/* Records the shard of an inode that this reply makes the session hold. */
void session_mux_record_hold(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply);
void session_mux_close(struct session_mux *mux);

/* For kvcore/client/resume.h: apply a predecessor's record, start logging and repeat the predecessor's unfinished
 * releases, and log the whole state. */
void session_mux_replay(struct router *router, const struct resume_record *record);
void session_mux_set_log(struct router *router, const struct resume_log *log);
void session_mux_save(const struct router *router);

#endif
