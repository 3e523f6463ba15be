/* WATCH. The store keeps no state for it: the client's connection holds a token for each key, and sends the tokens with
 * EXEC. They therefore stay valid across a restart, failover or migration. Internal to the store. */
#ifndef KV_STORE_REDIS_WATCH_H
#define KV_STORE_REDIS_WATCH_H

#include "kvcore/store/redis/call.h"

/* Returns whether all watched keys are certain to be unchanged. `tokens` has one token for each of the first paths. */
bool redis_watch_holds(struct redis_call *call, struct bytes tokens, const struct kv_ref *paths);

#endif
