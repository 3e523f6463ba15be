/* Redirects a replica's clients to the primary. Internal to the store. */
#ifndef KV_STORE_SESSION_REDIRECT_H
#define KV_STORE_SESSION_REDIRECT_H

#include "kvcore/store/exec/store.h"

/* Refuses what another node of the shard has to answer: KV_MOVED to clients who have not said that they read from a
 * replica, KV_READONLY to changes by those who have. */
int store_check_role(const struct store *store, bool reads_replica, enum kv_op op, struct kv_reply *reply);

#endif
