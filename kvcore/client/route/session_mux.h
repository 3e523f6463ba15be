/* Merges the sessions at all shards into one. Internal to the router; only session_mux.c uses the fields. */
#ifndef KV_CLIENT_ROUTE_SESSION_MUX_H
#define KV_CLIENT_ROUTE_SESSION_MUX_H

#include "kvcore/base/buf.h"
#include "kvcore/client/route/id_shard_map.h"
#include "kvcore/rpc/request.h"

struct route;
struct router_shard;

/* Numbered messages of the shards that await an answer, under numbers of the router's. */
struct relayed {
    struct buf items; /* struct relayed_item, in session_mux.c; oldest first */
    uint64_t last;
};

/* Zeroed: empty. */
struct relay {
    struct relayed recalls, questions;
    struct places asked;    /* ids in questions without an answer; `count`: in how many */
    struct buf asked_order; /* of each such id two uint64_t: the question's number, the id */
    struct places holds;    /* `count`: how often it is held; `released`: releases that the router has done ahead */
};

/* Called by route_admit. True: the request is `keep` or `release`, and the relay has handled it. */
bool relay_begin(struct route *route);
/* Notes the node that this answer holds for the session. */
void relay_learn(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply);
void relay_close(struct relay *relay);

#endif
